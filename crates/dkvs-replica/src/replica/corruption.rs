//! Quarantines corrupt records and tracks them until they are repaired.
//!
//! Quorums count on a record that this server has acknowledged, so a corrupt one must not read as missing. An
//! *incomplete* entry replaces it. That entry accepts later writes, but readers do not see it.
//!
//! ```text
//!   meta/"damaged/" and the storage key   the corrupt bytes, as far as they could be read
//! ```
//! The quarantined bytes double as the durable repair list.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkvs_storage::{Batch, Contents, Keyspace, ScanLimit, StoreError};

use crate::disk::pages::{Corrupt, or_corrupt};
use crate::disk::{key_at, partition_at};

const PREFIX: &[u8] = b"damaged/";

const PAGE: ScanLimit = ScanLimit { entries_max: 64, bytes_max: 1 << 20 };

/// What is known about a corrupt record.
#[derive(Debug)]
pub(crate) struct Remains {
    pub(crate) reason: Corrupt,
    /// The corrupt bytes, as far as they could be read.
    pub(crate) bytes: Bytes,
    /// Whether the record was known to hold nothing but tombstones.
    pub(crate) was_deleted: bool,
    /// Whether it is already on the repair list; `None` if that part of the list is corrupt too.
    was_listed: Option<bool>,
}

impl Remains {
    /// Looks the record up in the tombstone index and the repair list. Fails on a transient read error, because the
    /// count of pending repairs would be wrong.
    pub(crate) fn find(
        contents: &dyn Contents,
        place: &Bytes,
        bytes: Bytes,
        reason: Corrupt,
    ) -> Result<Self, StoreError> {
        let has = |keyspace, place: &[u8]| {
            let found = or_corrupt(contents.get(keyspace, place))?;
            Ok::<_, StoreError>(found.ok().map(|found| found.is_some()))
        };
        let was_deleted = has(Keyspace::Tombstones, place)? == Some(true);
        let was_listed = has(Keyspace::Meta, &list_place(place))?;
        Ok(Self { reason, bytes, was_deleted, was_listed })
    }
}

/// The repair list and its counters.
#[derive(Debug, Default)]
pub(crate) struct CorruptRecords {
    /// Corrupt records found since startup.
    pub(crate) found: u64,
    /// How often a record was found corrupt again before its repair.
    pub(crate) again: u64,
    /// Records that are not repaired yet.
    pub(crate) waiting: u64,
    /// Records found since the last commit began, and those in the commit in flight. They cannot be repaired yet,
    /// because peers' replies may predate the lost write. Their Merkle leaves may be wrong, and are rebuilt.
    fresh: BTreeSet<Bytes>,
    under_way: BTreeSet<Bytes>,
    /// Changes of the list for the next commit.
    staged: Batch,
}

impl CorruptRecords {
    /// Counts the pending repairs that an earlier run left.
    pub(crate) fn count(contents: &dyn Contents) -> Result<u64, StoreError> {
        let (mut waiting, mut after) = (0, None);
        loop {
            let places = page(contents, after.as_ref())?;
            let Some(last) = places.last() else { return Ok(waiting) };
            waiting += places.len() as u64;
            after = Some(last.clone());
        }
    }

    pub(crate) fn new(waiting: u64) -> Self {
        Self { waiting, ..Self::default() }
    }

    /// Quarantines a corrupt record.
    pub(crate) fn put_aside(&mut self, place: &Bytes, remains: Remains) {
        tracing::error!(
            partition = partition_at(place).number(),
            key = format_args!("{:?}", String::from_utf8_lossy(&key_at(place).unwrap_or_default())),
            reason = remains.reason.0,
            "a stored record is corrupt: clients do not see it, and the other owners' copies will repair it"
        );
        self.found += 1;
        self.again += u64::from(remains.was_listed != Some(false));
        self.waiting += u64::from(remains.was_listed != Some(true));
        self.fresh.insert(place.clone());
        self.staged.put(Keyspace::Meta, list_place(place), remains.bytes);
    }

    /// Notes that a corrupt record is being rewritten from the cache.
    pub(crate) fn written_again(&mut self, place: &Bytes) {
        self.fresh.insert(place.clone());
    }

    /// Whether the corruption is so recent that peers' replies may lack the lost write.
    pub(crate) fn is_fresh(&self, place: &Bytes) -> bool {
        self.fresh.contains(place) || self.under_way.contains(place)
    }

    /// Takes a repaired record off the list.
    pub(crate) fn repaired(&mut self, place: &Bytes) {
        self.waiting = self.waiting.saturating_sub(1);
        self.staged.delete(Keyspace::Meta, list_place(place));
    }

    pub(crate) fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// Adds the changes of the list to a commit.
    pub(crate) fn stage(&mut self, batch: &mut Batch) {
        batch.append(std::mem::take(&mut self.staged));
        self.under_way = std::mem::take(&mut self.fresh);
    }

    /// Ends a commit. Returns the corrupt records that it replaced.
    pub(crate) fn committed(&mut self) -> BTreeSet<Bytes> {
        std::mem::take(&mut self.under_way)
    }
}

/// A page of the repair list, as storage keys in order.
pub(crate) fn page(contents: &dyn Contents, after: Option<&Bytes>) -> Result<Vec<Bytes>, StoreError> {
    let after = after.map_or(Bytes::from_static(PREFIX), list_place);
    let page = contents.scan_heads(Keyspace::Meta, Some(&after), PAGE)?;
    Ok(page.into_iter().map_while(|(place, _)| place_on_list(&place)).collect())
}

pub(crate) fn list_place(place: &Bytes) -> Bytes {
    [PREFIX, place].concat().into()
}

/// The record's storage key, if this key of [`Keyspace::Meta`] belongs to the repair list.
pub(crate) fn place_on_list(entry: &Bytes) -> Option<Bytes> {
    entry.starts_with(PREFIX).then(|| entry.slice(PREFIX.len()..))
}
