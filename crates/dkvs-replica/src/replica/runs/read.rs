//! Reads a run for a peer that lacks most of its entries.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::position::Partition;
use dkvs_proto::message::replica::DigestedEntry;
use dkvs_proto::register::Accepted;
use dkvs_storage::{Contents, ScanLimit, StoreError};
use tokio::time::Instant;

use crate::disk::entry::Stored;
use crate::disk::{key_at, partition_at, register, scan};
use crate::kind::RecordKind;
use crate::replica::Replica;
use crate::replica::batch_read::read_hashes;
use crate::replica::metadata::in_use::UnderWay;

/// Entries per scan. A short scan wastes little beyond the last partition.
const SCAN_ENTRIES: usize = 256;

/// Records in storage key order. Their keys count as in use, which holds off tombstone GC, until this is dropped.
#[derive(Debug)]
pub struct Run {
    /// The records of the run, except corrupt and incomplete ones.
    pub entries: Vec<DigestedEntry>,
    /// The cursor for the next run; `None` at the end.
    pub end: Option<Bytes>,
    _in_use: Vec<UnderWay>,
}

/// One register of a run.
#[derive(Debug)]
pub struct ScannedRegister {
    /// The register's name.
    pub name: Bytes,
    /// The register's partition.
    pub partition: Partition,
    /// The digest of its ballot.
    pub digest: EntryHash,
    /// The register's encoded state. `None` if that is corrupt, or is not whole without its pages.
    pub state: Option<Bytes>,
}

/// What a scan has read for a run.
#[derive(Debug)]
pub struct Scanned<E> {
    /// The entries, in storage key order.
    pub entries: Vec<E>,
    /// The cursor for the next run; `None` at the end.
    pub end: Option<Bytes>,
}

impl Replica {
    /// Reads about `len` bytes of records, up to the end of partition `until`. `None` if they have to be read one by
    /// one, because the engine has met corruption or the disk is very slow.
    pub async fn run_after(
        &self,
        after: Bytes,
        until: Partition,
        len: usize,
    ) -> Result<Option<Run>, StoreError> {
        let began = Instant::now();
        let read =
            self.read(move |contents| scan_run(contents, RecordKind::QuorumKey, after, until, len, record));
        let Some(Scanned { entries, end }) = self.pieces.next(read).await? else { return Ok(None) };
        // The keys were not marked as in use during the read. That is safe only because a cycle of tombstone GC takes
        // longer than the read, and marking them now drops them from any cycle that began in the meantime.
        if began.elapsed() >= self.config.message_life {
            return Ok(None);
        }
        let _in_use = entries.iter().map(|entry| self.in_use.begin_passing_on(&entry.key)).collect();
        Ok(Some(Run { entries, end, _in_use }))
    }

    /// Like [`Replica::run_after`], for registers. Tombstone GC need not wait for them, because an acceptor rejects a
    /// late copy whose ballot is not above those of the tombstones that it has removed.
    pub async fn register_run_after(
        &self,
        after: Bytes,
        until: Partition,
        len: usize,
    ) -> Result<Option<Scanned<ScannedRegister>>, StoreError> {
        let read =
            self.read(move |contents| scan_run(contents, RecordKind::Register, after, until, len, state));
        self.pieces.next(read).await
    }

    /// Returns the indices of the `digests` of a peer's run that this server does not find on its disk. It reads only a
    /// little more than the run has, so it may list some that it does hold.
    pub async fn lacking_registers(
        &self,
        after: Bytes,
        until: Partition,
        digests: Vec<EntryHash>,
    ) -> Result<Vec<u32>, StoreError> {
        let read = self.read(move |contents| {
            let hashes_max = digests.len() + digests.len() / 8 + 64;
            let page = read_hashes(contents, RecordKind::Register, &after, until, hashes_max)?;
            let held = BTreeSet::from_iter(page.hashes.into_iter().map(|(_, hash)| hash));
            Ok((0..)
                .zip(digests)
                .filter(|(_, digest)| !held.contains(digest))
                .map(|(index, _)| index)
                .collect())
        });
        self.pieces.next(read).await
    }
}

fn scan_run<E>(
    contents: &dyn Contents,
    kind: RecordKind,
    after: Bytes,
    until: Partition,
    len_max: usize,
    to_send: fn(&Bytes, Bytes) -> Option<E>,
) -> Result<Option<Scanned<E>>, StoreError> {
    let is_wanted = |storage_key: &Bytes| partition_at(storage_key) <= until;
    let mut scanned = Scanned { entries: Vec::new(), end: Some(after) };
    let mut len = 0;
    while len < len_max
        && let Some(after) = &scanned.end
    {
        let limit = ScanLimit { entries_max: SCAN_ENTRIES, bytes_max: len_max - len };
        let page = scan::page(contents, kind.keyspace(), Some(after), limit)?;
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

fn record(storage_key: &Bytes, bytes: Bytes) -> Option<DigestedEntry> {
    let stored = Stored::read(bytes).ok().filter(|stored| !stored.is_incomplete())?;
    Some(DigestedEntry {
        key: key_at(storage_key)?,
        record: stored.record_bytes(),
        digest: Some(stored.fingerprint()),
    })
}

fn state(storage_key: &Bytes, bytes: Bytes) -> Option<ScannedRegister> {
    let accepted = Accepted::read(bytes).ok().filter(|accepted| !accepted.head().is_damaged);
    Some(ScannedRegister {
        name: key_at(storage_key)?,
        partition: partition_at(storage_key),
        digest: register::digest(storage_key, accepted.as_ref().map(Accepted::head)),
        state: accepted.filter(|accepted| accepted.descriptor().is_none()).map(|it| it.bytes().clone()),
    })
}
