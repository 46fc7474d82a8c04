//! Remembers which pages a busy register has, so that its next [sweep](super::sweep), which deletes the unused ones,
//! need not read them all.
//!
//! When a sweep ends, the store has only the pages that it has kept. Their ids, and those of all pages that are stored
//! afterwards, are the register's *inventory*. It may name absent pages, but it lacks no stored one: a sweep must not
//! delete the children of a page that it overlooks. Any inventory may be dropped, and then the next sweep scans.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dkvs_proto::page::PageId;
use tokio::time::Instant;

/// Most ids in the inventories that wait for their sweeps.
const IDS_MAX: usize = 1 << 19;

/// An inventory is dropped if no sweep has used it within this time.
const AGE_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Inventories {
    by_name: BTreeMap<Bytes, Inventory>,
    /// The total number of ids in all inventories.
    count: usize,
}

struct Inventory {
    ids: BTreeSet<PageId>,
    /// Whether its sweep has visited all pages.
    is_complete: bool,
    made: Instant,
}

impl Inventories {
    /// Begins an empty inventory for a sweep to fill. Returns the previous sweep's inventory, if that is complete.
    pub(super) fn begin(&mut self, name: &Bytes) -> Option<BTreeSet<PageId>> {
        let before = self.remove(name);
        let empty = Inventory { ids: BTreeSet::new(), is_complete: false, made: Instant::now() };
        self.by_name.insert(name.clone(), empty);
        before
    }

    /// Notes pages that are being stored, or that the sweep has kept.
    pub(super) fn add(&mut self, name: &[u8], ids: impl IntoIterator<Item = PageId>) {
        let Some(inventory) = self.by_name.get_mut(name) else { return };
        for id in ids {
            self.count += usize::from(inventory.ids.insert(id));
        }
        if self.count > IDS_MAX {
            self.remove(name);
        }
    }

    pub(super) fn complete(&mut self, name: &[u8]) {
        if let Some(inventory) = self.by_name.get_mut(name) {
            inventory.is_complete = true;
            inventory.made = Instant::now();
        }
    }

    /// Removes a register's inventory. Returns its ids, if it is complete.
    pub(super) fn remove(&mut self, name: &[u8]) -> Option<BTreeSet<PageId>> {
        let inventory = self.by_name.remove(name)?;
        self.count -= inventory.ids.len();
        inventory.is_complete.then_some(inventory.ids)
    }

    pub(super) fn drop_old(&mut self) {
        self.by_name.retain(|_, inventory| inventory.made.elapsed() < AGE_MAX);
        self.count = self.by_name.values().map(|inventory| inventory.ids.len()).sum();
    }
}
