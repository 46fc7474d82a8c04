//! Answers read barriers, with which a front end validates its cache by asking which keys have changed since its last
//! barrier. The answer comes from the replica's change log. The caller has made the same checks as for a direct read.

use std::sync::atomic::Ordering;

use dkvs_core::causal::hlc::WallMs;
use dkvs_proto::message::admin::Operation;
use dkvs_proto::message::barrier::{Barrier, ChangesSince};
use dkvs_proto::message::client::ClientAnswer;

use super::Dispatcher;
use crate::requests::client_reply::ClientReply;

impl Dispatcher {
    pub(super) fn barrier(&self, Barrier { since, stands_for, .. }: Barrier, reply: ClientReply) {
        let (cursor, changed) = match self.owners.replica.changes_since(since) {
            Ok(changes) => changes,
            Err(error) => return reply.refuse(error.into()),
        };
        self.metrics.requests.answered_at_once(Operation::Read, stands_for.reads.into());
        self.metrics.requests.answered_at_once(Operation::Check, stands_for.checks.into());
        self.metrics.read_barriers.fetch_add(1, Ordering::Relaxed);
        if since.is_some() && changed.is_none() {
            self.metrics.read_barrier_resets.fetch_add(1, Ordering::Relaxed);
        }
        let quorum_time = self.owners.clock.now();
        let register_time = self.register_time();
        reply.send(ClientAnswer::Changes(ChangesSince { cursor, changed, quorum_time, register_time }));
    }

    /// The time that a direct read of a register would use now. `None` if this server would not serve such a read.
    fn register_time(&self) -> Option<WallMs> {
        self.registers.check().ok()?;
        self.owners.replica.check_voting().ok()?;
        Some(self.registers.confirmed_time()?.now)
    }
}
