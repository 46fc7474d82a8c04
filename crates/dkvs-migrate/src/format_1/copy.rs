//! Migrates a store of format 1 by copying it into a new store.
//!
//! The copy has all records, hints and server metadata. Totals and the tombstone and expiry indexes are rebuilt. Format
//! 1 had two on-disk [layouts](LegacyStore), the *first* and the *second*, and a store may contain both. If both have a
//! key, their records merge like two replicas: concurrent values become siblings.
//!
//! The old store is unchanged. [`DataDir`](dkvs_storage::DataDir) swaps the two when the copy is complete.

use std::cmp::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dkvs_core::causal::entry::Entry;
use dkvs_core::merkle::EntryHash;
use dkvs_replica::raw::{checkpoint_name, repair_list_key, stage_expiry};
use dkvs_replica::{Hint, RecordKind, Stored, Totals, key_at};
use dkvs_storage::{Batch, DiskStore, Durability, Keyspace, Store, StoreError};

use super::{LegacyLayout, LegacyStore, decode};
use crate::error::CopyError;

const BATCH_LEN: usize = 1 << 20;

/// The copy aborts below this free space, because a flush on a full disk would wait forever.
const FREE_BYTES_MIN: u64 = 64 << 20;

/// Free space is not checked until this many bytes are copied, because small stores need no such margin.
const UNCHECKED_BYTES: u64 = 4 << 20;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Copies `old` into the empty store `new`, which is of no use after an error. Reading `old` blocks.
pub(crate) async fn copy(old: &LegacyStore, new: &DiskStore) -> Result<(), CopyError> {
    let salt = EntryHash::from_bytes(rand::random());
    let mut copy = Copy { store: new, batch: Batch::new(), copied: 0, logged_at: Instant::now() };
    for note in entries(&old.second, Keyspace::Meta) {
        let (name, note) = note?;
        copy.batch.put(Keyspace::Meta, name, note);
        copy.commit_if_full().await?;
    }
    if old.first.is_some() {
        // The stored Merkle leaves do not cover the first layout's records.
        copy.batch.delete(Keyspace::Meta, checkpoint_name(RecordKind::QuorumKey));
    }

    let mut totals = Totals::default();
    for pair in pairs(entries(&old.first, Keyspace::Records), entries(&old.second, Keyspace::Records)) {
        totals.replace(Totals::default(), stage_record(&mut copy.batch, pair?, salt));
        copy.commit_if_full().await?;
    }
    let with_todays_key = |(storage_key, hint)| Some((decode::hint_storage_key(&storage_key)?, hint));
    let first = entries(&old.first, Keyspace::Hints).filter_map(|hint| hint.map(with_todays_key).transpose());
    for pair in pairs(first, entries(&old.second, Keyspace::Hints)) {
        stage_hint(&mut copy.batch, pair?);
        copy.commit_if_full().await?;
    }
    totals.stage(&mut copy.batch);
    Ok(new.commit(copy.batch, Durability::Fsync).await?)
}

struct Copy<'a> {
    store: &'a DiskStore,
    batch: Batch,
    copied: u64,
    logged_at: Instant,
}

impl Copy<'_> {
    async fn commit_if_full(&mut self) -> Result<(), CopyError> {
        if self.batch.byte_len() < BATCH_LEN {
            return Ok(());
        }
        self.copied += self.batch.byte_len() as u64;
        if self.copied > UNCHECKED_BYTES && self.store.free_bytes().is_some_and(|free| free < FREE_BYTES_MIN)
        {
            return Err(CopyError::DiskFull { copied: self.copied });
        }
        if self.logged_at.elapsed() >= PROGRESS_INTERVAL {
            self.logged_at = Instant::now();
            tracing::warn!(copied_mib = self.copied >> 20, "still migrating the data directory");
        }
        Ok(self.store.commit(std::mem::take(&mut self.batch), Durability::Memory).await?)
    }
}

