//! Tracks in which partitions each database has registers, so that a listing skips all others.
//!
//! Storage keys sort by partition and then by database. So the registers of one database lie in up to 65,536 *slots*,
//! between those of the other databases. Bundles are never listed, so they share the slots of database 15.
//!
//! Invariant: a slot with a committed register counts as occupied. An empty slot may count as occupied too: after a
//! crash all slots do, and removing a register does not clear its slot. Listings and the scan of the
//! [`census`](super::census) report the empty slots that they pass, so each is read once.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::{Rc, Weak};

use dkvs_core::merkle::PartitionSet;
use dkvs_core::register::DATABASES;
use dkvs_core::ring::position::Partition;

use crate::disk::{PARTITION_LEN, partition_at};

/// A partition and a database, numbered in the order of storage keys.
pub(super) type Slot = u32;

const PER_PARTITION: Slot = DATABASES as Slot;
pub(super) const SLOTS: Slot = PER_PARTITION << u16::BITS;

/// The slot of a storage key.
pub(super) fn slot_at(storage_key: &[u8]) -> Slot {
    let db = storage_key.get(PARTITION_LEN).map_or(0, |&db| db.min(DATABASES - 1));
    Slot::from(partition_at(storage_key).number()) * PER_PARTITION + Slot::from(db)
}

/// The first slot that lies entirely after a scan position.
pub(super) fn slot_after(position: &[u8]) -> Slot {
    slot_at(position) + Slot::from(position.len() > PARTITION_LEN)
}

/// For each database, a bit for each partition. Missing words are zero.
pub(super) type Bitmaps = [Vec<u64>; DATABASES as usize];

pub(super) struct Occupancy {
    /// Indexed by database.
    partitions: Vec<PartitionSet>,
    listings: Vec<Weak<RefCell<BTreeSet<Slot>>>>,
}

/// The slots that were written since a listing began. Its snapshot may show them as empty.
#[derive(Default)]
pub(super) struct WrittenSlots(Rc<RefCell<BTreeSet<Slot>>>);

impl Occupancy {
    pub(super) fn new(has_registers: bool) -> Self {
        let mut partitions = PartitionSet::empty();
        if has_registers {
            partitions.add_range(&(0..=u16::MAX));
        }
        Self { partitions: vec![partitions; DATABASES.into()], listings: Vec::new() }
    }

    pub(super) fn from_bitmaps(bitmaps: &Bitmaps) -> Self {
        let set = |words: &Vec<u64>| {
            let has =
                |number: usize| words.get(number / 64).is_some_and(|word| word >> (number % 64) & 1 == 1);
            if words.is_empty() {
                PartitionSet::empty()
            } else {
                PartitionSet::of(|at| has(at.number().into()))
            }
        };
        Self { partitions: bitmaps.iter().map(set).collect(), listings: Vec::new() }
    }

    pub(super) fn to_bitmaps(&self) -> Bitmaps {
        let mut bitmaps = Bitmaps::default();
        for (words, set) in bitmaps.iter_mut().zip(&self.partitions).filter(|(_, set)| !set.is_empty()) {
            for number in
                (0..=u16::MAX).filter(|&number| set.contains(Partition::new(number))).map(usize::from)
            {
                words.resize(number / 64 + 1, 0);
                words[number / 64] |= 1 << (number % 64);
            }
        }
        bitmaps
    }

    /// Notes that a commit has written this storage key.
    pub(super) fn committed(&mut self, storage_key: &[u8]) {
        let slot = slot_at(storage_key);
        self.occupy(slot);
        self.listings
            .retain(|listing| listing.upgrade().map(|written| written.borrow_mut().insert(slot)).is_some());
    }

    /// Whether a register may be committed at this storage key.
    pub(super) fn may_hold(&self, storage_key: &[u8]) -> bool {
        self.partitions[(slot_at(storage_key) % PER_PARTITION) as usize].contains(partition_at(storage_key))
    }

    /// Returns the partitions that a listing has to read. Its snapshot must be taken afterwards.
    pub(super) fn begin_listing(&mut self, db: u8) -> (PartitionSet, WrittenSlots) {
        (self.partitions.get(usize::from(db)).cloned().unwrap_or_else(PartitionSet::empty), self.watch())
    }

    /// Collects the slots that are written from now on.
    pub(super) fn watch(&mut self) -> WrittenSlots {
        let written = WrittenSlots::default();
        self.listings.retain(|listing| listing.strong_count() > 0);
        self.listings.push(Rc::downgrade(&written.0));
        written
    }

    /// Clears the slots that were `empty` in a listing's snapshot, except those `written` since.
    pub(super) fn end_listing(&mut self, empty: &[Range<Slot>], written: &WrittenSlots) {
        for (db, partitions) in (0..).zip(&mut self.partitions) {
            let partition_from = |slot: Slot| slot.saturating_sub(db).div_ceil(PER_PARTITION);
            for slots in empty {
                let mut run = (partition_from(slots.start)..partition_from(slots.end)).map(number);
                if let Some(first) = run.next() {
                    partitions.remove_range(&(first..=run.next_back().unwrap_or(first)));
                }
            }
        }
        for &slot in written.0.borrow().iter() {
            self.occupy(slot);
        }
    }

    fn occupy(&mut self, slot: Slot) {
        let partition = number(slot / PER_PARTITION);
        self.partitions[(slot % PER_PARTITION) as usize].add_range(&(partition..=partition));
    }
}

fn number(partition: Slot) -> u16 {
    u16::try_from(partition).expect("a slot is in a partition")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_frees_the_slots_that_it_found_empty_unless_they_were_written_meanwhile() {
        let mut occupancy = Occupancy::new(true);
        let (_, written) = occupancy.begin_listing(0);
        occupancy.committed(&[0, 9, 3]);
        let found = [0, 7, 3, b'k'];
        occupancy.end_listing(&[slot_after(&[0, 0])..slot_at(&found), slot_after(&found)..SLOTS], &written);
        for db in 0..=DATABASES {
            let (partitions, _) = occupancy.begin_listing(db);
            let has_both = [7, 9].into_iter().all(|number| partitions.contains(Partition::new(number)));
            assert_eq!((partitions.len(), has_both), if db == 3 { (2, true) } else { (0, false) });
        }
    }
}
