//! Reads a range of [items](dkvs_core::item) for a client.
//!
//! The client compares the answers of R owners, and reads the items that differ with a get, which repairs them. So an
//! answer has tombstones too, unlike a listing. Without them, a deletion that only this owner has would stay here, and
//! a later read from other owners could show the item again.
//!
//! A range reads a snapshot of the store and bypasses the cache, so a long range evicts no other keys.

use std::rc::Rc;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use dkvs_core::causal::entry::Entry;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::record::Record;
use dkvs_core::item::{Direction, ItemName, SORT_KEY_LEN_MAX};
use dkvs_core::merkle::EntryHash;
use dkvs_proto::context::ContextKeys;
use dkvs_proto::message::client::{OwnCopy, Token};
use dkvs_proto::message::range::{OwnItem, OwnRange, ReadRange};
use dkvs_storage::{Contents, Head, KeyRange, Keyspace, ScanLimit, StoreError};

use crate::client_view::{digest_copy, whole_copy};
use crate::disk::entry::{self, Stored};
use crate::disk::{PARTITION_LEN, scan, storage_key_of};
use crate::kind::RecordKind;
use crate::replica::{Replica, ReplicaError};

/// Records in one answer, tombstones included.
const RECORDS_MAX: usize = 4_096;

/// The most bytes of keys and values in one answer, so that it fits a link. The first record may exceed this.
const ANSWER_LEN_MAX: usize = 256 << 10;

/// The overhead of a record in an answer, excluding its sort key and values.
const RECORD_LEN: usize = 24;

/// One read of a range.
struct RangeReader {
    /// The storage key of the partition key's items, without a sort key.
    prefix: Bytes,
    /// The storage keys that are not read yet.
    rest: KeyRange,
    items_max: usize,
    with_values: bool,
    now: WallMs,
    contexts: Arc<ContextKeys>,
    answer: OwnRange,
    answer_len: usize,
    /// The items in the answer that have a value.
    shown: usize,
    /// The storage keys of corrupt entries.
    corrupt: Vec<Bytes>,
}

impl Replica {
    /// Reads this server's copies of the first items of a range.
    ///
    /// # Errors
    /// When the store cannot tell which records the range has: another owner has to be asked.
    pub async fn range(self: &Rc<Self>, request: ReadRange) -> Result<OwnRange, ReplicaError> {
        let mut reader = RangeReader::new(&request, self.clock.now(), self.config.keys.contexts());
        let reader = self.read(move |contents| reader.read(contents).map(|()| reader)).await?;
        for storage_key in &reader.corrupt {
            self.handle_corrupt(RecordKind::QuorumKey, storage_key);
        }
        Ok(reader.answer)
    }
}

impl RangeReader {
    fn new(request: &ReadRange, now: WallMs, contexts: Arc<ContextKeys>) -> Self {
        let prefix =
            storage_key_of(&ItemName { partition_key: &request.partition_key, sort_key: &[] }.encode());
        let storage_key = |sort_key: &[u8]| Bytes::from([&prefix, sort_key].concat());
        let rest = KeyRange {
            start: storage_key(&request.start),
            end: storage_key(request.end.as_ref().map_or(&[u8::MAX; SORT_KEY_LEN_MAX + 1], |Token(end)| end)),
            is_reverse: request.direction == Direction::Reverse,
        };
        Self {
            prefix,
            rest,
            items_max: usize::try_from(request.items_max).unwrap_or(RECORDS_MAX).clamp(1, RECORDS_MAX),
            with_values: request.with_values,
            now,
            contexts,
            answer: OwnRange::default(),
            answer_len: 0,
            shown: 0,
            corrupt: Vec::new(),
        }
    }

    fn read(&mut self, contents: &dyn Contents) -> Result<(), StoreError> {
        // One extra entry shows whether the range continues. Tombstones require further scans, each twice as long.
        let mut entries_max = self.items_max + 1;
        loop {
            let limit = ScanLimit { entries_max, bytes_max: usize::MAX };
            let page = contents.scan_range(Keyspace::Records, &self.rest, limit)?;
            let next = page.get(entries_max - 1).map(|(storage_key, _)| storage_key.clone());
            self.answer.items.reserve(page.len());
            for (storage_key, head) in page {
                if !self.add(contents, storage_key, head)? {
                    self.answer.has_more = true;
                    return Ok(());
                }
            }
            match next {
                None => return Ok(()),
                Some(last) if self.rest.is_reverse => self.rest.end = last,
                Some(last) => self.rest.start = [&last[..], &[0]].concat().into(),
            }
            entries_max = (2 * entries_max).min(RECORDS_MAX + 1 - self.answer.items.len());
        }
    }

    /// Adds a record to the answer. Returns false if the answer is full. Owners with equal records stop at the same
    /// record, whether or not they send values.
    fn add(&mut self, contents: &dyn Contents, storage_key: Bytes, head: Head) -> Result<bool, StoreError> {
        if self.shown == self.items_max || self.answer.items.len() == RECORDS_MAX {
            return Ok(false);
        }
        let sort_key_len = storage_key.len() - self.prefix.len();
        let values_len = if entry::is_deleted(&head.bytes) { 0 } else { head.len };
        self.answer_len += RECORD_LEN + sort_key_len + values_len;
        if self.answer_len > ANSWER_LEN_MAX && !self.answer.items.is_empty() {
            return Ok(false);
        }
        let copy = match self.load(contents, &storage_key, head)? {
            Some((_, entry)) if entry.is_incomplete => unreadable(),
            Some((stored, entry)) => {
                self.copy(&storage_key[PARTITION_LEN..], stored.fingerprint(), &entry.record)
            }
            None => {
                self.corrupt.push(Bytes::copy_from_slice(&storage_key));
                unreadable()
            }
        };
        let mut sort_key = storage_key;
        sort_key.advance(self.prefix.len());
        self.answer.items.push(OwnItem { sort_key, copy });
        Ok(true)
    }

    fn copy(&mut self, key: &[u8], fingerprint: EntryHash, record: &Record) -> OwnCopy {
        // A value counts even if a later deletion is its sibling.
        let has_value = record.siblings().iter().any(|sibling| sibling.is_live(self.now));
        self.shown += usize::from(has_value);
        if self.with_values && has_value {
            whole_copy(key, fingerprint, record, self.now, &self.contexts)
        } else {
            digest_copy(fingerprint, record)
        }
    }

    /// An entry, or only its *outline*, which has an empty value, if the values are not wanted. `None` if it is
    /// corrupt.
    fn load(
        &self,
        contents: &dyn Contents,
        storage_key: &[u8],
        head: Head,
    ) -> Result<Option<(Stored, Entry)>, StoreError> {
        let outline = |start: &[u8]| if self.with_values { None } else { entry::outline(start) };
        let bytes = scan::complete(contents, Keyspace::Records, storage_key, head, &outline)?;
        Ok(Stored::read_decoded(bytes).ok())
    }
}

/// A copy that makes the client read the item with a get.
fn unreadable() -> OwnCopy {
    OwnCopy { fingerprint: EntryHash::ZERO, has_dropped: false, values: Vec::new(), context: None }
}
