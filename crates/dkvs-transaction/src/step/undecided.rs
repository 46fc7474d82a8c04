//! Decides who waits when the outcome of a commit is unknown.
//!
//! The transactions of a batch share one commit, but their clients differ in [what they lose](Risk) if its outcome
//! stays unknown. A client that waits cannot fail over, so it waits only if an error would cost it more. Then its whole
//! pipeline waits: many libraries discard all replies of a pipeline if one is an error. The transactions of other
//! clients fail meanwhile.

use std::collections::BTreeSet;

use std::time::Duration;

use dkvs_driver::Error;
use dkvs_driver::attempt::RegisterTransaction;
use tokio::time::{Instant, sleep};

use crate::RETRY_PAUSE;
use crate::batch::Batch;
use crate::failure::{Failure, FailureKind};
use crate::jobs::Risk;
use crate::queue::Queue;
use crate::queued::{Caller, QueuedTransaction};

const BEHIND_UNDECIDED: Failure = Failure::of(
    FailureKind::Unavailable,
    "TRYAGAIN an earlier command on this key or bundle still waits for its owners",
);

/// The answer to a commit: the new version, or `None` after a conflict.
pub(crate) type Sent = Result<Option<u64>, Error>;

/// Writes that may take effect now, later or never.
pub(crate) struct Undecided {
    /// The error for the transactions that may have written.
    pub(crate) unknown: Failure,
    /// The error for the others.
    pub(crate) harmless: Failure,
    /// Whether another try may still reveal the outcome.
    pub(crate) can_be_learned: bool,
    /// The time since the first failure.
    pub(crate) age: Duration,
    /// How long a client waits if it would lose no data.
    pub(crate) write_wait_max: Duration,
}

/// Resends the commit of `batch` while its outcome is unknown. Returns `None` once nobody waits for it. The members
/// that wait no longer get their errors, and stay in the batch without a caller.
pub(super) async fn await_outcome(
    transaction: &mut RegisterTransaction,
    mut sent: Sent,
    queue: &mut Queue<'_>,
    batch: &mut Batch,
) -> Option<Sent> {
    let since = Instant::now();
    while let Err(Error::Unknown(report)) = &sent {
        let undecided = Undecided {
            unknown: Error::Unknown(report.clone()).into(),
            // The transaction has only read, but it may have seen writes of the batch that never take effect.
            harmless: Failure::new(
                FailureKind::Unavailable,
                format!("TRYAGAIN the command has shared its step with a write, and {report}"),
            ),
            can_be_learned: transaction.is_undecided(),
            age: since.elapsed(),
            write_wait_max: queue.name.keyspace().outage().write_wait_max(),
        };
        let risks = batch
            .members
            .iter()
            .map(|member| (&member.queued, member.queued.transaction.risk(&member.outcome)));
        let failures = undecided.failures(&Vec::from_iter(risks));
        let mut waiting_pipelines = BTreeSet::new();
        let is_awaited = failures.contains(&None);
        for (member, failure) in batch.members.iter_mut().zip(failures) {
            match failure {
                Some(failure) => member.queued.give_up(failure),
                None => waiting_pipelines.extend(member.queued.pipeline),
            }
        }
        if !is_awaited {
            return None;
        }
        // The transactions behind the commit stay queued only if their pipeline waits anyway.
        queue.take_arrivals();
        queue.fail_where(|queued| {
            let is_beside_waiting = queued.pipeline.is_some_and(|id| waiting_pipelines.contains(&id));
            (!is_beside_waiting).then_some(BEHIND_UNDECIDED)
        });
        sleep(RETRY_PAUSE).await;
        sent = transaction.resend().await;
    }
    Some(sent)
}

impl Undecided {
    /// The error for each of these transactions that waits no longer.
    pub(crate) fn failures(&self, all: &[(&QueuedTransaction, Risk)]) -> Vec<Option<Failure>> {
        let waits = |(queued, risk): &(&QueuedTransaction, Risk)| {
            self.is_worth_waiting(*risk) && matches!(queued.caller, Caller::Local(_)) && !queued.is_unheard()
        };
        let waiting_pipelines: BTreeSet<u64> =
            all.iter().filter(|it| waits(it)).filter_map(|(queued, _)| queued.pipeline).collect();
        let failure = |member @ (queued, risk): &(&QueuedTransaction, Risk)| {
            let is_beside_waiting = queued.pipeline.is_some_and(|id| waiting_pipelines.contains(&id));
            let failure = if *risk == Risk::Nothing { &self.harmless } else { &self.unknown };
            (!waits(member) && !is_beside_waiting).then(|| failure.clone())
        };
        all.iter().map(failure).collect()
    }

    fn is_worth_waiting(&self, risk: Risk) -> bool {
        self.can_be_learned
            && match risk {
                Risk::Nothing => false,
                Risk::Write => self.age < self.write_wait_max,
                Risk::Data => true,
            }
    }
}
