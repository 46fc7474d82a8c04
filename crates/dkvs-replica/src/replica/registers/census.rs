//! The census: how many registers each database has on this server, and in which partitions.
//!
//! The census lives in memory, and each commit updates it. A clean stop saves it in a *note*, the metadata entry
//! `meta/"register-census"`. A start without that note scans the registers once, in batches called *pages*. It shares
//! them with the Merkle rebuild if that runs too.
//!
//! Invariant: the counts cover the committed registers up to the scan's position. Corruption can skew them by the
//! number of registers that it affects, until the next scan. So they serve only for estimates.
//!
//! Bundles are left out, since each counts its own keys.

use std::ops::RangeInclusive;
use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::register::DATABASES;
use dkvs_core::ring::position::Partition;
use dkvs_proto::message::register::RegisterCounts;
use dkvs_proto::page::Descriptor;
use dkvs_proto::register::{Accepted, Head};
use dkvs_storage::{Batch, Contents, Keyspace, StoreError};
use serde::{Deserialize, Serialize};

use super::occupancy::{Bitmaps, Occupancy, SLOTS, WrittenSlots, slot_after, slot_at};
use crate::disk::note::{self, read_note};
use crate::disk::register::storage_key_of;
use crate::disk::scan::{EntryPage, beyond, or_corrupt};
use crate::disk::{PARTITION_LEN, partition_at, start_of};
use crate::kind::RecordKind;
use crate::replica::Replica;

const NOTE: &[u8] = b"register-census";

pub(in crate::replica) struct Census {
    counts: [u64; DATABASES as usize],
    pub(super) occupancy: Occupancy,
    /// The scan position; `None` once all registers are counted.
    position: Option<Bytes>,
    in_flight: Option<PageInFlight>,
    /// Whether the scan has skipped unreadable registers.
    has_gap: bool,
}

/// What was committed since the snapshot of a page was taken.
struct PageInFlight {
    /// The changes to counts at storage keys beyond the scan position.
    changes: Vec<(Bytes, i64)>,
    written: WrittenSlots,
}

/// What a clean stop saves.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedCensus {
    /// The vote counter, which rises with each commit of votes, at that stop. If the disk has a different counter, the
    /// note is stale.
    pub(super) counter: u64,
    counts: [u64; DATABASES as usize],
    occupancy: Bitmaps,
}

impl Replica {
    /// The number of committed registers in each database. Does not read the store.
    pub fn register_counts(&self) -> RegisterCounts {
        let Census { counts, position, .. } = &self.state.borrow().registers.census;
        let partitions =
            position.as_ref().map_or(1 << u16::BITS, |storage_key| partition_at(storage_key).number().into());
        RegisterCounts { partitions, databases: counts.to_vec() }
    }

    /// The descriptor of a bundle, which has its size. `None` if it is absent or unreadable. On a server without
    /// bundles, this seldom reads the store.
    pub async fn bundle_descriptor(self: &Rc<Self>, name: &Bytes) -> Option<Descriptor> {
        if !self.state.borrow().registers.census.occupancy.may_hold(&storage_key_of(name)) {
            return None;
        }
        self.load_register(name).await.ok()?;
        Accepted::trusted(self.state.borrow_mut().registers.common.cache.newest(name))?.descriptor()
    }
}

/// Whether a state counts as a register. The placeholder of a corrupt state does, because most states have a value.
pub(super) fn is_counted(head: Head) -> bool {
    head.kind.is_some() || head.is_damaged
}

impl SavedCensus {
    /// Reads the saved census; `None` if it is missing or corrupt.
    pub(super) fn read(contents: &dyn Contents) -> Result<Option<Self>, StoreError> {
        Ok(or_corrupt(read_note(contents, NOTE, Some))?.ok().flatten())
    }
}

impl Census {
    /// Restores the census, or starts a scan. Adds the deletion of the note to `batch`, because the first write makes
    /// it stale.
    pub(super) fn open(saved: Option<SavedCensus>, has_registers: bool, batch: &mut Batch) -> Self {
        batch.delete(Keyspace::Meta, Bytes::from_static(NOTE));
        let needs_scan = has_registers && saved.is_none();
        let position = if needs_scan { Some(start_of(Partition::new(0))) } else { None };
        let (counts, occupancy) = match saved {
            Some(saved) => (saved.counts, Occupancy::from_bitmaps(&saved.occupancy)),
            None => (Default::default(), Occupancy::new(has_registers)),
        };
        Self { counts, occupancy, position, in_flight: None, has_gap: false }
    }

    /// Saves the census, if it is complete.
    pub(super) fn stage(&self, counter: u64, batch: &mut Batch) {
        if self.position.is_none() && !self.has_gap {
            let saved = SavedCensus { counter, counts: self.counts, occupancy: self.occupancy.to_bitmaps() };
            batch.put(Keyspace::Meta, Bytes::from_static(NOTE), note::encode(&saved));
        }
    }

    /// Notes that a commit has added (1) or removed (-1) the value at a storage key.
    pub(super) fn count(&mut self, storage_key: &Bytes, change: i64) {
        if self.position.as_ref().is_none_or(|position| storage_key <= position) {
            if let Some(count) =
                storage_key.get(PARTITION_LEN).and_then(|&db| self.counts.get_mut(usize::from(db)))
            {
                *count = count.saturating_add_signed(change);
            }
        } else if let Some(in_flight) = &mut self.in_flight {
            in_flight.changes.push((storage_key.clone(), change));
        }
    }

