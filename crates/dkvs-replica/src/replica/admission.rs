//! Admission control: decides whether the replica accepts another write, or applies backpressure.
//! [`free_space`](super::free_space) has the rules for a full disk.

use dkvs_net::Lease;
use dkvs_proto::message::Refusal;
use dkvs_storage::Store;

use super::free_space::Need;
use super::{Replica, ReplicaError};

/// Clients' puts get half of `change_bytes_max`. The rest is for peers' writes, which those puts wait for. This
/// constant is the divisor.
const CLIENTS_SHARE: usize = 2;

impl<T: Store> Replica<T> {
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
            return Err(ReplicaError::Refused(Refusal::Storage(format!(
                "the WAL cannot be flushed: {error}"
            ))));
        }
        let state = self.state.borrow();
        if let Some(error) = state.commits.failure() {
            return Err(ReplicaError::Storage(error.for_later_writes()));
        }
        let changes = state.uncommitted_bytes();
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
        let changes = state.uncommitted_bytes();
        if changes > self.config.change_bytes_max / CLIENTS_SHARE {
            self.change_bytes.was_full();
            return Err(ReplicaError::Refused(Refusal::Overloaded));
        }
        Ok(())
    }
}
