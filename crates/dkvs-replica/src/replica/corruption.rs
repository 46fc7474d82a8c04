//! Tracks corrupt records until they are repaired.
//!
//! Quorums rely on each record that this server has acknowledged, so a corrupt record must not read as missing. But the
//! fault may be transient, so reading the record must not change it on disk. Only the cache gets a *placeholder*:
//!
//! ```text
//!   whole ──a bad read──> placeholder ──a write──> incomplete ──all other owners have answered──> whole
//!     ^────a good read───────┘
//! ```
//! An *incomplete* entry holds only the writes since the loss. Readers see neither a placeholder nor an incomplete
//! entry. The *repair list* names the corrupt records, and survives a restart:
//!
//! ```text
//!   KEY                                   VALUE
//!   meta/"damaged/" and the storage key   empty while the corrupt entry is in place; not empty once it is replaced
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_net::Lease;
use dkvs_proto::message::replica::Cause;
use dkvs_storage::{Batch, Contents, Keyspace, ScanLimit, StoreError};

use super::cache::CacheKey;
use super::merkle::LeafChange;
use super::metadata::totals::Totals;
use super::quorum_keys::write::refusal;
use super::{Replica, ReplicaError, ReplicaState};
use crate::disk::entry::Stored;
use crate::disk::scan::{Corrupt, or_corrupt};
use crate::disk::{key_at, partition_at, storage_key_of};
use crate::kind::RecordKind;

const PREFIX: &[u8] = b"damaged/";

/// The value on the list once a write has replaced the corrupt entry.
const REPLACED: &[u8] = b"replaced";

/// The most corrupt entries whose length is remembered. Repairing further ones leaves the total of bytes too high.
const LENS_MAX: usize = 1 << 16;

const PAGE: ScanLimit = ScanLimit { entries_max: 64, bytes_max: 1 << 20 };

/// What is known about a corrupt record.
#[derive(Debug)]
pub(crate) struct CorruptRecord {
    reason: Corrupt,
    /// The length of the entry, if the store has delivered it.
    len: Option<usize>,
    /// Whether the record was known to hold nothing but tombstones.
    was_deleted: bool,
    listed: RepairStatus,
}

/// What the repair list says about a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RepairStatus {
    No,
    /// The same corruption was found before.
    InPlace,
    /// Writes have replaced a corrupt entry, and now they are lost too.
    Replaced,
    /// That part of the list is corrupt as well.
    Unreadable,
}

impl CorruptRecord {
    /// Looks the record up in the tombstone index and the repair list. Fails on a transient read error, because the
    /// count of pending repairs would be wrong.
    pub(crate) fn find(
        contents: &dyn Contents,
        storage_key: &Bytes,
        reason: Corrupt,
        len: Option<usize>,
    ) -> Result<Self, StoreError> {
        let was_deleted = matches!(or_corrupt(contents.get(Keyspace::Tombstones, storage_key))?, Ok(Some(_)));
        let listed = match or_corrupt(contents.get(Keyspace::Meta, &list_key(storage_key)))? {
            Ok(None) => RepairStatus::No,
            Ok(Some(value)) if value.is_empty() => RepairStatus::InPlace,
            Ok(Some(_)) => RepairStatus::Replaced,
            Err(_) => RepairStatus::Unreadable,
        };
        Ok(Self { reason, len, was_deleted, listed })
    }
}

/// The repair list and its counters.
#[derive(Debug, Default)]
pub(crate) struct RepairList {
    /// Corrupt records and registers found since startup.
    pub(crate) found: u64,
    /// How often a record was found corrupt again before its repair.
    pub(crate) again: u64,
    /// Records that are not repaired yet.
    pub(crate) waiting: u64,
    /// Registers that are not repaired yet. They are listed in their own index, and not in this list.
    pub(crate) registers_waiting: u64,
    /// The lengths of corrupt entries, which stay in the totals until the entries are replaced.
    lens: BTreeMap<Bytes, usize>,
    next: CommitFindings,
    under_way: CommitFindings,
    /// Changes of the list for the next commit.
    staged: Batch,
}

/// The corruption-related effects of one commit.
#[derive(Debug, Default)]
pub(crate) struct CommitFindings {
    /// The records that the commit lists or replaces. They cannot be repaired yet, because peers' replies may predate
    /// the lost write. Their Merkle leaves may be wrong, and are rebuilt.
    pub(crate) fresh: BTreeSet<Bytes>,
    /// Placeholders that stay cached until the commit has listed them. Otherwise the next read would count them again.
    pub(crate) held: Vec<CacheKey>,
}

