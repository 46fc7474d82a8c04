//! Remembers which pages a busy register has, so that its next [sweep](super::sweep) need not read them all.
//!
//! When a sweep ends, the store has only the pages that it has kept. Their ids, and those of all pages that are stored
//! afterwards, are the register's *inventory*. It may name absent pages, but it lacks no stored one: a sweep must not
//! delete the children of a page that it overlooks. Any inventory may be dropped, and then the next sweep scans.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dkvs_proto::page::{Page, PageId};
use tokio::time::Instant;

/// Most ids in the inventories that wait for their sweeps.
const IDS_MAX: usize = 1 << 19;

/// An inventory waits this long for its sweep.
const AGE_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Inventories {
    by_name: BTreeMap<Bytes, Inventory>,
    /// The ids in all of them.
    count: usize,
}

struct Inventory {
    ids: BTreeSet<PageId>,
    made: Instant,
}

impl Inventories {
    /// Begins an inventory with the pages that a sweep has kept, if they fit.
    pub(super) fn begin(&mut self, name: &Bytes, kept: impl ExactSizeIterator<Item = PageId>) {
        self.take(name);
        if self.count + kept.len() <= IDS_MAX {
            let inventory = Inventory { ids: kept.collect(), made: Instant::now() };
            self.count += inventory.ids.len();
            self.by_name.insert(name.clone(), inventory);
        }
    }

    /// Notes pages that are being stored.
    pub(super) fn add(&mut self, name: &[u8], pages: &[Page]) {
        let Some(inventory) = self.by_name.get_mut(name) else { return };
        for page in pages {
            self.count += usize::from(inventory.ids.insert(page.id()));
        }
        if self.count > IDS_MAX {
            self.take(name);
        }
    }

    pub(super) fn take(&mut self, name: &[u8]) -> Option<BTreeSet<PageId>> {
        let inventory = self.by_name.remove(name)?;
        self.count -= inventory.ids.len();
        Some(inventory.ids)
    }

    pub(super) fn drop_old(&mut self) {
        self.by_name.retain(|_, inventory| inventory.made.elapsed() < AGE_MAX);
        self.count = self.by_name.values().map(|inventory| inventory.ids.len()).sum();
    }
}
