//! The durability that a write requests, and the commit that its reply must therefore wait for.

use dkvs_proto::message::replica::Cause;
use dkvs_storage::Durability;

use super::{Replica, ReplicaError, ReplicaState};

/// The options of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteOptions {
    /// The required durability, if above the server's own level.
    pub durability: Durability,
    /// Whether this is a client's value or a background write, which may use the reserved disk space.
    pub cause: Cause,
    /// The copies that the request asks for; see [`Entry::copies`](dkvs_core::causal::entry::Entry::copies).
    pub copies: u16,
}

impl WriteOptions {
    /// The options for repairs and other background writes.
    pub const BACKGROUND: Self = Self { durability: Durability::Memory, cause: Cause::Background, copies: 0 };
}

impl Replica {
    /// Returns the commit that a reply must wait for, if its write is in commit `newest`. Asks for another commit if
    /// the write needs more than the server's own durability.
    pub(super) fn require_commit(&self, state: &mut ReplicaState, newest: u64, options: WriteOptions) -> u64 {
        let commit = state.commits.require_commit(newest, options.durability);
        if state.commits.is_asked_for() {
            self.wake_commit_task();
        }
        commit
    }

    /// Requests that the next commit be synced, whatever the configured durability, and returns that commit.
    pub(super) fn sync_next(&self, state: &mut ReplicaState) -> u64 {
        self.wake_commit_task();
        let synced = WriteOptions { durability: Durability::Fsync, ..WriteOptions::BACKGROUND };
        self.require_commit(state, state.commits.next(), synced)
    }

    /// Waits until everything so far is committed, and is synced if `is_durable`.
    pub async fn all_done(&self, is_durable: bool) -> Result<(), ReplicaError> {
        self.admit_reclaim()?;
        let commit = {
            let state = &mut *self.state.borrow_mut();
            let newest = state.newest_commit();
            let durability = if is_durable { Durability::Fsync } else { Durability::Memory };
            self.require_commit(state, newest, WriteOptions { durability, ..WriteOptions::BACKGROUND })
        };
        Ok(self.done(commit).await?)
    }
}
