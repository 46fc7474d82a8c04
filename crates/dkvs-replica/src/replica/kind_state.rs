//! The state that every kind of record has, and how commits change it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::rc::{Rc, Weak};

use bytes::Bytes;

use super::cache::Cache;
use super::eviction::size::LiveBytes;
use super::merkle::{LeafChange, MerkleTree};
use super::metadata::totals::Totals;

/// The state that quorum keys and registers each have their own instance of. Code that serves both kinds works on this.
pub(super) struct KindState {
    pub(super) cache: Cache,
    pub(super) tree: MerkleTree,
    /// The totals of the committed entries.
    pub(super) totals: Totals,
    /// The bytes per database, without tombstones. `None` until eviction first requests them.
    pub(super) live_bytes: Option<LiveBytes>,
    /// The scans that are under way for runs.
    scans: Vec<Weak<ScannedRange>>,
}

/// A range of storage keys that is being scanned for a [run](super::runs).
pub(super) struct ScannedRange {
    range: RangeInclusive<Bytes>,
    /// The storage keys in the range that commits have changed since the scan began.
    pub(super) changed: RefCell<BTreeSet<Bytes>>,
}

impl KindState {
    pub(super) fn new(cache: Cache, tree: MerkleTree, totals: Totals) -> Self {
        Self { cache, tree, totals, live_bytes: None, scans: Vec::new() }
    }

    /// Starts recording the changes in a range, until the result is dropped.
    pub(super) fn begin_scan(&mut self, range: RangeInclusive<Bytes>) -> Rc<ScannedRange> {
        let scanned = Rc::new(ScannedRange { range, changed: RefCell::default() });
        self.scans.retain(|scan| scan.strong_count() > 0);
        self.scans.push(Rc::downgrade(&scanned));
        scanned
    }

    /// Makes the entries of the commit in flight visible to readers and to anti-entropy.
    pub(super) fn finish_commit(&mut self, totals: Totals, leaves: Vec<LeafChange>) {
        self.cache.finish_commit();
        for scanned in self.scans.iter().filter_map(Weak::upgrade) {
            let storage_keys = leaves.iter().map(|leaf| &leaf.storage_key);
            scanned
                .changed
                .borrow_mut()
                .extend(storage_keys.filter(|key| scanned.range.contains(*key)).cloned());
        }
        self.tree.committed(leaves);
        self.totals = totals;
    }

    /// Drops all uncommitted entries, after the commit in flight has failed.
    pub(super) fn abandon_commit(&mut self, leaves: Vec<LeafChange>) {
        self.cache.abandon_commit();
        // The failed commit may be in the store or not, so its leaves have to be rebuilt.
        self.tree.committed(leaves.into_iter().map(|leaf| LeafChange { change: None, ..leaf }));
    }
}
