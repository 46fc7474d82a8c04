//! Admission control: decides whether the replica accepts another write, or applies backpressure.
//! [`free_space`](super::free_space) has the rules for a full disk.
//!
//! A write counts with its own bytes or those that it replaces, whichever are more. So a delete of a long value counts
//! as much as its put did.

use std::rc::Rc;

use bytes::Bytes;
use dkvs_net::Lease;
use dkvs_proto::message::Refusal;

use super::free_space::Need;
use super::{Replica, ReplicaError};
use crate::kind::RecordKind;

/// Clients' puts get half of `change_bytes_max`. The rest is for peers' writes, which those puts wait for. This
/// constant is the divisor.
const CLIENTS_SHARE: usize = 2;

/// Bulk work waits for a commit while replaced entries have more than `change_bytes_max` divided by this. That leaves
/// most of the clients' share to them.
const BULK_SHARE: usize = 8;

impl Replica {
    /// Loads an entry that bulk work is about to delete, once the earlier deletes are committed far enough. The caller
    /// must use it before its next await.
    pub async fn load_to_delete(self: &Rc<Self>, kind: RecordKind, key: &Bytes) -> Result<(), ReplicaError> {
        self.load_when(kind, key, || self.may_bulk_write()).await
    }

    /// Loads a key's entry once the budget allows a peer's write. If `lease` ends first, the write will be refused.
    pub async fn load_to_merge(self: &Rc<Self>, key: &Bytes, lease: &Lease) -> Result<(), ReplicaError> {
        self.load_when(RecordKind::QuorumKey, key, || self.may_merge() || !lease.holds()).await
    }

    async fn load_when(
        self: &Rc<Self>,
        kind: RecordKind,
        key: &Bytes,
        may_write: impl Fn() -> bool,
    ) -> Result<(), ReplicaError> {
        loop {
            self.await_commits(&may_write).await?;
            self.load_kind(kind, key).await?;
            if may_write() {
                return Ok(());
            }
        }
    }

    pub(super) async fn until_bulk_may_write(&self) -> Result<(), ReplicaError> {
        self.await_commits(|| self.may_bulk_write()).await
    }

    /// Waits until [`Replica::admit_client`] would succeed.
    pub async fn until_client_may_write(&self) -> Result<(), ReplicaError> {
        self.await_commits(|| self.admit_client().is_ok()).await
    }

    async fn await_commits(&self, is_enough: impl Fn() -> bool) -> Result<(), ReplicaError> {
        while !is_enough() {
            let commit = self.state.borrow().newest_commit();
            self.done(commit).await?;
        }
        Ok(())
    }

    /// Whether the budget allows a peer's write now.
    pub fn may_merge(&self) -> bool {
        self.state.borrow().held_bytes() <= self.config.change_bytes_max
    }

    pub(super) fn may_bulk_write(&self) -> bool {
        self.state.borrow().replaced_bytes() <= self.config.change_bytes_max / BULK_SHARE
    }

    /// Refuses a write if its lease has expired, a commit has failed, flushes fail, or memory or disk space is short.
    /// `need` is the kind of write, which decides how much disk space must be free.
    pub(super) fn admit(&self, valid: &Lease, need: impl Into<Need>) -> Result<(), ReplicaError> {
        // A write that is delayed beyond its lease could replace values that were written after its client gave up.
        // While the lease holds, no such value can be here.
        if !valid.holds() {
            return Err(ReplicaError::Refused(Refusal::Overloaded));
        }
        self.admit_space(&self.state.borrow(), need.into())?;
        if let Some(error) = self.stalled_by() {
            return Err(Refusal::Storage(format!("the WAL cannot be flushed: {error}")).into());
        }
        let state = self.state.borrow();
        if let Some(error) = state.commits.failure() {
            return Err(ReplicaError::Storage(error.for_later_writes()));
        }
        let changes = state.held_bytes();
        if changes > self.config.change_bytes_max {
            self.change_bytes.was_full();
            return Err(ReplicaError::Refused(Refusal::Overloaded));
        }
        self.change_bytes.set(changes);
        Ok(())
    }

    /// Like [`Replica::admit`], for background work that frees space, or is part of such work.
    pub(super) fn admit_reclaim(&self) -> Result<(), ReplicaError> {
        self.admit(&Lease::unlimited(), Need::Reclaim)
    }

    /// Refuses a client's write when the clients' share of the budget is spent.
    pub fn admit_client(&self) -> Result<(), ReplicaError> {
        let state = self.state.borrow();
        let changes = state.held_bytes();
        if changes > self.config.change_bytes_max / CLIENTS_SHARE {
            self.change_bytes.was_full();
            return Err(ReplicaError::Refused(Refusal::Overloaded));
        }
        Ok(())
    }
}
