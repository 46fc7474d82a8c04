//! Collects one page of a listing, of keys, items or registers.

use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_proto::message::client::ListedKey;
use dkvs_storage::{Contents, ScanLimit, Store, StoreError};

use super::Replica;
use crate::disk::key_at;
use crate::disk::scan::EntryPage;
use crate::kind::{ListedAs, ListingTimes, RecordKind};

/// Limits per request: records scanned, and bytes of keys returned.
const RECORDS_MAX: usize = 4_096;
const KEYS_LEN_MAX: usize = 256 * 1024;

/// Limits per scan of the store.
pub(super) const AT_ONCE_MAX: usize = 256;
const AT_ONCE_LEN_MAX: usize = 1 << 20;

/// One page of a listing, of any kind.
pub(super) struct Listing {
    kind: RecordKind,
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
    pub(super) fn new(kind: RecordKind, records_max: u32, times: ListingTimes) -> Self {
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
    ) -> Result<EntryPage, StoreError> {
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
