//! Records that were found damaged here: put aside, and remembered until they are repaired.
//!
//! This server has acknowledged the damaged record, and quorums count on it. So the server must not behave as
//! if the record had never existed. An *incomplete* entry takes its place. It gathers all later writes, and
//! is not shown to readers. The damaged bytes are kept aside:
//!
//! ```text
//!   meta/"damaged/" and the place   the damaged bytes, as far as they could be read
//! ```
//! These entries are also the list of records to repair, so that a restart forgets none.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkvs_storage::{Batch, Contents, Keyspace, ScanLimit, StoreError};

use crate::disk::pages::{Damaged, or_damaged};
use crate::disk::{key_at, partition_at};

const PREFIX: &[u8] = b"damaged/";

/// Entries of the list that are looked at in one go.
const PAGE: ScanLimit = ScanLimit { entries_max: 64, bytes_max: 1 << 20 };

/// The remains of a damaged record.
#[derive(Debug)]
pub(crate) struct Remains {
    pub(crate) reason: Damaged,
    /// The damaged bytes, as far as they could be read.
    pub(crate) bytes: Bytes,
    /// Whether the record was known to hold nothing but tombstones.
    pub(crate) was_deleted: bool,
    /// Whether it is on the list: a record may be damaged again before it is repaired. `None` if the list is
    /// damaged there too.
    was_listed: Option<bool>,
}

impl Remains {
    /// Collects the other traces of a damaged record.
    ///
    /// # Errors
    /// When the list cannot be read at the moment: the number of records to repair would then be wrong.
    pub(crate) fn find(
        contents: &dyn Contents,
        place: &Bytes,
        bytes: Bytes,
        reason: Damaged,
    ) -> Result<Self, StoreError> {
        let has = |keyspace, place: &[u8]| {
            let found = or_damaged(contents.get(keyspace, place))?;
            Ok::<_, StoreError>(found.ok().map(|found| found.is_some()))
        };
        let was_deleted = has(Keyspace::Tombstones, place)? == Some(true);
        let was_listed = has(Keyspace::Meta, &list_place(place))?;
        Ok(Self { reason, bytes, was_deleted, was_listed })
    }
}

/// The damaged records of this server.
#[derive(Debug, Default)]
pub(crate) struct Damage {
    /// Records found damaged since the start.
    pub(crate) found: u64,
    /// How often since the start a record was found damaged that was not repaired yet.
    pub(crate) again: u64,
    /// Records that are not repaired yet.
    pub(crate) waiting: u64,
    /// Records found since the last commit began, and those in the commit under way. They cannot be repaired
    /// yet: the other servers' answers may be older than the write that was lost. The hash tree may not have
    /// counted them, so it reads their partitions again.
    fresh: BTreeSet<Bytes>,
    under_way: BTreeSet<Bytes>,
    /// Changes of the list for the next commit.
    staged: Batch,
}

impl Damage {
    /// Counts the records that an earlier run has left.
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

    /// Puts aside a damaged record.
    pub(crate) fn put_aside(&mut self, place: &Bytes, remains: Remains) {
        tracing::error!(
            partition = partition_at(place).number(),
            key = format_args!("{:?}", String::from_utf8_lossy(&key_at(place).unwrap_or_default())),
            reason = remains.reason.0,
            "a stored record is damaged: clients do not see it, and the other owners' copies will repair it"
        );
        self.found += 1;
        self.again += u64::from(remains.was_listed != Some(false));
        self.waiting += u64::from(remains.was_listed != Some(true));
        self.fresh.insert(place.clone());
        self.staged.put(Keyspace::Meta, list_place(place), remains.bytes);
    }

    /// A record that is damaged on the disk is written again from memory.
    pub(crate) fn written_again(&mut self, place: &Bytes) {
        self.fresh.insert(place.clone());
    }

    /// Whether a record was found damaged so lately that the other servers' answers may not have the write
    /// that was lost.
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

    /// The commit is done. Returns the records that it put aside.
    pub(crate) fn committed(&mut self) -> BTreeSet<Bytes> {
        std::mem::take(&mut self.under_way)
    }
}

/// The places of records that are not repaired yet, in order, after one of them.
pub(crate) fn page(contents: &dyn Contents, after: Option<&Bytes>) -> Result<Vec<Bytes>, StoreError> {
    let after = after.map_or(Bytes::from_static(PREFIX), list_place);
    let page = contents.scan_heads(Keyspace::Meta, Some(&after), PAGE)?;
    Ok(page.into_iter().map_while(|(place, _)| place_on_list(&place)).collect())
}

pub(crate) fn list_place(place: &Bytes) -> Bytes {
    [PREFIX, place].concat().into()
}

/// The place of the record that an entry of [`Keyspace::Meta`] is about, if it is on the list.
pub(crate) fn place_on_list(entry: &Bytes) -> Option<Bytes> {
    entry.starts_with(PREFIX).then(|| entry.slice(PREFIX.len()..))
}
