//! Quorum keys: the records whose copies merge by their version vectors.
//!
//! [`mod@write`] applies puts and expiry, [`merge`] the records of other servers, and [`edit`] the commands on CRDTs.
//! [`range`] and [`listing`] scan the store for clients. [`tombstone_gc`] removes deleted keys.

pub(crate) mod write;

pub(crate) mod merge;

pub(crate) mod edit;

mod range;

pub(super) mod listing;

mod tombstone_gc;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::position::Partition;
use dkvs_storage::{Batch, Keyspace, Start};

use super::ReplicaConfig;
use super::cache::{Cache, Change};
use super::corruption::RepairList;
use super::kind_state::KindState;
use super::merkle::saved::SavedLeaves;
use super::merkle::{LeafChange, MerkleTree};
use super::metadata::totals::Totals;
use crate::disk::entry::Stored;
use crate::disk::{StorageKeys, expiry};
use crate::kind::RecordKind;

/// The state of the quorum keys that was found on disk at startup.
pub(super) struct SavedQuorumKeys {
    pub(super) totals: Totals,
    pub(super) leaves: Option<SavedLeaves>,
    pub(super) has_records: bool,
}

pub(super) struct QuorumKeys {
    pub(super) common: KindState,
    /// Records removed since startup, by tombstone GC or cleanup.
    pub(super) reaped: u64,
    pub(super) under_way: WriteEffects,
}

/// Changes that take effect when the commit in flight is done.
#[derive(Default)]
pub(super) struct WriteEffects {
    pub(super) totals: Totals,
    leaves: Vec<LeafChange>,
    expiries: Vec<WallMs>,
    reaped: u64,
}

impl QuorumKeys {
    /// Restores the state at startup. Adds to `batch` what must be on disk before the server runs.
    pub(super) fn open(
        saved: SavedQuorumKeys,
        start: Start,
        config: &ReplicaConfig,
        salt: EntryHash,
        batch: &mut Batch,
    ) -> Self {
        let cache = Cache::new(config.table_bytes_max, !saved.has_records, Partition::of_key);
        let tree =
            MerkleTree::open(RecordKind::QuorumKey, saved.leaves, start, config.is_original, salt, batch);
        Self {
            common: KindState::new(cache, tree, saved.totals),
            reaped: 0,
            under_way: WriteEffects::default(),
        }
    }

    /// The entry of a cached key that the next write builds on. It may not be committed yet.
    #[inline]
    pub(super) fn newest(&mut self, key: &[u8]) -> Stored {
        Stored::trusted(self.common.cache.newest(key))
    }

    /// The commit that has a key's [newest](Self::newest) entry.
    #[inline]
    fn commit_of(&self, key: &[u8]) -> u64 {
        self.common.cache.commit_of(key)
    }

    pub(super) fn has_staged(&self) -> bool {
        self.common.cache.has_staged()
    }

    /// Adds the staged entries and the changes of their indexes to a commit.
    pub(super) fn stage(&mut self, repair_list: &RepairList, has_space: bool, batch: &mut Batch) {
        let changes = self.common.cache.take_staged();
        let leaves = Vec::with_capacity(changes.len());
        let mut under_way = WriteEffects { totals: self.common.totals, leaves, ..WriteEffects::default() };
        let mut storage_keys = StorageKeys::with_capacity(changes.iter().map(|change| change.key.len()));
        for Change { key, partition, before, after } in changes {
            let storage_key = storage_keys.make(partition, &key);
            if let Some(live_bytes) = &mut self.common.live_bytes {
                live_bytes.replace(&storage_key, &before, &after);
            }
            let before = Stored::trusted(before);
            let after = Stored::trusted(after);
            under_way.totals.replace(Totals::of(&storage_key, &before), Totals::of(&storage_key, &after));
            // After corruption, `before` need not be what the Merkle leaf and the tombstone index have counted.
            let was_corrupt = repair_list.is_fresh(&storage_key);
            let change = if was_corrupt { None } else { Some(before.fingerprint() ^ after.fingerprint()) };
            under_way.leaves.push(LeafChange { storage_key: storage_key.clone(), change });
            under_way.expiries.extend(expiry::stage(batch, &storage_key, &before, &after));
            if after.is_deleted() {
                batch.put(Keyspace::Tombstones, storage_key.clone(), Bytes::new());
            } else if before.is_deleted() || was_corrupt {
                batch.delete(Keyspace::Tombstones, storage_key.clone());
            }
            if after.is_nothing() {
                under_way.reaped += u64::from(!before.is_nothing());
                batch.delete(Keyspace::Records, storage_key);
            } else {
                batch.put(Keyspace::Records, storage_key, after.bytes().clone());
            }
        }
        self.common.tree.stage(&under_way.leaves, has_space, batch);
        self.under_way = under_way;
    }

    pub(super) fn changes_under_way(&self) -> &[LeafChange] {
        &self.under_way.leaves
    }

    /// Makes the commit visible. Returns the times that it has added to the expiry index.
    pub(super) fn finish_commit(&mut self) -> Vec<WallMs> {
        let WriteEffects { totals, leaves, expiries, reaped } = std::mem::take(&mut self.under_way);
        self.common.finish_commit(totals, leaves);
        self.reaped += reaped;
        expiries
    }

    pub(super) fn abandon_commit(&mut self) {
        self.common.abandon_commit(std::mem::take(&mut self.under_way).leaves);
    }

    /// Adds what a clean stop saves.
    pub(super) fn close(&self, batch: &mut Batch) {
        self.common.tree.close(batch);
    }
}
