//! Dispatches from a [`RecordKind`] to its state, and to the code that changes its entries.
//!
//! Reads, scans and cleanup call these functions, and never ask which kind they have. Only opening and group commit
//! name each kind themselves.

use std::rc::Rc;

use bytes::Bytes;
use dkvs_storage::{Contents, StoreError};

use super::cache::{Cache, CacheId};
use super::corruption::CorruptRecord;
use super::kind_state::KindState;
use super::metadata::totals::Totals;
use super::registers::corruption::LostRegister;
use super::{Replica, ReplicaError, ReplicaState};
use crate::disk::scan::Corrupt;
use crate::kind::RecordKind;

/// What is known about an entry that could not be read.
pub(super) enum CorruptEntry {
    QuorumKey(CorruptRecord),
    Register(LostRegister),
}

impl CorruptEntry {
    /// Looks up what the indexes say about the entry. `len` is its length, if the store has delivered it.
    pub(super) fn find(
        kind: RecordKind,
        contents: &dyn Contents,
        storage_key: &Bytes,
        reason: Corrupt,
        len: Option<usize>,
    ) -> Result<Self, StoreError> {
        match kind {
            RecordKind::QuorumKey => {
                CorruptRecord::find(contents, storage_key, reason, len).map(Self::QuorumKey)
            }
            RecordKind::Register => LostRegister::find(contents, storage_key, reason).map(Self::Register),
        }
    }
}

impl ReplicaState {
    pub(super) fn of(&self, kind: RecordKind) -> &KindState {
        match kind {
            RecordKind::QuorumKey => &self.quorum_keys.common,
            RecordKind::Register => &self.registers.common,
        }
    }

    pub(super) fn of_mut(&mut self, kind: RecordKind) -> &mut KindState {
        match kind {
            RecordKind::QuorumKey => &mut self.quorum_keys.common,
            RecordKind::Register => &mut self.registers.common,
        }
    }

    pub(super) fn cache(&mut self, id: CacheId) -> &mut Cache {
        match id {
            CacheId::Records(kind) => &mut self.of_mut(kind).cache,
            CacheId::Hints => &mut self.hints.cache,
        }
    }
}

impl Replica {
    /// The committed key and byte counts of one kind.
    pub fn totals_of(&self, kind: RecordKind) -> Totals {
        self.state.borrow().of(kind).totals
    }

    /// Caches a placeholder for a corrupt entry, and lists the entry for repair.
    pub(super) fn list_for_repair(&self, key: &Bytes, corrupt: CorruptEntry) {
        match corrupt {
            CorruptEntry::QuorumKey(record) => self.lose_record(key, record),
            CorruptEntry::Register(register) => self.lose_register(key, register),
        }
    }

    /// Handles an entry that a scan has found corrupt. It is written again if the cache has it, and else listed for
    /// repair.
    pub(crate) fn handle_corrupt(self: &Rc<Self>, kind: RecordKind, storage_key: &Bytes) {
        match kind {
            RecordKind::QuorumKey => self.rewrite_or_list_record(storage_key),
            RecordKind::Register => self.rewrite_register(storage_key),
        }
    }

    /// Removes the cached copy of a key that this server does not own. The copy is kept if a request has asked for
    /// more than N copies, and `is_holder` says that this server is one of that many holders.
    pub(crate) fn remove_copy(
        &self,
        kind: RecordKind,
        key: &Bytes,
        is_holder: impl Fn(u16) -> bool,
    ) -> Result<(), ReplicaError> {
        match kind {
            RecordKind::QuorumKey => self.leave(key, is_holder),
            RecordKind::Register => self.erase_register(key).map(drop),
        }
    }
}
