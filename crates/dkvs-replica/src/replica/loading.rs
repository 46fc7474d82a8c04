//! Tracks the cache misses in flight, and batches them into reads of the store.
//!
//! A read from memory costs less than waking a thread, so the misses of a tick share one read of the store. But a read
//! works through its entries one by one. So if the store goes to its disk, the misses are split into concurrent reads.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use dkvs_metrics::LenEstimate;
use dkvs_storage::{Contents, Keyspace, StoreError};
use tokio::sync::oneshot;

use super::ReplicaError;
use super::cache::{CacheId, CacheKey};
use super::kinds::CorruptEntry;
use crate::disk::scan::or_corrupt;
use crate::kind::RecordKind;

/// The most entries in one read, and the most reads at once.
const ENTRIES_MAX: usize = 256;
const READS_MAX: usize = 64;

/// A read ends after this many bytes, so that long values do not delay short ones.
const READ_LEN_MAX: usize = 4 << 20;

/// No new read begins while the reads in flight are expected to return this many bytes.
const BYTES_MAX: usize = 16 << 20;

/// Loads count as quick if entries are at most `QUICK_LEN_MAX` bytes long, and at most one in `QUICK_GETS_MIN` waits
/// for the disk.
const QUICK_LEN_MAX: usize = 16 << 10;
const QUICK_GETS_MIN: usize = 8;

type LoadWaiters = Vec<oneshot::Sender<Result<(), ReplicaError>>>;

pub(super) struct Loading {
    pub(super) waiting: BTreeMap<CacheKey, LoadWaiters>,
    /// Entries that are read next.
    pub(super) next: VecDeque<CacheKey>,
    /// Whether a task is scheduled to begin the reads for `next`.
    pub(super) is_scheduled: bool,
    reads_under_way: usize,
    entries_under_way: usize,
    /// The typical length of recently read entries.
    pub(super) len: LenEstimate,
}

impl Loading {
    pub(super) fn new() -> Self {
        Self {
            waiting: BTreeMap::new(),
            next: VecDeque::new(),
            is_scheduled: false,
            reads_under_way: 0,
            entries_under_way: 0,
            len: LenEstimate::new(0),
        }
    }

    pub(super) fn has(&self, kind: RecordKind, key: &Bytes) -> bool {
        !self.waiting.is_empty() && self.waiting.contains_key(&CacheKey::record(kind, key))
    }

    /// Takes the entries of the next read, if one may begin.
    pub(super) fn begin_read(&mut self, gets_per_disk_read: usize) -> Option<Vec<CacheKey>> {
        let expected_bytes = self.entries_under_way.saturating_mul(self.len.get());
        if self.next.is_empty() || self.reads_under_way >= READS_MAX || expected_bytes >= BYTES_MAX {
            return None;
        }
        let fitting = READ_LEN_MAX / self.len.get().max(1);
        let count = self.next.len().min(gets_per_disk_read.min(fitting).clamp(1, ENTRIES_MAX));
        self.reads_under_way += 1;
        self.entries_under_way += count;
        Some(self.next.drain(..count).collect())
    }

    /// Ends a read that began with this many entries.
    pub(super) fn end_read(&mut self, count: usize) {
        self.reads_under_way -= 1;
        self.entries_under_way -= count;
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
}

impl Loaded {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Entry(bytes) => bytes.len(),
            Self::Corrupt(_) => 0,
        }
    }

    /// Looks up the first entry, and those that follow within [`READ_LEN_MAX`].
    pub(super) fn look_up_all(
        contents: &dyn Contents,
        targets: &[CacheKey],
    ) -> Vec<Result<Self, StoreError>> {
        let mut len = 0;
        let within_limit = |target| {
            if len >= READ_LEN_MAX {
                return None;
            }
            let found = Self::look_up(contents, target);
            len += found.as_ref().map_or(0, Self::len);
            Some(found)
        };
        targets.iter().map_while(within_limit).collect()
    }

    pub(super) fn look_up(contents: &dyn Contents, target: &CacheKey) -> Result<Self, StoreError> {
        match target.cache {
            CacheId::Records(kind) => Self::look_up_record(contents, kind, &target.key),
            CacheId::Hints => Self::look_up_hint(contents, &target.key),
        }
    }

    fn look_up_hint(contents: &dyn Contents, storage_key: &[u8]) -> Result<Self, StoreError> {
        let read = or_corrupt(contents.get(Keyspace::Hints, storage_key))?;
        // A single byte is never a valid hint, so it marks the hint as corrupt.
        Ok(Self::Entry(read.map_or(Bytes::from_static(&[0]), Option::unwrap_or_default)))
    }

    fn look_up_record(contents: &dyn Contents, kind: RecordKind, key: &[u8]) -> Result<Self, StoreError> {
        let storage_key = kind.schema().storage_key(key);
        let corrupt = match or_corrupt(contents.get(kind.keyspace(), &storage_key))? {
            Ok(None) => return Ok(Self::Entry(Bytes::new())),
            Ok(Some(bytes)) => match kind.schema().verify(&bytes) {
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

    #[test]
    fn misses_share_reads_unless_the_disk_is_slow_or_values_are_long() {
        // Gets for each disk read, the length of entries, and the reads that begin: how many, and how large.
        let cases =
            [(usize::MAX, 100, 4, 256), (32, 100, 32, 32), (1, 100, 64, 1), (usize::MAX, 1 << 20, 4, 4)];
        for (gets, len, count, size) in cases {
            let mut loading = Loading::new();
            loading.next.resize(1_024, CacheKey::record(RecordKind::QuorumKey, &Bytes::new()));
            loading.len.saw(len);
            let reads = std::iter::from_fn(|| loading.begin_read(gets)).map(|read| read.len());
            assert_eq!(reads.collect::<Vec<_>>(), vec![size; count]);
            loading.end_read(size);
            assert_eq!(loading.begin_read(gets).is_some(), count * size < 1_024);
        }
    }
}
