//! Batch reads for background work, paged in storage key order.

use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::merkle::{EntryHash, PartitionSet};
use dkvs_core::ring::position::Partition;
use dkvs_proto::message::replica;
use dkvs_storage::{Contents, Keyspace, ScanLimit, StoreError};
use futures::stream::{self, StreamExt, TryStreamExt};

use super::{Replica, ReplicaError};
use crate::disk::hint::{Hint, Target, split_storage_key, storage_key_of};
use crate::disk::{key_at, partition_at, scan, start_of};
use crate::kind::RecordKind;
use crate::throttle::PIECE_LEN;

/// Digests per page.
const HASHES_MAX: usize = RECORDS_MAX;

/// Digests per [`HashSum`]. Both servers of a comparison must use the same number.
const SUMMED_MAX: usize = 1_024;

/// The byte limit of a read of digests is its digest limit times this length.
const LEN_PER_HASH: usize = 8 << 10;

const KEYS: ScanLimit = ScanLimit { entries_max: PIECE_LEN, bytes_max: 256 << 10 };

/// The limits for one page of hints, which stay in memory until they are acknowledged.
const HINTS: ScanLimit = ScanLimit { entries_max: 64, bytes_max: 1 << 20 };

/// Most records in one message.
pub const RECORDS_MAX: usize = 128;

/// No more records are added to a message once it has this many bytes.
const RECORDS_LEN_MAX: usize = 256 * 1024;

/// A page of digests.
#[derive(Debug)]
pub struct HashPage {
    /// Storage keys and their digests, in order.
    pub hashes: Vec<(Bytes, EntryHash)>,
    /// The cursor for the next page; `None` at the end.
    pub end: Option<Bytes>,
}

/// The XOR of a page of digests.
#[derive(Debug, PartialEq, Eq)]
pub struct HashSum {
    /// The XOR.
    pub sum: EntryHash,
    /// The cursor for the next page; `None` at the end.
    pub end: Option<Bytes>,
}

/// Keys of some partitions.
#[derive(Debug, Default)]
pub struct KeyPage {
    /// Each key, with the [copies](dkvs_core::causal::entry::Entry::copies) that its entry asks for.
    pub keys: Vec<(Bytes, u16)>,
    /// The cursor for the next page; `None` at the end.
    pub end: Option<Bytes>,
}

impl Replica {
    /// Reads a page of the keys, or the names of registers, in `partitions`. An empty `after` starts at the beginning.
    pub async fn keys_in(
        &self,
        kind: RecordKind,
        partitions: &PartitionSet,
        after: &Bytes,
    ) -> Result<KeyPage, StoreError> {
        let Some(first) = partitions.next_from(partition_at(after)) else { return Ok(KeyPage::default()) };
        let after = start_of(first).max(after.clone());
        let start = after.clone();
        let page = self.read(move |contents| kind.outlines(contents, &start, KEYS));
        let page = self.pieces.next(page).await?;
        // The engine does not report where corruption ends, so continue with the next partition.
        let end = page
            .last()
            .cloned()
            .or_else(|| page.corruption.as_ref().and_then(|_| scan::beyond(Some(&after))));
        let wanted =
            page.entries.iter().filter(|(storage_key, _)| partitions.contains(partition_at(storage_key)));
        let copies = |outline| kind.schema().copies(outline);
        let keys =
            wanted.filter_map(|(storage_key, bytes)| Some((key_at(storage_key)?, copies(bytes)))).collect();
        Ok(KeyPage { keys, end })
    }

    /// Reads a page of digests, up to the end of partition `until`. Corrupt entries are omitted. If the engine cannot
    /// read an entry, the rest of its partition is omitted too.
    pub async fn hashes(
        &self,
        kind: RecordKind,
        after: Bytes,
        until: Partition,
    ) -> Result<HashPage, StoreError> {
        self.pieces
            .next(self.read(move |contents| read_hashes(contents, kind, &after, until, HASHES_MAX)))
            .await
    }