impl RepairList {
    /// Counts the pending repairs that an earlier process left.
    pub(crate) fn count(contents: &dyn Contents) -> Result<u64, StoreError> {
        let mut waiting = 0;
        let mut after = None;
        loop {
            let storage_keys = page(contents, after.as_ref())?;
            let Some(last) = storage_keys.last() else { return Ok(waiting) };
            waiting += storage_keys.len() as u64;
            after = Some(last.clone());
        }
    }

    pub(crate) fn new(waiting: u64) -> Self {
        Self { waiting, ..Self::default() }
    }

    /// Counts a new finding. Its placeholder must be pinned, and is released when the next commit has ended.
    pub(crate) fn count_finding(&mut self, placeholder: CacheKey) {
        self.found += 1;
        self.next.held.push(placeholder);
    }

    /// Notes that a write replaces a corrupt entry. Returns the length of the corrupt entry, if it is known.
    pub(crate) fn note_replaced(&mut self, storage_key: &Bytes) -> Option<usize> {
        self.next.fresh.insert(storage_key.clone());
        self.staged.put(Keyspace::Meta, list_key(storage_key), REPLACED);
        self.lens.remove(storage_key)
    }

    /// Whether the corruption is so recent that peers' replies may lack the lost write.
    pub(crate) fn is_fresh(&self, storage_key: &Bytes) -> bool {
        self.next.fresh.contains(storage_key) || self.under_way.fresh.contains(storage_key)
    }

    /// Takes a repaired record off the list.
    fn note_repaired(&mut self, storage_key: &Bytes) {
        self.waiting = self.waiting.saturating_sub(1);
        self.lens.remove(storage_key);
        self.staged.delete(Keyspace::Meta, list_key(storage_key));
    }

    pub(crate) fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// Adds the changes of the list to a commit.
    pub(crate) fn stage(&mut self, batch: &mut Batch) {
        batch.append(std::mem::take(&mut self.staged));
        self.under_way = std::mem::take(&mut self.next);
    }

    /// Ends a commit.
    pub(crate) fn finish_commit(&mut self) -> CommitFindings {
        std::mem::take(&mut self.under_way)
    }
}

impl ReplicaState {
    /// Does the bookkeeping before a write to a key, if that write replaces a corrupt entry.
    pub(super) fn replace_if_corrupt(&mut self, key: &Bytes) {
        let stored = self.quorum_keys.newest(key);
        if !stored.is_placeholder() {
            return;
        }
        let storage_key = storage_key_of(key);
        if let Some(len) = self.corruption.note_replaced(&storage_key) {
            // The commit subtracts the placeholder from the totals, so first swap the corrupt entry's share for the
            // placeholder's.
            let corrupt = Totals::of_one(stored.is_live(), storage_key.len() + len);
            self.quorum_keys.common.totals.replace(corrupt, Totals::of(&storage_key, &stored));
            // Adjust the totals of the commit in flight too, because they replace the committed ones when it ends.
            self.quorum_keys.under_way.totals.replace(corrupt, Totals::of(&storage_key, &stored));
        }
    }
}

impl Replica {
    /// Caches a placeholder for a corrupt record, and lists the record for repair.
    pub(super) fn lose_record(
        &self,
        key: &Bytes,
        CorruptRecord { reason, len, was_deleted, listed }: CorruptRecord,
    ) {
        let state = &mut *self.state.borrow_mut();
        state
            .quorum_keys
            .common
            .cache
            .insert(key, Stored::placeholder(key, !was_deleted, self.salt).bytes().clone());
        state.change_log.push(RecordKind::QuorumKey, key);
        let storage_key = storage_key_of(key);
        if let Some(len) = len
            && state.corruption.lens.len() < LENS_MAX
        {
            state.corruption.lens.insert(storage_key.clone(), len);
        }
        // This corruption has been logged, counted and listed before.
        if listed == RepairStatus::InPlace {
            return;
        }
        tracing::error!(
            partition = partition_at(&storage_key).number(),
            key = format_args!("{:?}", String::from_utf8_lossy(key)),
            reason = reason.0,
            "a stored record is corrupt: clients do not see it, and the other owners' copies will repair it"
        );
        state.quorum_keys.common.cache.hold(key);
        state
            .quorum_keys
            .common
            .tree
            .committed([LeafChange { storage_key: storage_key.clone(), change: None }]);
        let list = &mut state.corruption;
        list.count_finding(CacheKey::record(RecordKind::QuorumKey, key));
        list.again += u64::from(listed != RepairStatus::No);
        // A record whose corrupt entry was replaced counts as waiting already.
        list.waiting += u64::from(listed != RepairStatus::Replaced);
        list.staged.put(Keyspace::Meta, list_key(&storage_key), Bytes::new());
        list.next.fresh.insert(storage_key);
        self.wake_commit_task();
    }

