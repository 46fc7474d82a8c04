//! Reads a *run*: all records between two storage keys, for a peer that lacks most of them.
//!
//! A scan reads each block of the disk once, and bypasses the cache. Point reads of the same records would cost several
//! times as much.

use bytes::Bytes;
use dkvs_core::ring::position::Partition;
use dkvs_proto::message::replica::DigestedEntry;
use dkvs_storage::{Contents, Keyspace, ScanLimit, Store, StoreError};
use tokio::time::Instant;

use crate::disk::entry::Stored;
use crate::disk::{key_at, partition_at, scan};
use crate::replica::Replica;
use crate::replica::metadata::in_use::UnderWay;

/// Entries per scan. A short scan wastes little beyond the last partition.
const SCAN_ENTRIES: usize = 256;

/// Records in storage key order. Their keys are in use until this is dropped.
#[derive(Debug)]
pub struct Run {
    /// Corrupt and incomplete records are left out.
    pub entries: Vec<DigestedEntry>,
    /// The cursor for the next run; `None` at the end.
    pub end: Option<Bytes>,
    _in_use: Vec<UnderWay>,
}

impl<T: Store> Replica<T> {
    /// Reads about `len` bytes of records, up to the end of partition `until`. `None` if they have to be read one by
    /// one, because the engine has met corruption or the disk is very slow.
    pub async fn run_after(
        &self,
        after: Bytes,
        until: Partition,
        len: usize,
    ) -> Result<Option<Run>, StoreError> {
        let began = Instant::now();
        let read = self.pieces.next(self.read(move |contents| read_run(contents, after, until, len))).await?;
        let Some(ScannedRun { entries, end }) = read else { return Ok(None) };
        // The keys were not in use during the read. That is safe only because a round of tombstone GC takes longer, and
        // any that has begun meanwhile now loses them.
        if began.elapsed() >= self.config.message_life {
            return Ok(None);
        }
        let _in_use = entries.iter().map(|entry| self.in_use.begin_passing_on(&entry.key)).collect();
        Ok(Some(Run { entries, end, _in_use }))
    }
}

struct ScannedRun {
    entries: Vec<DigestedEntry>,
    end: Option<Bytes>,
}

fn read_run(
    contents: &dyn Contents,
    after: Bytes,
    until: Partition,
    len_max: usize,
) -> Result<Option<ScannedRun>, StoreError> {
    let is_wanted = |storage_key: &Bytes| partition_at(storage_key) <= until;
    let mut scanned = ScannedRun { entries: Vec::new(), end: Some(after) };
    let mut len = 0;
    while len < len_max
        && let Some(after) = &scanned.end
    {
        let limit = ScanLimit { entries_max: SCAN_ENTRIES, bytes_max: len_max - len };
        let page = scan::page(contents, Keyspace::Records, Some(after), limit)?;
        if page.corruption.is_some() {
            return Ok(None);
        }
        len += page.byte_len();
        scanned.end = page.last().cloned().filter(is_wanted);
        let wanted = page.entries.into_iter().filter(|(storage_key, _)| is_wanted(storage_key));
        scanned.entries.extend(wanted.filter_map(|(storage_key, bytes)| to_send(&storage_key, bytes)));
    }
    Ok(Some(scanned))
}

fn to_send(storage_key: &Bytes, bytes: Bytes) -> Option<DigestedEntry> {
    let stored = Stored::read(bytes).ok().filter(|stored| !stored.is_incomplete())?;
    Some(DigestedEntry {
        key: key_at(storage_key)?,
        record: stored.record_bytes(),
        digest: Some(stored.fingerprint()),
    })
}