/// The values of one storage key in the two layouts. At least one is present.
struct EntryPair {
    storage_key: Bytes,
    first: Option<Bytes>,
    second: Option<Bytes>,
}

/// Adds a record and its entries in the indexes. Returns its share of the totals.
fn stage_record(
    batch: &mut Batch,
    EntryPair { storage_key, first, second }: EntryPair,
    salt: EntryHash,
) -> Totals {
    // A corrupt entry becomes an empty, incomplete one, which the other owners will repair.
    let lost = || Entry { is_incomplete: true, ..Entry::default() };
    let stored = match (&first, second.clone().map(Stored::read)) {
        (None, Some(Ok(stored))) => stored,
        (_, second) => {
            let mut entry =
                second.map_or_else(Entry::default, |read| read.map_or_else(|_| lost(), |read| read.entry()));
            if let Some(first) = &first {
                let older = decode::entry(first).unwrap_or_else(lost);
                let fits = entry.merge(&older.record).is_ok();
                entry.is_incomplete |= older.is_incomplete || !fits;
            }
            Stored::new(&key_at(&storage_key).unwrap_or_default(), &entry, salt)
        }
    };
    if stored.is_nothing() {
        return Totals::default();
    }
    if stored.is_incomplete() {
        // List the record for repair, so that the server restores it from the other owners.
        batch.put(Keyspace::Meta, repair_list_key(&storage_key), first.or(second).unwrap_or_default());
    }
    if stored.is_deleted() {
        batch.put(Keyspace::Tombstones, storage_key.clone(), Bytes::new());
    }
    stage_expiry(batch, &storage_key, &Stored::NOTHING, &stored);
    batch.put(Keyspace::Records, storage_key.clone(), stored.bytes().clone());
    Totals::of(&storage_key, &stored)
}

/// Adds a hint. A corrupt one is dropped: anti-entropy delivers its write.
fn stage_hint(batch: &mut Batch, EntryPair { storage_key, first, second }: EntryPair) {
    let second = second.and_then(|bytes| Hint::decode(&bytes).ok());
    let merge = |mut hint: Hint, older: Hint| {
        let mut both = hint.record.clone();
        both.merge(&older.record);
        if both.fits() {
            hint.record = both;
            hint.durability = hint.durability.max(older.durability);
        }
        hint
    };
    if let Some(hint) = second.into_iter().chain(first.as_ref().and_then(decode::hint)).reduce(merge) {
        batch.put(Keyspace::Hints, storage_key, hint.encode());
    }
}

type ScannedEntry = Result<(Bytes, Bytes), StoreError>;

fn entries(layout: &Option<LegacyLayout>, keyspace: Keyspace) -> impl Iterator<Item = ScannedEntry> {
    layout.iter().flat_map(move |layout| layout.entries(keyspace))
}

/// Merge-joins two sorted sequences by storage key.
fn pairs(
    first: impl Iterator<Item = ScannedEntry>,
    second: impl Iterator<Item = ScannedEntry>,
) -> impl Iterator<Item = Result<EntryPair, StoreError>> {
    let mut first = first.peekable();
    let mut second = second.peekable();
    std::iter::from_fn(move || {
        let order = match (first.peek(), second.peek()) {
            (Some(Err(error)), _) | (_, Some(Err(error))) => return Some(Err(error.clone())),
            (Some(Ok((a, _))), Some(Ok((b, _)))) => a.cmp(b),
            (Some(_), None) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };
        let a = first.next_if(|_| order.is_le()).and_then(Result::ok);
        let b = second.next_if(|_| order.is_ge()).and_then(Result::ok);
        let storage_key = a.as_ref().or(b.as_ref())?.0.clone();
        Some(Ok(EntryPair {
            storage_key,
            first: a.map(|(_, bytes)| bytes),
            second: b.map(|(_, bytes)| bytes),
        }))
    })
}
