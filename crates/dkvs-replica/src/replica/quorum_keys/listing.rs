//! Key listing for clients.
//!
//! A client asks R owners for the keys of the same partitions, and reads only the keys whose digests disagree. So a
//! listing has digests and no values.

use std::rc::Rc;

use bytes::Bytes;
use dkvs_commands::merged_value;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::causal::record::{Body, Record};
use dkvs_core::merging::MergedValue;
use dkvs_core::register::{self, Value};
use dkvs_proto::message::admin::{ScanEntry, ScanPage};
use dkvs_proto::message::client::{List, Token};
use dkvs_proto::message::run::OwnRun;
use dkvs_storage::{Keyspace, ScanLimit, StoreError};

use crate::disk::entry::Stored;
use crate::disk::scan;
use crate::disk::{key_at, start_of, storage_key_of};
use crate::kind::{ListingTimes, RecordKind};
use crate::replica::listed_names::{Names, Reached};
use crate::replica::listing_page::{Detail, Listing};
use crate::replica::{Replica, ReplicaError};

/// Hard limits for a page of values.
const PAGE_ENTRIES_MAX: usize = 4_096;
const PAGE_LEN_MAX: usize = 1 << 20;

impl Replica {
    pub(in crate::replica) async fn list_names(
        self: &Rc<Self>,
        request: List,
        names: Names,
        detail: Detail,
    ) -> Result<OwnRun, ReplicaError> {
        let List { from, after, last, records_max, .. } = request;
        let after = if after.is_empty() { start_of(from) } else { storage_key_of(&after) };
        let times = ListingTimes { now: self.clock.now(), expired_before: 0 };
        let mut listing = Listing::new(RecordKind::QuorumKey, detail, records_max, times);
        let read = self.read(move |contents| {
            let reached = names.fill(&mut listing, contents, &after, last)?;
            Ok((listing, reached))
        });
        let (listing, reached) = read.await?;
        match reached {
            Reached::Key(key) => Ok(listing.finish(self, Some(Token(key)))),
            Reached::End => Ok(listing.finish(self, None)),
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
            scan::page(contents, Keyspace::Records, after.as_ref().map(|token| &*token.0), limit)
        });
        let page = page.await?;
        let next = page.last().cloned().map(Token);
        if let Some(corruption) = &page.corruption
            && page.entries.is_empty()
        {
            return Err(StoreError::corrupt("reading", &self.config.data_dir, &corruption.0));
        }
        let now = self.clock.now();
        let entry = |(storage_key, bytes): (Bytes, Bytes)| match Stored::read(bytes) {
            Ok(stored) if stored.is_incomplete() => None,
            Ok(stored) => scan_entry(key_at(&storage_key)?, &stored.entry().record, now),
            Err(_) => {
                self.handle_corrupt(RecordKind::QuorumKey, &storage_key);
                None
            }
        };
        Ok(ScanPage { entries: page.entries.into_iter().filter_map(entry).collect(), next })
    }
}

/// The entry that a get would show at this time; `None` when the key is deleted or has expired. A collection has no
/// plain value, so it is only described, and counts no siblings.
fn scan_entry(key: Bytes, record: &Record, now: WallMs) -> Option<ScanEntry> {
    if let Some(reading) = MergedValue::of(record, now) {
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
