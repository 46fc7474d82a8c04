//! Holds a commit back after an [absence](dkvs_driver::absence), until its clients are known to be still there.

use dkvs_driver::absence::{Absences, Clearance, RETRY_PAUSE};
use tokio::time::sleep;

use super::Queue;
use crate::batch::Batch;
use crate::failure::Failure;
use crate::queued::QueuedTransaction;

impl Batch {
    /// Waits until the batch may be committed. Returns `false` if one of its writes must not be.
    pub(crate) async fn await_clearance(&self, absences: &Absences) -> bool {
        loop {
            if self.members.iter().any(|member| member.has_written() && member.queued.is_withdrawn()) {
                return false;
            }
            if !absences.is_recent() {
                return true;
            }
            let any =
                |clearance| self.members.iter().any(|member| member.queued.clearance(absences) == clearance);
            if any(Clearance::Refused) {
                return false;
            } else if !any(Clearance::Wait) {
                return true;
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

impl Queue<'_> {
    /// Fails the writes that have waited through a long absence.
    pub(crate) fn fail_refused(&mut self, absences: &Absences) {
        let is_refused = |queued: &QueuedTransaction| queued.clearance(absences) == Clearance::Refused;
        self.fail_where(|queued| is_refused(queued).then_some(Failure::AFTER_ABSENCE));
    }
}
