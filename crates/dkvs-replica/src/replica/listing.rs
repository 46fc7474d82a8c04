//! Key listing for clients.
//!
//! A client asks R owners for the keys of the same partitions, and reads only the keys whose digests disagree. So a
//! listing has digests and no values.

use std::rc::Rc;

use bytes::Bytes;
use dkvs_commands::merged_value;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::record::{Body, Record};
use dkvs_core::merging::Reading;
use dkvs_core::merkle::EntryHash;
use dkvs_core::register::{self, Value};
use dkvs_proto::message::admin::{ScanEntry, ScanPage};
use dkvs_proto::message::client::{List, Listed, ListedKey, Token};
use dkvs_storage::{Contents, Keyspace, ScanLimit, Store, StoreError};

use super::listed_names::{Names, Reached};
use super::{Replica, ReplicaError};
use crate::disk::entry::Stored;
use crate::disk::pages::{self, Page};
use crate::disk::{key_at, start_of, storage_key_of};
use crate::kind::{Kind, ListedAs, ListingTimes};

/// Limits per request: records scanned, and bytes of keys returned.
const RECORDS_MAX: usize = 4_096;
const KEYS_LEN_MAX: usize = 256 * 1024;

/// Limits per scan of the store.
pub(super) const AT_ONCE_MAX: usize = 256;
const AT_ONCE_LEN_MAX: usize = 1 << 20;

/// Hard limits for a page of values.
const PAGE_ENTRIES_MAX: usize = 4_096;
const PAGE_LEN_MAX: usize = 1 << 20;

/// One page of a listing, of any kind.
pub(super) struct Listing {
    kind: Kind,
    times: ListingTimes,
    /// The most entries to visit.
    pub(super) visits_max: usize,
    /// Entries that were visited, also those that are not listed.
    visits: usize,
    keys: Vec<ListedKey>,
    keys_len: usize,
    /// The storage keys of corrupt entries.
    corrupt: Vec<Bytes>,
}

impl Listing {
    pub(super) fn new(kind: Kind, records_max: u32, times: ListingTimes) -> Self {
        let visits_max = usize::try_from(records_max).unwrap_or(RECORDS_MAX).clamp(1, RECORDS_MAX);
        Self { kind, times, visits_max, visits: 0, keys: Vec::new(), keys_len: 0, corrupt: Vec::new() }
    }

    pub(super) fn is_full(&self) -> bool {
        self.visits >= self.visits_max || self.keys_len >= KEYS_LEN_MAX
    }

    /// Reads the outlines of the next entries, at most `entries_max`.
    pub(super) fn scan(
        &self,
        contents: &dyn Contents,
        after: &[u8],
        entries_max: usize,
    ) -> Result<Page, StoreError> {
        let entries_max = entries_max.min(self.visits_max - self.visits);
        self.kind.outlines(contents, after, ScanLimit { entries_max, bytes_max: AT_ONCE_LEN_MAX })
    }

    pub(super) fn visit(&mut self, storage_key: &Bytes, outline: &Bytes) {
        let Some(key) = key_at(storage_key) else { return };
        self.visits += 1;
        // A digest of zero makes the client read the key.
        let fingerprint = match self.kind.schema().listed(storage_key, outline, self.times) {
            ListedAs::Absent => return,
            ListedAs::Digest(digest) => digest,
            ListedAs::Uncertain => EntryHash::ZERO,
            ListedAs::Corrupt => {
                self.corrupt.push(storage_key.clone());
                EntryHash::ZERO
            }
        };
        self.keys_len += key.len();
        self.keys.push(ListedKey { key, fingerprint });
    }

    /// Returns the keys, and has the corrupt entries repaired.
    pub(super) fn finish<T: Store>(self, replica: &Rc<Replica<T>>) -> Vec<ListedKey> {
        for storage_key in &self.corrupt {
            replica.handle_corrupt(self.kind, storage_key);
        }
        self.keys
    }
}