    /// Like [`Replica::hashes`], but reads a longer page within the partition of `after`, and returns only the XOR of
    /// its digests.
    pub async fn hash_sum(&self, kind: RecordKind, after: Bytes) -> Result<HashSum, StoreError> {
        let read = self.read(move |contents| {
            let HashPage { hashes, end } =
                read_hashes(contents, kind, &after, partition_at(&after), SUMMED_MAX)?;
            Ok(HashSum { sum: hashes.into_iter().fold(EntryHash::ZERO, |sum, (_, hash)| sum ^ hash), end })
        });
        self.pieces.next(read).await
    }

    /// A page of the hints for `target`, after `key`. A corrupt hint is `None`.
    pub async fn hints_after(
        &self,
        target: Target,
        key: Option<&Bytes>,
    ) -> Result<Vec<(Bytes, Option<Hint>)>, StoreError> {
        let after = key.map_or_else(|| target.start(), |key| storage_key_of(target, key));
        let page =
            self.read(move |contents| scan::page(contents, Keyspace::Hints, Some(&after), HINTS)).await?;
        let hints = page.entries.into_iter().map_while(|(storage_key, value)| {
            let (of, key) = split_storage_key(&storage_key)?;
            if of != target {
                // The next target's hints begin here.
                return None;
            }
            Some((key, Hint::decode(&value).ok()))
        });
        Ok(hints.collect())
    }

    /// Reads the records for a prefix of `keys`, and returns that prefix's length too. Missing and incomplete records
    /// are omitted.
    pub async fn fetch_many(
        self: &Rc<Self>,
        keys: &[Bytes],
    ) -> Result<(Vec<replica::Entry>, usize), ReplicaError> {
        let fetch = |key: &Bytes| {
            let replica = self.clone();
            let key = key.clone();
            async move {
                // `committed_now` caches few of the entries that it reads, so a transfer evicts few of the clients'
                // keys.
                match replica.committed_now(&key) {
                    Some(stored) => Ok((key, stored)),
                    None => replica.fetch(&key).await.map(|stored| (key, stored)),
                }
            }
        };
        let mut fetched =
            stream::iter(keys.iter().take(RECORDS_MAX).map(fetch)).buffered(self.loads_at_once());
        let mut entries = Vec::new();
        let mut len = 0;
        let mut read = 0;
        let piece = async {
            while len < RECORDS_LEN_MAX
                && let Some((key, stored)) = fetched.try_next().await?
            {
                read += 1;
                if !stored.is_nothing() && !stored.is_incomplete() {
                    let record = stored.record_bytes();
                    len += key.len() + record.len();
                    entries.push(replica::Entry { key, record });
                }
            }
            Ok((entries, read))
        };
        self.pieces.next(piece).await
    }
}

pub(super) fn read_hashes(
    contents: &dyn Contents,
    kind: RecordKind,
    after: &Bytes,
    until: Partition,
    hashes_max: usize,
) -> Result<HashPage, StoreError> {
    // Scan in short pages, so that little is read beyond the last partition.
    let limit = ScanLimit { entries_max: hashes_max / 2, bytes_max: hashes_max * LEN_PER_HASH };
    let is_wanted = |storage_key: &Bytes| partition_at(storage_key) <= until;
    let mut read = HashPage { hashes: Vec::new(), end: Some(after.clone()) };
    let mut len = 0;
    while read.hashes.len() < hashes_max
        && len < limit.bytes_max
        && let Some(after) = &read.end
    {
        let page = kind.outlines(contents, after, limit)?;
        len += page.byte_len();
        let end = page.next_position(after);
        let wanted = page.entries.into_iter().filter(|(storage_key, _)| is_wanted(storage_key));
        read.hashes.extend(wanted.filter_map(|(storage_key, bytes)| {
            let digest = kind.schema().digest(&storage_key, &bytes)?;
            if digest.is_incomplete {
                // To a peer, an entry that awaits repair counts as missing.
                return None;
            }
            Some((storage_key, digest.hash))
        }));
        read.end = end.filter(is_wanted);
    }
    Ok(read)
}
