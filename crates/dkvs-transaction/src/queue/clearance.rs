//! Holds a commit back after an [absence](dkvs_driver::absence), until its clients are known to be still there.

use dkvs_driver::absence::{Absences, Clearance, RETRY_PAUSE};
use tokio::time::sleep;

use super::Queue;
use crate::failure::Failure;
use crate::jobs::QueuedTransaction;

impl Queue<'_> {
    /// Waits until the first `count` transactions may be committed or forwarded. Returns `false` if one of them must
    /// not. That one is withdrawn, or has got its error and left the queue.
    pub(crate) async fn await_clearance(&mut self, count: usize, absences: &Absences) -> bool {
        let clearance = |queued: &QueuedTransaction| match queued.arrived {
            Some(arrived) if queued.transaction.may_write() => absences.clearance(arrived),
            Some(_) | None => Clearance::Granted,
        };
        while absences.is_recent() {
            let first = || self.waiting.iter().take(count);
            if first().any(QueuedTransaction::is_withdrawn) {
                return false;
            }
            if first().any(|queued| clearance(queued) == Clearance::Refused) {
                self.fail_where(|queued| clearance(queued) == Clearance::Refused);
                return false;
            }
            if first().all(|queued| clearance(queued) == Clearance::Granted) {
                break;
            }
            sleep(RETRY_PAUSE).await;
        }
        true
    }

    fn fail_where(&mut self, is_refused: impl Fn(&QueuedTransaction) -> bool) {
        for queued in std::mem::take(&mut self.waiting) {
            if is_refused(&queued) {
                drop(queued.caller.send(Err(Failure::AFTER_ABSENCE)));
            } else {
                self.waiting.push_back(queued);
            }
        }
    }
}
