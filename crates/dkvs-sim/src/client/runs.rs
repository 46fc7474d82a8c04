//! Writes of single keys through the runs of restores and `FLUSHDB`.
//!
//! A run tells neither a context nor a version. So the history has a write that it reports as done as one with an
//! unknown outcome, and one that it has left untouched as failed.

use bytes::Bytes;
use dkvs::Durability;
use dkvs::register::Kind;
use dkvs_core::causal::record::OpId;
use dkvs_driver::front_end::write_run::RunChange;
use dkvs_proto::message::run::RunOutcome;

use super::{Recorded, Worker, value};
use crate::history::{Action, Outcome};
use crate::names::key_of;
use crate::plan::{KeyPlan, QuorumPlan};
use crate::trace::now;

/// A run takes at most so many of its client's timeouts.
pub(crate) const RUN_TIMEOUTS: u32 = 5;

impl Recorded {
    /// Whether the write with this number is made in a run. That is only during the faults, because it may do nothing.
    pub(crate) fn wants_run(&self, write: u64) -> bool {
        let plan = &self.shared.plan;
        plan.run_len_max == 1
            && write.is_multiple_of(2)
            && plan.datacenters.is_none()
            && !self.shared.is_healed()
    }

    pub(crate) async fn write_in_run(
        &self,
        db: Option<u8>,
        key: Bytes,
        bytes: Option<Bytes>,
        name: u64,
    ) -> RunOutcome {
        let new = |bytes| dkvs_proto::message::run::NewValue {
            kind: Kind::STRING,
            bytes,
            expires: None,
            written: None,
            above: 0,
        };
        let change = RunChange { key, value: bytes.map(new), name: Some(name.into()) };
        self.client.driver().write_run(db, vec![change], Durability::default()).await[0]
    }
}

impl Worker {
    /// Makes a blind write in a run.
    pub(super) async fn write_in_run(
        &mut self,
        key: &KeyPlan,
        quorum: QuorumPlan,
        write: u64,
        len: Option<usize>,
    ) {
        let shared = self.recorded.shared.clone();
        let action = Action::Write { value: len.map(|_| write), write, context: None, ttl_ms: None };
        let id = self.call(key, quorum, quorum.w, self.recorded.client.timeout() * RUN_TIMEOUTS, action);
        // No client has the id 0.
        shared.recorder.wrote(OpId { client: 0, sequence: write }, write);
        let bytes = len.map(|len| value(write, len));
        let outcome = match self.recorded.write_in_run(None, key_of(&key.name), bytes, write).await {
            RunOutcome::Untouched => Outcome::Failed,
            RunOutcome::Written | RunOutcome::Unknown => {
                self.number = shared.recorder.new_client();
                Outcome::Unknown
            }
        };
        self.note(id, &outcome, None);
        shared.recorder.returned(id, now(), outcome);
    }
}
