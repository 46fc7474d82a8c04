//! A bundle whose owners are unreachable behaves like a Redis that is down: it closes the connection.
//!
//! Job queues survive a closed connection, and reconnect. But some exit at a `CLUSTERDOWN`, `TRYAGAIN` or `UNKNOWN`
//! error, which a single Redis never sends. In the other databases an outage hits only some keys, so a connection stays
//! useful, and gets the error.

use dkvs_core::keyspace::{Keyspace, Outage};
use dkvs_transaction::failure::FailureKind;

use super::under_way::{Stage, UnderWay};
use super::{Connection, End};
use crate::commands::spec::Answer;

impl Connection {
    /// Closes the connection if that should replace the error reply of an outage.
    pub(super) async fn end_if_down(&mut self, answer: &Answer) -> Result<(), End> {
        let Err(failure) = answer else { return Ok(()) };
        let is_outage = matches!(failure.kind(), FailureKind::Unavailable | FailureKind::Unknown);
        // Libraries resend the whole pipeline after a closed connection, so closing is safe only if none of its writes
        // has succeeded.
        if is_outage
            && !self.has_written
            && self.outage() == Outage::ClosesConnection
            && !Box::pin(self.has_later_write()).await
        {
            return Err(End::Outage);
        }
        Ok(())
    }

    /// What an outage does in the selected database.
    fn outage(&self) -> Outage {
        let front_end = self.session.front_end();
        // A cluster whose servers have not met has no bundles, and the client needs the error that says so.
        if !front_end.cluster.ring().features().has_met() {
            return Outage::FailsCommand;
        }
        front_end.databases.keyspace(self.session.caller.db).map_or(Outage::FailsCommand, Keyspace::outage)
    }

    /// Waits for the later writes of the pipeline. Returns whether one has succeeded.
    async fn has_later_write(&mut self) -> bool {
        for index in 0..self.under_way.len() {
            let UnderWay { spec, trace, .. } = &self.under_way[index];
            if !spec.may_write(&trace.arguments) {
                continue;
            }
            self.end_early(index).await;
            if matches!(&self.under_way[index].stage, Stage::Done(done) if done.0.is_ok()) {
                return true;
            }
        }
        false
    }
}
