//! Decides who waits when the outcome of a commit is unknown.
//!
//! The transactions of a batch share one commit, but their clients differ in [what they lose](Risk) if its outcome
//! stays unknown. A client that waits cannot fail over, so it waits only if an error would cost it more. Then its whole
//! pipeline waits: many libraries discard all replies of a pipeline if one is an error. The transactions of other
//! clients fail meanwhile.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use dkvs_driver::Error;
use dkvs_driver::attempt::RegisterTransaction;
use tokio::time::{Instant, sleep};

use crate::RETRY_PAUSE;
use crate::failure::{Failure, FailureKind};
use crate::jobs::{Outcome, QueuedTransaction, Risk, Transaction};
use crate::queue::Queue;

const BEHIND_UNDECIDED: Failure = Failure::of(
    FailureKind::Unavailable,
    "TRYAGAIN an earlier command on this key or bundle still waits for its owners",
);

/// The answer to a commit: the new version, or `None` after a conflict.
pub(crate) type Sent = Result<Option<u64>, Error>;

/// A commit that may take effect now, later or never.
pub(crate) struct Undecided<'a> {
    /// Why its outcome is unknown.
    pub(crate) reason: &'a (dyn Display + Sync),
    /// The error for the transactions that have written.
    pub(crate) unknown: Failure,
    /// Whether another try may still reveal its outcome.
    pub(crate) can_be_learned: bool,
    /// The time since the commit first failed.
    pub(crate) age: Duration,
}

/// Resends a commit while its outcome is unknown. Returns `None` once nobody waits for it. `outcomes` belong to the
/// commit's transactions, which are at the front of `queue`.
pub(crate) async fn await_outcome(
    transaction: &mut RegisterTransaction,
    mut sent: Sent,
    queue: &mut Queue<'_>,
    outcomes: &mut Vec<Outcome>,
) -> Option<Sent> {
    let since = Instant::now();
    while let Err(Error::Unknown(report)) = &sent {
        let undecided = Undecided {
            reason: report,
            unknown: Error::Unknown(report.clone()).into(),
            can_be_learned: transaction.is_undecided(),
            age: since.elapsed(),
        };
        undecided.fail_those_not_waiting(queue, outcomes, Transaction::risk);
        if outcomes.is_empty() {
            return None;
        }
        sleep(RETRY_PAUSE).await;
        sent = transaction.resend().await;
    }
    Some(sent)
}

impl Undecided<'_> {
    /// Fails the transactions that wait no longer, and removes them and their outcomes. `outcomes` has what is known of
    /// each transaction of the commit.
    pub(crate) fn fail_those_not_waiting<T>(
        &self,
        queue: &mut Queue<'_>,
        outcomes: &mut Vec<T>,
        risk: impl Fn(&Transaction, &T) -> Risk,
    ) {
        queue.take_arrivals();
        let write_wait_max = queue.name.keyspace().outage().write_wait_max();
        let queue = &mut queue.waiting;
        let behind = queue.split_off(outcomes.len());
        let waits = |queued: &QueuedTransaction, outcome: &T| {
            self.is_worth_waiting(risk(&queued.transaction, outcome), write_wait_max)
                && !queued.is_withdrawn()
        };
        let waiting = queue.iter().zip(&*outcomes).filter(|(queued, outcome)| waits(queued, outcome));
        let waiting_pipelines: BTreeSet<u64> = waiting.filter_map(|(queued, _)| queued.pipeline).collect();
        let is_beside_waiting =
            |queued: &QueuedTransaction| queued.pipeline.is_some_and(|id| waiting_pipelines.contains(&id));

        for (queued, outcome) in std::mem::take(queue).into_iter().zip(std::mem::take(outcomes)) {
            if waits(&queued, &outcome) || is_beside_waiting(&queued) {
                queue.push_back(queued);
                outcomes.push(outcome);
            } else {
                let failure = self.failure(risk(&queued.transaction, &outcome));
                drop(queued.caller.send(Err(failure)));
            }
        }
        // The transactions behind the commit stay queued if nobody waits for it any more, or if their pipeline waits
        // anyway.
        for queued in behind {
            if outcomes.is_empty() || is_beside_waiting(&queued) {
                queue.push_back(queued);
            } else {
                drop(queued.caller.send(Err(BEHIND_UNDECIDED)));
            }
        }
    }

    fn is_worth_waiting(&self, risk: Risk, write_wait_max: Duration) -> bool {
        self.can_be_learned
            && match risk {
                Risk::Nothing => false,
                Risk::Write => self.age < write_wait_max,
                Risk::Data => true,
            }
    }

    fn failure(&self, risk: Risk) -> Failure {
        match risk {
            // The transaction has only read, but it may have seen writes of the batch that never take effect. So its
            // reply cannot be sent.
            Risk::Nothing => Failure::new(
                FailureKind::Unavailable,
                format!("TRYAGAIN the command has shared its step with a write, and {}", self.reason),
            ),
            Risk::Write | Risk::Data => self.unknown.clone(),
        }
    }
}
