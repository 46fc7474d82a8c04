//! The state that every kind of record has, and how commits change it.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::cache::Cache;
use super::eviction::size::LiveBytes;
use super::merkle::{LeafChange, MerkleTree};
use super::metadata::totals::Totals;

/// What quorum keys and registers each have one of. Code that serves both kinds works on this.
pub(super) struct KindState {
    pub(super) cache: Cache,
    pub(super) tree: MerkleTree,
    /// Of the committed entries.
    pub(super) totals: Totals,
    /// Set once eviction has asked.
    pub(super) live_bytes: Option<LiveBytes>,
    /// Set while the range of a run is scanned.
    pub(super) scanned: Option<ScannedRange>,
}

/// A range of storage keys that is being scanned, so that a [run](super::runs) can be stored there.
pub(super) struct ScannedRange {
    pub(super) range: RangeInclusive<Bytes>,
    /// Whether a commit has changed one of its keys since the scan began.
    pub(super) is_changed: bool,
}

impl KindState {
    pub(super) fn new(cache: Cache, tree: MerkleTree, totals: Totals) -> Self {
        Self { cache, tree, totals, live_bytes: None, scanned: None }
    }

    /// Shows the entries of the commit in flight to readers and to anti-entropy.
    pub(super) fn finish_commit(&mut self, totals: Totals, leaves: Vec<LeafChange>) {
        self.cache.finish_commit();
        if let Some(scanned) = &mut self.scanned {
            scanned.is_changed |= leaves.iter().any(|leaf| scanned.range.contains(&leaf.storage_key));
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