    pub(in crate::replica) fn position(&self) -> Option<Bytes> {
        self.position.clone()
    }

    /// Notes that a page is being read. Its snapshot must be taken before the next commit ends.
    pub(in crate::replica) fn begin_page(&mut self, kind: RecordKind, after: &Bytes) {
        let is_next = kind == RecordKind::Register && self.position.as_ref() == Some(after);
        self.in_flight = if is_next {
            Some(PageInFlight { changes: Vec::new(), written: self.occupancy.watch() })
        } else {
            // This page is read only for the Merkle rebuild.
            None
        };
    }

    /// Moves the scan beyond these unreadable partitions, if it has run into them.
    pub(in crate::replica) fn skip(&mut self, kind: RecordKind, gap: &RangeInclusive<u16>) {
        if kind == RecordKind::Register
            && self.has_gap
            && self
                .position
                .as_ref()
                .is_some_and(|storage_key| gap.contains(&partition_at(storage_key).number()))
        {
            self.position = beyond(Some(&start_of(Partition::new(*gap.end()))));
        }
    }

    /// Counts a page, if it began at the scan position. `None` if the read failed.
    pub(in crate::replica) fn end_page(&mut self, page: Option<&EntryPage>) {
        let Some(in_flight) = self.in_flight.take() else { return };
        let Some(page) = page else { return };
        let Some(start) = self.position.clone() else { return };
        self.has_gap |= page.corruption.is_some();
        self.position = page.next_position(&start);
        // A *slot* is one database's part of a partition. The slots between two consecutive entries are empty.
        let mut empty = Vec::new();
        let mut next_slot = slot_after(&start);
        for (storage_key, bytes) in &page.entries {
            self.count(storage_key, Head::read(bytes).ok().is_none_or(is_counted).into());
            empty.push(next_slot..slot_at(storage_key));
            next_slot = slot_after(storage_key);
        }
        if page.entries.is_empty() && page.corruption.is_none() {
            empty.push(next_slot..SLOTS);
        }
        empty.retain(|slots| !slots.is_empty());
        self.occupancy.end_listing(&empty, &in_flight.written);
        // Count the changes that the page's snapshot has missed, as far as the position has now passed them.
        for (storage_key, change) in &in_flight.changes {
            self.count(storage_key, *change);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dkvs_core::register::name_of;

    use super::*;
    use crate::disk::scan::Corrupt;

    fn storage_key(number: u8) -> Bytes {
        storage_key_of(&name_of(number % 3, &[number]))
    }

    fn page(store: &BTreeSet<Bytes>, after: &Bytes) -> EntryPage {
        let storage_keys = store.iter().filter(|storage_key| *storage_key > after).take(20);
        EntryPage {
            entries: storage_keys.map(|storage_key| (storage_key.clone(), Bytes::new())).collect(),
            corruption: None,
        }
    }

    fn has_slot(census: &mut Census, storage_key: &Bytes) -> bool {
        census.occupancy.begin_listing(storage_key[PARTITION_LEN]).0.contains(partition_at(storage_key))
    }

    #[test]
    fn a_scan_adds_up_whatever_is_committed_between_and_during_its_pages() {
        let mut store: BTreeSet<_> = (0..=u8::MAX).step_by(2).map(storage_key).collect();
        let mut census = Census::open(None, true, &mut Batch::new());
        let mut changing = (0..=u8::MAX).cycle().map(storage_key);
        let mut commit = |store: &mut BTreeSet<Bytes>, census: &mut Census| {
            for storage_key in changing.by_ref().take(25) {
                let is_added = !store.remove(&storage_key) && store.insert(storage_key.clone());
                census.occupancy.committed(&storage_key);
                census.count(&storage_key, if is_added { 1 } else { -1 });
            }
        };
        for page_number in 0.. {
            let elsewhere = (page_number == 4).then(|| start_of(Partition::new(1)));
            let Some(after) = elsewhere.or(census.position()) else { break };
            census.begin_page(RecordKind::Register, &after);
            let read = (page_number != 2).then(|| page(&store, &after));
            commit(&mut store, &mut census);
            census.end_page(read.as_ref());
            assert!(store.iter().all(|storage_key| has_slot(&mut census, storage_key)));
            commit(&mut store, &mut census);
        }
        for (db, count) in (0..).zip(census.counts) {
            assert_eq!(
                count,
                store.iter().filter(|storage_key| storage_key[PARTITION_LEN] == db).count() as u64
            );
        }
    }

    #[test]
    fn an_unreadable_partition_stays_occupied_and_is_counted_at_the_next_start() {
        let mut census = Census::open(None, true, &mut Batch::new());
        for corruption in [Some(Corrupt("a wrong checksum".into())), None] {
            census.begin_page(RecordKind::Register, &census.position().unwrap());
            census.end_page(Some(&EntryPage { entries: Vec::new(), corruption }));
        }
        let mut batch = Batch::new();
        census.stage(0, &mut batch);
        assert!(census.position().is_none() && batch.is_empty());
        assert_eq!(
            [0, 1].map(|partition| has_slot(&mut census, &vec![0, partition, 5].into())),
            [true, false]
        );
    }
}