    /// Handles suspected corruption: rewrites the entry if it is cached, or else loads it, which lists it for repair.
    pub(super) fn rewrite_or_list_record(self: &Rc<Self>, storage_key: &Bytes) {
        let Some(key) = key_at(storage_key) else { return };
        if self.is_at_hand(&key) {
            return self.write_again(&key);
        }
        let replica = self.clone();
        tokio::task::spawn_local(async move {
            if let Err(error) = replica.load(&key).await {
                tracing::debug!(%error, "a record that seems corrupt cannot be read now");
            }
        });
    }

    /// Writes a cached entry to the disk once more, and has its Merkle leaf rebuilt.
    fn write_again(&self, key: &Bytes) {
        let state = &mut *self.state.borrow_mut();
        let stored = state.quorum_keys.newest(key);
        // Writing a placeholder would destroy an entry that may be readable again later.
        if !stored.is_placeholder() {
            state.corruption.next.fresh.insert(storage_key_of(key));
            self.stage(state, key, &mut stored.entry());
        }
    }

    /// Reads a record of the repair list from the disk again. Returns whether it is intact, and if so removes it from
    /// the list. The list must have been read after all earlier repairs were committed.
    pub async fn delist_if_whole(self: &Rc<Self>, key: &Bytes) -> Result<bool, ReplicaError> {
        self.reload_placeholder(RecordKind::QuorumKey, key).await?;
        if self.state.borrow_mut().quorum_keys.newest(key).is_incomplete() {
            return Ok(false);
        }
        self.admit(&Lease::unlimited(), Cause::Background)?;
        self.write_again(key);
        self.state.borrow_mut().corruption.note_repaired(&storage_key_of(key));
        Ok(true)
    }

    /// Repairs an incomplete record with the merged records of all other owners. `again` is the second counter of
    /// [`Replica::damage`] from before they were asked. If it has grown, their replies may be stale and nothing is
    /// done.
    pub fn repair(&self, key: &Bytes, theirs: &Record, again: u64) -> Result<(), ReplicaError> {
        self.admit(&Lease::unlimited(), Cause::Background)?;
        let state = &mut *self.state.borrow_mut();
        let storage_key = storage_key_of(key);
        let mut entry = state.quorum_keys.newest(key).entry();
        if state.corruption.again != again || !entry.is_incomplete || state.corruption.is_fresh(&storage_key)
        {
            return Ok(());
        }
        entry.repair(theirs).map_err(|refused| refusal(refused, key, &entry, &self.config))?;
        self.stage(state, key, &mut entry);
        state.corruption.note_repaired(&storage_key);
        Ok(())
    }
}

/// A page of the repair list, as storage keys in order.
pub(crate) fn page(contents: &dyn Contents, after: Option<&Bytes>) -> Result<Vec<Bytes>, StoreError> {
    let after = after.map_or(Bytes::from_static(PREFIX), list_key);
    let page = contents.scan_heads(Keyspace::Meta, Some(&after), PAGE)?;
    Ok(page.into_iter().map_while(|(storage_key, _)| listed_storage_key(&storage_key)).collect())
}

/// The key under which [`Keyspace::Meta`] lists a record for repair.
pub fn list_key(storage_key: &Bytes) -> Bytes {
    [PREFIX, storage_key].concat().into()
}

/// The record's storage key, if this key of [`Keyspace::Meta`] belongs to the repair list.
pub(crate) fn listed_storage_key(entry: &Bytes) -> Option<Bytes> {
    if !entry.starts_with(PREFIX) {
        return None;
    }
    Some(entry.slice(PREFIX.len()..))
}
