//! Collects one page of a listing, of keys, items or registers.

use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_proto::message::client::{Listed, ListedKey, Token};
use dkvs_proto::message::run::{OwnRun, RunContent};
use dkvs_storage::{Contents, Head, ScanLimit, StoreError};

use super::Replica;
use crate::disk::key_at;
use crate::disk::scan::{self, EntryPage};
use crate::kind::{ListedAs, ListingTimes, RecordKind};

/// Limits per request: records scanned, and bytes of keys returned.
const RECORDS_MAX: usize = 4_096;
const KEYS_LEN_MAX: usize = 256 * 1024;

/// The most bytes that a request reads. In a listing without values, a long value counts only if its key has siblings.
const READ_LEN_MAX: usize = 8 << 20;

/// Limits per scan of the store.
pub(super) const AT_ONCE_MAX: usize = 256;
const AT_ONCE_LEN_MAX: usize = 1 << 20;

/// No more values are added to a page once it has this many bytes, so that its answer fits a link.
const VALUES_LEN_MAX: usize = 256 << 10;

/// The longest entry that is included in a page. A longer one gains nothing from sharing a message, so the client reads
/// it separately.
const ENTRY_LEN_MAX: usize = 1 << 20;

/// What a listing reports for each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// Only the key's digest.
    Digests,
    /// The key's digest and its content.
    Values,
}

/// One page of a listing, of any kind.
pub(super) struct Listing {
    kind: RecordKind,
    detail: Detail,
    times: ListingTimes,
    /// The most entries to visit.
    pub(super) visits_max: usize,
    /// The number of entries visited, including those that are not listed.
    visits: usize,
    /// The bytes read of the visited entries.
    read_len: usize,
    keys: Vec<ListedKey>,
    keys_len: usize,
    /// With [`Detail::Values`], the content of each key, and the bytes of their entries.
    contents: Vec<Option<RunContent>>,
    values_len: usize,
    /// The storage keys of corrupt entries.
    corrupt: Vec<Bytes>,
}

impl Listing {
    pub(super) fn new(kind: RecordKind, detail: Detail, records_max: u32, times: ListingTimes) -> Self {
        let visits_max = usize::try_from(records_max).unwrap_or(RECORDS_MAX).clamp(1, RECORDS_MAX);
        Self {
            kind,
            detail,
            times,
            visits_max,
            visits: 0,
            read_len: 0,
            keys: Vec::new(),
            keys_len: 0,
            contents: Vec::new(),
            values_len: 0,
            corrupt: Vec::new(),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.visits >= self.visits_max
            || self.read_len >= READ_LEN_MAX
            || self.keys_len >= KEYS_LEN_MAX
            || self.values_len >= VALUES_LEN_MAX
    }

    /// Reads the first bytes of the next entries, at most `entries_max`. Some will not be listed, so it reads no long
    /// value.
    pub(super) fn scan(
        &self,
        contents: &dyn Contents,
        after: &[u8],
        entries_max: usize,
    ) -> Result<EntryPage<Head>, StoreError> {
        let entries_max = entries_max.min(self.visits_max - self.visits);
        let bytes_max = match self.detail {
            Detail::Digests => AT_ONCE_LEN_MAX,
            Detail::Values => VALUES_LEN_MAX - self.values_len,
        };
        scan::heads(contents, self.kind.keyspace(), Some(after), ScanLimit { entries_max, bytes_max })
    }

    /// Lists an entry, unless it has no value.
    pub(super) fn visit(
        &mut self,
        contents: &dyn Contents,
        storage_key: &Bytes,
        head: &Head,
    ) -> Result<(), StoreError> {
        let Some(key) = key_at(storage_key) else { return Ok(()) };
        self.visits += 1;
        let schema = self.kind.schema();
        let wants_content = self.detail == Detail::Values && head.len <= ENTRY_LEN_MAX;
        let outline = |start: &[u8]| if wants_content { None } else { schema.outline(start) };
        let entry = scan::complete(contents, self.kind.keyspace(), storage_key, head.clone(), &outline)?;
        let len = storage_key.len() + entry.len();
        self.read_len += len;
        // A digest of zero makes the client read the key.
        let fingerprint = match schema.listed(storage_key, &entry, self.times) {
            ListedAs::Absent => return Ok(()),
            ListedAs::Digest(digest) => digest,
            ListedAs::Uncertain => EntryHash::ZERO,
            ListedAs::Corrupt => {
                self.corrupt.push(storage_key.clone());
                EntryHash::ZERO
            }
        };
        if self.detail == Detail::Values {
            let has_content = wants_content && fingerprint != EntryHash::ZERO;
            self.contents.push(if has_content { schema.content(&entry, self.times.now) } else { None });
            self.values_len += len;
        }
        self.keys_len += key.len();
        self.keys.push(ListedKey { key, fingerprint });
        Ok(())
    }

    /// Returns the page, which is complete up to the key `reached`, and triggers the repair of corrupt entries.
    pub(super) fn finish(self, replica: &Rc<Replica>, reached: Option<Token>) -> OwnRun {
        for storage_key in &self.corrupt {
            replica.handle_corrupt(self.kind, storage_key);
        }
        // `records` is the `records_max` with which another owner's listing covers the same page.
        let records = if self.values_len >= VALUES_LEN_MAX { self.visits } else { self.visits_max };
        let records = u32::try_from(records).unwrap_or(u32::MAX);
        OwnRun { listed: Listed { keys: self.keys, reached }, contents: self.contents, records }
    }
}