impl<T: Store> Replica<T> {
    /// Lists one page of the plain keys in a range of partitions. With `db`, it lists the registers of that database.
    ///
    /// # Errors
    /// When the next records cannot be read: another owner has to be asked.
    pub async fn list(self: &Rc<Self>, request: List, db: Option<u8>) -> Result<Listed, ReplicaError> {
        if let Some(db) = db {
            return self.list_registers(request, db, 0).await;
        }
        self.list_names(request, Names::PlainKeys).await
    }

    /// [`Replica::list`] for the names of items.
    ///
    /// # Errors
    /// When the next records cannot be read: another owner has to be asked.
    pub async fn list_items(self: &Rc<Self>, request: List) -> Result<Listed, ReplicaError> {
        self.list_names(request, Names::Items).await
    }

    async fn list_names(self: &Rc<Self>, request: List, names: Names) -> Result<Listed, ReplicaError> {
        let List { from, after, last, records_max, .. } = request;
        let after = if after.is_empty() { start_of(from) } else { storage_key_of(&after) };
        let times = ListingTimes { now: self.clock.now(), expired_before: 0 };
        let mut listing = Listing::new(Kind::QuorumKey, records_max, times);
        let read = self.read(move |contents| {
            let reached = names.fill(&mut listing, contents, &after, last)?;
            Ok((listing, reached))
        });
        let (listing, reached) = read.await?;
        let keys = listing.finish(self);
        match reached {
            Reached::Key(key) => Ok(Listed { keys, reached: Some(Token(key)) }),
            Reached::End => Ok(Listed { keys, reached: None }),
            Reached::Corruption => Err(ReplicaError::Damaged),
        }
    }

    /// A page of all keys, with the values that a get would show if this server were alone.
    ///
    /// # Errors
    /// When the next records cannot be read.
    pub async fn scan(self: &Rc<Self>, after: Option<Token>, len_max: u32) -> Result<ScanPage, StoreError> {
        let bytes_max = usize::try_from(len_max).unwrap_or(PAGE_LEN_MAX).min(PAGE_LEN_MAX);
        let limit = ScanLimit { entries_max: PAGE_ENTRIES_MAX, bytes_max };
        let page = self.read(move |contents| {
            pages::page(contents, Keyspace::Records, after.as_ref().map(|token| &*token.0), limit)
        });
        let page = page.await?;
        let next = page.last().cloned().map(Token);
        if let Some(corruption) = &page.corruption
            && page.entries.is_empty()
        {
            return Err(StoreError::Corrupt {
                what: "reading",
                path: self.config.data_dir.clone().into(),
                detail: corruption.0.clone().into(),
            });
        }
        let now = self.clock.now();
        let entry = |(storage_key, bytes): (Bytes, Bytes)| match Stored::read(bytes) {
            Ok(stored) if stored.is_incomplete() => None,
            Ok(stored) => scan_entry(key_at(&storage_key)?, &stored.entry().record, now),
            Err(_) => {
                self.handle_corrupt(Kind::QuorumKey, &storage_key);
                None
            }
        };
        Ok(ScanPage { entries: page.entries.into_iter().filter_map(entry).collect(), next })
    }
}

/// The entry that a get would show at this time; `None` when the key is deleted or has expired. A collection has no
/// plain value, so it is only described, and counts no siblings.
fn scan_entry(key: Bytes, record: &Record, now: WallMs) -> Option<ScanEntry> {
    if let Some(reading) = Reading::of(record, now) {
        let Value { kind, bytes, .. } = merged_value(&reading)?;
        return Some(match kind {
            register::Kind::STRING => ScanEntry { key, value: bytes, siblings: 1 },
            _ => ScanEntry { key, value: format!("(a {})", kind.name()).into(), siblings: 0 },
        });
    }
    let Body::Value(value) = record.winner(now)?.write.body.clone() else { return None };
    let siblings = u32::try_from(record.values(now).len()).unwrap_or(u32::MAX);
    Some(ScanEntry { key, value, siblings })
}
