//! Key listing for clients.
//!
//! A client asks R owners for the keys of the same partitions, and reads only the keys whose digests disagree. So a
//! listing has digests and no values.

use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::record::{Body, Record, Sibling};
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::position::Partition;
use dkvs_proto::message::admin::{ScanEntry, ScanPage};
use dkvs_proto::message::client::{List, Listed, ListedKey, Token};
use dkvs_storage::{Contents, Keyspace, ScanLimit, Store, StoreError};

use super::{Replica, ReplicaError};
use crate::disk::entry::Stored;
use crate::disk::{key_at, pages, partition_at, place_of, start_of};

/// Limits per request: records scanned, and bytes of keys returned.
pub(super) const RECORDS_MAX: usize = 4_096;
pub(super) const KEYS_LEN_MAX: usize = 256 * 1024;

/// Bytes after which a request reads no more. Long values count only if their key has siblings.
const READ_LEN_MAX: usize = 8 << 20;

/// Limits per scan of the store.
pub(super) const AT_ONCE_MAX: usize = 256;
pub(super) const AT_ONCE_LEN_MAX: usize = 1 << 20;

/// Hard limits for a page of values.
const PAGE_ENTRIES_MAX: usize = 4_096;
const PAGE_LEN_MAX: usize = 1 << 20;

#[derive(Default)]
struct Found {
    keys: Vec<ListedKey>,
    keys_len: usize,
    looked_at: usize,
    corrupt: Vec<Bytes>,
}

impl<T: Store> Replica<T> {
    /// Lists one page of the keys in a range of partitions. With `db`, it lists the registers of that database.
    ///
    /// # Errors
    /// When the next records cannot be read: another owner has to be asked.
    pub async fn list(self: &Rc<Self>, request: List, db: Option<u8>) -> Result<Listed, ReplicaError> {
        if let Some(db) = db {
            return self.list_registers(request, db, 0).await;
        }
        let now = self.clock.now();
        let List { from, after, last, records_max, .. } = request;
        let after = if after.is_empty() { start_of(from) } else { place_of(&after) };
        let records_max = usize::try_from(records_max).unwrap_or(RECORDS_MAX).clamp(1, RECORDS_MAX);
        let read = self.read(move |contents| Found::read(contents, after, last, records_max, now));
        let (found, reached) = read.await?;
        for place in &found.corrupt {
            self.check_for_corruption(place);
        }
        if found.looked_at == 0 && reached.is_some() {
            return Err(ReplicaError::Damaged);
        }
        Ok(Listed { keys: found.keys, reached: reached.map(Token) })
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
        if let (Some(corruption), true) = (&page.corruption, page.entries.is_empty()) {
            return Err(StoreError::Corrupt {
                what: "reading",
                path: self.config.data_dir.clone().into(),
                detail: corruption.0.clone().into(),
            });
        }
        let now = self.clock.now();
        let entry = |(place, bytes): (Bytes, Bytes)| match Stored::read(bytes) {
            Ok(stored) if stored.is_incomplete() => None,
            Ok(stored) => scan_entry(key_at(&place)?, &stored.entry().record, now),
            Err(_) => {
                self.check_for_corruption(&place);
                None
            }
        };
        Ok(ScanPage { entries: page.entries.into_iter().filter_map(entry).collect(), next })
    }
}

/// The entry that a get would show at this time; `None` when the key is deleted or has expired.
fn scan_entry(key: Bytes, record: &Record, now: WallMs) -> Option<ScanEntry> {
    let Body::Value(value) = record.winner(now)?.write.body.clone() else { return None };
    let siblings = u32::try_from(record.values(now).len()).unwrap_or(u32::MAX);
    Some(ScanEntry { key, value, siblings })
}

impl Found {
    /// Reads records after the storage key `after`. Also returns the last key, unless the range is done.
    fn read(
        contents: &dyn Contents,
        mut after: Bytes,
        last: Partition,
        records_max: usize,
        now: WallMs,
    ) -> Result<(Self, Option<Bytes>), StoreError> {
        let mut found = Self::default();
        let mut read_len = 0;
        while found.looked_at < records_max && found.keys_len < KEYS_LEN_MAX && read_len < READ_LEN_MAX {
            let entries_max = AT_ONCE_MAX.min(records_max - found.looked_at);
            let limit = ScanLimit { entries_max, bytes_max: AT_ONCE_LEN_MAX };
            let page = pages::outlines(contents, Keyspace::Records, &after, limit)?;
            read_len += page.byte_len();
            if page.entries.is_empty() && page.corruption.is_none() {
                return Ok((found, None));
            }
            for (place, bytes) in page.entries {
                if partition_at(&place) > last {
                    return Ok((found, None));
                }
                found.add(&place, bytes, now);
                after = place;
            }
            if page.corruption.is_some() {
                break;
            }
        }
        Ok((found, Some(key_at(&after).unwrap_or_default())))
    }

    fn add(&mut self, place: &Bytes, bytes: Bytes, now: WallMs) {
        let Some(key) = key_at(place) else { return };
        self.looked_at += 1;
        let fingerprint = match Stored::read(bytes) {
            Ok(stored) if stored.is_incomplete() => stored.fingerprint(),
            Ok(stored) => match shown(&stored, now) {
                Shown::Nothing => return,
                // Only some clients see this key, so force a read.
                Shown::OlderValue => EntryHash::ZERO,
                Shown::Value => stored.fingerprint(),
            },
            Err(_) => {
                self.corrupt.push(place.clone());
                EntryHash::ZERO
            }
        };
        self.keys_len += key.len();
        self.keys.push(ListedKey { key, fingerprint });
    }
}

/// The values of a key that readers see.
enum Shown {
    /// The last write is a value.
    Value,
    /// The last write is a deletion or has expired, and beside it there is an older value.
    OlderValue,
    Nothing,
}

fn shown(stored: &Stored, now: WallMs) -> Shown {
    let record = stored.entry().record;
    let mut latest_first = record.latest_first(now).into_iter();
    let is_value = |sibling: &Sibling| !sibling.is_expired(now) && sibling.write.body.value().is_some();
    match latest_first.next() {
        Some(last) if is_value(last) => Shown::Value,
        _ if latest_first.any(is_value) => Shown::OlderValue,
        _ => Shown::Nothing,
    }
}
