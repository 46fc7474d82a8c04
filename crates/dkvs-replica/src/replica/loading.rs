//! Tracks the cache misses in flight, and batches them into reads of the store.
//!
//! A read from memory costs less than waking a thread, so the misses of a tick share one read of the store. But a read
//! works through its entries one by one. So if the store goes to its disk, the misses are split into concurrent reads.
//!
//! Such a read only finds the length of a *long* entry. The entry then waits in a second queue, which limits the bytes
//! in flight, and is read alone. So long entries neither exhaust the memory nor delay short ones.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use dkvs_metrics::LenEstimate;
use dkvs_storage::{Contents, Head, Keyspace, StoreError};
use tokio::sync::oneshot;

use super::ReplicaError;
use super::cache::{CacheId, CacheKey};
use super::kinds::CorruptEntry;
use crate::disk::scan::or_corrupt;
use crate::kind::RecordKind;

/// The most entries in one read, and the most reads at once.
const ENTRIES_MAX: usize = 256;
const READS_MAX: usize = 64;

/// A read of short entries ends after this many bytes.
const READ_LEN_MAX: usize = 1 << 20;

/// Entries above this length are long.
const SHORT_LEN_MAX: usize = 128 << 10;

/// The most bytes of long entries in flight, unless a single one has more.
const LONG_BYTES_MAX: usize = 8 << 20;

/// Loads count as quick if entries are at most `QUICK_LEN_MAX` bytes long, and at most one in `QUICK_GETS_MIN` waits
/// for the disk.
const QUICK_LEN_MAX: usize = 16 << 10;
const QUICK_GETS_MIN: usize = 8;

type LoadWaiters = Vec<oneshot::Sender<Result<(), ReplicaError>>>;

pub(super) struct Loading {
    pub(super) waiting: BTreeMap<CacheKey, LoadWaiters>,
    /// Entries that are read next.
    pub(super) next: VecDeque<CacheKey>,
    /// Long entries that are read next, with their lengths.
    pub(super) long: VecDeque<(CacheKey, usize)>,
    /// Whether a task is scheduled to begin the reads for `next`.
    pub(super) is_scheduled: bool,
    reads_under_way: usize,
    long_bytes_under_way: usize,
    /// The typical length of recently read entries.
    pub(super) len: LenEstimate,
}

/// The entries that one thread of the store looks up.
#[derive(Clone)]
pub(super) struct Read {
    pub(super) targets: Vec<CacheKey>,
    /// The length of the only target, if that is known to be long.
    long_len: Option<usize>,
}

impl Loading {
    pub(super) fn new() -> Self {
        Self {
            waiting: BTreeMap::new(),
            next: VecDeque::new(),
            long: VecDeque::new(),
            is_scheduled: false,
            reads_under_way: 0,
            long_bytes_under_way: 0,
            len: LenEstimate::new(0),
        }
    }

    pub(super) fn has(&self, kind: RecordKind, key: &Bytes) -> bool {
        !self.waiting.is_empty() && self.waiting.contains_key(&CacheKey::record(kind, key))
    }

    /// Takes the entries of the next read, if one may begin.
    pub(super) fn begin_read(&mut self, gets_per_disk_read: usize) -> Option<Read> {
        if self.reads_under_way >= READS_MAX {
            return None;
        }
        let under_way = self.long_bytes_under_way;
        let fits = |(_, len): &(CacheKey, usize)| under_way == 0 || under_way + len <= LONG_BYTES_MAX;
        let read = if self.long.front().is_some_and(fits)
            && let Some((target, len)) = self.long.pop_front()
        {
            self.long_bytes_under_way += len;
            Read { targets: vec![target], long_len: Some(len) }
        } else if self.next.is_empty() {
            return None;
        } else {
            let count = self.next.len().min(gets_per_disk_read.min(self.fitting()).clamp(1, ENTRIES_MAX));
            Read { targets: self.next.drain(..count).collect(), long_len: None }
        };
        self.reads_under_way += 1;
        Some(read)
    }

    pub(super) fn end_read(&mut self, read: &Read) {
        self.reads_under_way -= 1;
        self.long_bytes_under_way -= read.long_len.unwrap_or(0);
    }

    /// How many entries of the typical length fit one read; at least one.
    pub(super) fn fitting(&self) -> usize {
        (READ_LEN_MAX / self.len.get().max(1)).max(1)
    }

    pub(super) fn is_quick(&self, gets_per_disk_read: usize) -> bool {
        gets_per_disk_read >= QUICK_GETS_MIN && self.len.get() <= QUICK_LEN_MAX
    }
}

