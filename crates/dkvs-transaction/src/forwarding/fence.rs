//! The origin's own steps on its receipt: it creates and deletes the receipt, and learns from it what has become of a
//! lost batch.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_commands::Class;
use dkvs_commands::transaction::{Receipt, WorkingCopy};
use dkvs_core::keyspace::RegisterName;
use dkvs_proto::message::front_end::BatchId;
use dkvs_resp::Reply;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::encoding::decode_results;
use crate::failure::{Failure, FailureKind};
use crate::jobs::{Done, Job, Procedure, QueuedTransaction, Returned, Risk, StepSize, Transaction};
use crate::queue::{Arrivals, Queue};
use crate::step::undecided::Undecided;
use crate::{RETRY_PAUSE, Transactions};

const NO_RECEIPT: Failure = Failure::fixed("the bundle no longer has its receipt");

/// A step on this front end's receipt. Each keeps all batches so far from running.
enum Fence {
    /// Creates or renews the receipt.
    Create(BatchId),
    /// Replies with the results of a lost batch, which are empty if it has not run. It must not create a missing
    /// receipt, because the results may have been in it.
    Learn(BatchId),
    Delete {
        origin: u64,
    },
}

impl Transactions {
    /// Creates or renews this front end's receipt. Returns whether that has succeeded.
    pub(super) async fn create_receipt(&self, bundle: &RegisterName) -> bool {
        let fence = Fence::Create(self.routes.next_id(bundle.db));
        self.run_fence(bundle, fence).await.inspect(|_| self.routes.note_receipt(bundle.db)).is_ok()
    }

    /// Deletes the receipts in the bundles for which this front end no longer forwards. Each deletion waits in its
    /// bundle's queue, so no batch is under way then. After a failure, the receipt expires.
    pub(crate) fn delete_unused_receipts(self: &Arc<Self>) {
        for db in self.routes.take_unused() {
            let fence = Fence::Delete { origin: self.routes.origin };
            tokio::spawn(self.run_job(RegisterName::of_bundle(db), Job::Procedure(Arc::new(fence))));
        }
    }

    /// Answers those of the first `count` transactions that have run in the lost `batch`. The others stay in the queue,
    /// and can no longer run at the writer. During an outage, they wait or fail as for an [undecided](Undecided)
    /// commit.
    pub(super) async fn learn_outcome(&self, queue: &mut Queue<'_>, batch: BatchId, count: usize) {
        let mut indices = Vec::from_iter(0..count);
        let since = Instant::now();
        while !indices.is_empty() {
            let failure = match self.run_fence(&queue.name, Fence::Learn(batch)).await {
                Ok(results) if results.is_empty() => return,
                Ok(results) => match decode_results(&results, &queue.waiting, indices.iter().copied()) {
                    Some(outcomes) => return self.answer(queue, outcomes),
                    None => NO_RECEIPT,
                },
                Err(failure) => failure,
            };
            let reason = format!("the server that it was forwarded to has not answered: {}", failure.text());
            let undecided = Undecided {
                reason: &reason,
                unknown: Failure::new(
                    FailureKind::Unknown,
                    format!("UNKNOWN the write may take effect, as {reason}"),
                ),
                can_be_learned: failure.is_transient(),
                age: since.elapsed(),
            };
            undecided.fail_those_not_waiting(queue, &mut indices, |transaction, _| worst_risk(transaction));
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Runs a fence in a queue of its own, so that its failure is no client's failure.
    async fn run_fence(&self, bundle: &RegisterName, fence: Fence) -> Result<Bytes, Failure> {
        let arrivals = Arrivals::default();
        let mut queue = Queue::new(bundle.clone(), &arrivals);
        let transaction = Arc::new(Transaction::of(vec![Job::Procedure(Arc::new(fence))]));
        let (caller, answer) = oneshot::channel();
        queue.waiting.push_back(QueuedTransaction {
            transaction,
            caller,
            pipeline: None,
            size: StepSize::Shared,
            arrived: None,
        });
        while !queue.waiting.is_empty() {
            self.advance(&mut queue).await;
        }
        let (results, _) = answer.await.map_err(|_| Failure::STOPPING)??;
        match results.as_deref() {
            Some([Done::Procedure(Returned { answer: Ok(Reply::Bulk(results)), .. })]) => Ok(results.clone()),
            Some(_) | None => Err(NO_RECEIPT),
        }
    }
}

impl Procedure for Fence {
    fn carried_len(&self) -> usize {
        0
    }

    fn is_quick(&self) -> bool {
        true
    }

    fn is_read_only(&self) -> bool {
        false
    }

    fn run(&self, _: &Bytes, copy: &mut WorkingCopy<'_>) -> Result<Returned, Failure> {
        let mut results = Bytes::new();
        match *self {
            Self::Create(BatchId { origin, number }) | Self::Learn(BatchId { origin, number }) => {
                match copy.receipt(origin)? {
                    Some(receipt) if receipt.number == number => results = receipt.results,
                    None if matches!(self, Self::Learn(_)) => return Err(NO_RECEIPT),
                    Some(_) | None => copy.set_receipt(origin, &Receipt { number, results: Bytes::new() })?,
                }
            }
            Self::Delete { origin } => copy.delete_receipt(origin)?,
        }
        // A fence can be repeated, so it does not wait for an undecided commit as a write would.
        Ok(Returned {
            answer: Ok(Reply::Bulk(results)),
            messages: Vec::new(),
            may_have_written: false,
            calls: None,
        })
    }
}

/// What a transaction's client may lose, if not even its reply is known.
fn worst_risk(transaction: &Transaction) -> Risk {
    let has_no_data =
        |job: &Job| matches!(job, Job::Command { command, .. } if command.class() == Class::Short);
    if !transaction.may_write() {
        Risk::Nothing
    } else if transaction.jobs.iter().all(has_no_data) {
        Risk::Write
    } else {
        Risk::Data
    }
}
