//! Decides who waits when the outcome of a commit is unknown.
//!
//! The transactions of a batch share one commit, but each has its own [stake](Stake) in it. A client that waits cannot
//! fail over, so it waits only if an error would cost it more.

use std::collections::VecDeque;
use std::time::Duration;

use dkvs::{Error, QuorumReport};

use super::jobs::{Outcome, Stake};
use super::transactions::QueuedTransaction;
use crate::failure::{Failure, FailureKind};

/// In a bundle, an unknown outcome closes the connection, after which many libraries send the write again. Waiting this
/// long keeps it from counting twice in a short outage.
const BUNDLED_WRITE_WAIT_MAX: Duration = Duration::from_secs(5);

const BEHIND_UNDECIDED: Failure = Failure::of(
    FailureKind::Unavailable,
    "TRYAGAIN an earlier command on this key or bundle still waits for its owners",
);

/// A commit that may take effect now, later or never.
pub(super) struct Undecided<'a> {
    pub(super) report: &'a QuorumReport,
    /// Whether sending it again may still tell.
    pub(super) can_be_learned: bool,
    pub(super) is_bundled: bool,
    /// The time since its first attempt has failed.
    pub(super) age: Duration,
}

impl Undecided<'_> {
    /// Fails the transactions of the commit that wait no longer, and removes them from both lists. `outcomes` are those
    /// of a prefix of `queue`.
    pub(super) fn answer_impatient(
        &self,
        queue: &mut VecDeque<QueuedTransaction>,
        outcomes: &mut Vec<Outcome>,
    ) {
        let behind = queue.split_off(outcomes.len());
        for (queued, outcome) in std::mem::take(queue).into_iter().zip(std::mem::take(outcomes)) {
            let stake = queued.transaction.stake(&outcome);
            if self.is_worth_waiting(stake) && !queued.caller.is_closed() {
                queue.push_back(queued);
                outcomes.push(outcome);
            } else {
                drop(queued.caller.send(Err(self.failure(stake))));
            }
        }
        queue.extend(behind);
    }

    fn is_worth_waiting(&self, stake: Stake) -> bool {
        self.can_be_learned
            && match stake {
                Stake::Nothing => false,
                Stake::Write => self.is_bundled && self.age < BUNDLED_WRITE_WAIT_MAX,
                Stake::Data => true,
            }
    }

    fn failure(&self, stake: Stake) -> Failure {
        match stake {
            // Its reply may show writes of the batch that never take effect.
            Stake::Nothing => Failure::new(
                FailureKind::Unavailable,
                format!("TRYAGAIN the command has shared its step with a write, and {}", self.report),
            ),
            Stake::Write | Stake::Data => Error::Unknown(self.report.clone()).into(),
        }
    }
}

/// Refuses all transactions but the first `undecided` ones, so that they need not wait for the end of an outage.
pub(super) fn refuse_behind(queue: &mut VecDeque<QueuedTransaction>, undecided: usize) {
    for queued in queue.drain(undecided..) {
        drop(queued.caller.send(Err(BEHIND_UNDECIDED)));
    }
}