/// The result of reading one entry.
pub(super) enum Loaded {
    /// The bytes for the cache; empty if there is no entry.
    Entry(Bytes),
    Corrupt(CorruptEntry),
    /// The entry has this length, and was too long to be read.
    Long(usize),
}

impl Read {
    /// Looks up the first entry, and those that follow within [`READ_LEN_MAX`].
    pub(super) fn look_up_all(&self, contents: &dyn Contents) -> Vec<Result<Loaded, StoreError>> {
        let len_max = if self.long_len.is_some() { usize::MAX } else { SHORT_LEN_MAX };
        let mut len = 0;
        let within_limit = |target| {
            if len >= READ_LEN_MAX {
                return None;
            }
            let found = Loaded::look_up(contents, target, len_max);
            len += found.as_ref().map_or(0, Loaded::len);
            Some(found)
        };
        self.targets.iter().map_while(within_limit).collect()
    }
}

impl Loaded {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Entry(bytes) => bytes.len(),
            Self::Corrupt(_) | Self::Long(_) => 0,
        }
    }

    pub(super) fn look_up(
        contents: &dyn Contents,
        target: &CacheKey,
        len_max: usize,
    ) -> Result<Self, StoreError> {
        match target.cache {
            CacheId::Records(kind) => Self::look_up_record(contents, kind, &target.key, len_max),
            CacheId::Hints => Self::look_up_hint(contents, &target.key),
        }
    }

    fn look_up_hint(contents: &dyn Contents, storage_key: &[u8]) -> Result<Self, StoreError> {
        let read = or_corrupt(contents.get(Keyspace::Hints, storage_key))?;
        // A single byte is never a valid hint, so it marks the hint as corrupt.
        Ok(Self::Entry(read.map_or(Bytes::from_static(&[0]), Option::unwrap_or_default)))
    }

    fn look_up_record(
        contents: &dyn Contents,
        kind: RecordKind,
        key: &[u8],
        len_max: usize,
    ) -> Result<Self, StoreError> {
        let storage_key = kind.schema().storage_key(key);
        let corrupt = match or_corrupt(contents.get_up_to(kind.keyspace(), &storage_key, len_max))? {
            Ok(None) => return Ok(Self::Entry(Bytes::new())),
            Ok(Some(head)) if !head.is_whole() => return Ok(Self::Long(head.len)),
            Ok(Some(Head { bytes, .. })) => match kind.schema().verify(&bytes) {
                Ok(()) => return Ok(Self::Entry(bytes)),
                Err(reason) => CorruptEntry::find(kind, contents, &storage_key, reason, Some(bytes.len())),
            },
            Err(reason) => CorruptEntry::find(kind, contents, &storage_key, reason, None),
        };
        corrupt.map(Self::Corrupt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target() -> CacheKey {
        CacheKey::record(RecordKind::QuorumKey, &Bytes::new())
    }

    #[test]
    fn misses_share_reads_unless_the_disk_is_slow_or_values_are_long() {
        // Gets for each disk read, the length of entries, and the reads that begin: how many, and how large.
        let cases =
            [(usize::MAX, 100, 4, 256), (32, 100, 32, 32), (1, 100, 64, 1), (usize::MAX, 1 << 17, 64, 8)];
        for (gets, len, count, size) in cases {
            let mut loading = Loading::new();
            loading.next.resize(1_024, target());
            loading.len.saw(len);
            let reads = Vec::from_iter(std::iter::from_fn(|| loading.begin_read(gets)));
            assert_eq!(Vec::from_iter(reads.iter().map(|read| read.targets.len())), vec![size; count]);
            loading.end_read(&reads[0]);
            assert_eq!(loading.begin_read(gets).is_some(), count * size < 1_024);
        }
    }

    #[test]
    fn long_entries_wait_for_each_other_and_short_ones_pass_them() {
        for (len, count) in [(LONG_BYTES_MAX / 8, 8), (4 * LONG_BYTES_MAX, 1)] {
            let mut loading = Loading::new();
            loading.long.resize(32, (target(), len));
            let reads = Vec::from_iter(std::iter::from_fn(|| loading.begin_read(1)));
            assert_eq!(reads.len(), count);
            loading.next.push_back(target());
            assert!(loading.begin_read(1).is_some_and(|read| read.long_len.is_none()));
            loading.end_read(&reads[0]);
            assert!(loading.begin_read(1).is_some() && loading.begin_read(1).is_none());
        }
    }
}
