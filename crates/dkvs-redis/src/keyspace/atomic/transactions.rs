//! Transactions: scripts, `MULTI`, changes whose reply may be long, and all commands in a bundle.
//!
//! A register has one queue here, and one [transaction of the client library](dkvs::register::Transaction) under way.
//! Those in the queue run in order on its working copy, as a [batch](super::batch), and share its commit. So many
//! connections on a hot key neither conflict nor each wait for a sync.
//!
//! [`dkvs_commands::transaction`] follows one script through all steps.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use dkvs_commands::{Command, Reply};
use dkvs_core::key_queue::KeyQueue;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::jobs::{Done, Job, Outcome, QueuedTransaction, Results, StepSize, Transaction, Watched};
use super::purge::Reprieve;
use super::{Charged, RETRY_PAUSE, Registers};
use crate::failure::Failure;
use crate::keyspace::RegisterName;
use crate::{lock, reply_budget};

/// The keys that have a task, each with the transactions that the task has not seen yet.
#[derive(Default)]
pub(super) struct Arrivals(Mutex<KeyQueue<RegisterName, QueuedTransaction>>);

impl Registers {
    /// Runs `jobs` in one step, if nothing `watched` has changed. They are queued at once, so the
    /// transactions of a key run in the order of these calls.
    pub(crate) fn transact(
        self: &Arc<Self>,
        name: RegisterName,
        jobs: Vec<Job>,
        watched: Option<Watched>,
    ) -> impl Future<Output = Result<Charged<Results>, Failure>> + use<> {
        self.enqueue(name, Transaction { jobs, watched, must_be_known: false }, None)
    }

    /// Like [`transact`](Self::transact), for one job.
    pub(crate) fn run_job(
        self: &Arc<Self>,
        name: RegisterName,
        job: Job,
    ) -> impl Future<Output = Result<Charged<Done>, Failure>> + use<> {
        self.run_pipelined(name, job, None)
    }

    /// Like [`run_job`](Self::run_job), for a connection that may have other jobs under way.
    pub(crate) fn run_pipelined(
        self: &Arc<Self>,
        name: RegisterName,
        job: Job,
        pipeline: Option<u64>,
    ) -> impl Future<Output = Result<Charged<Done>, Failure>> + use<> {
        let transaction = Transaction { jobs: vec![job], watched: None, must_be_known: false };
        let transaction = self.enqueue(name, transaction, pipeline);
        async {
            let (results, charge) = transaction.await?;
            let done = results.and_then(|mut results| results.pop());
            Ok((done.expect("without a watch, each job has a result"), charge))
        }
    }

    /// Runs a change that must be done exactly once, and tries until it is.
    pub(crate) async fn run_surely(
        self: &Arc<Self>,
        name: RegisterName,
        command: Command,
    ) -> Result<(), Failure> {
        loop {
            let jobs = vec![Job::Command { key: name.key.clone(), command: command.clone(), count: 1 }];
            let transaction = Transaction { jobs, watched: None, must_be_known: true };
            match self.enqueue(name.clone(), transaction, None).await {
                Ok((results, _)) => {
                    return match results.as_deref() {
                        Some([Done::Command(Reply::Error(error))]) => Err((*error).into()),
                        Some(_) | None => Ok(()),
                    };
                }
                Err(failure) if failure.outcome() == dkvs_metrics::Outcome::Unavailable => {
                    sleep(RETRY_PAUSE).await;
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    fn enqueue(
        self: &Arc<Self>,
        name: RegisterName,
        transaction: Transaction,
        pipeline: Option<u64>,
    ) -> impl Future<Output = Result<Charged<Results>, Failure>> + use<> {
        let (caller, outcome) = oneshot::channel();
        let queued = QueuedTransaction {
            transaction: Arc::new(transaction),
            caller,
            pipeline,
            size: StepSize::Shared,
        };
        self.push(name.home(), queued);
        async { outcome.await.map_err(|_| Failure::STOPPING)? }
    }

    pub(super) fn push(self: &Arc<Self>, name: RegisterName, queued: QueuedTransaction) {
        let was_idle = lock(&self.arrivals.0).push(name.clone(), queued);
        if was_idle {
            tokio::spawn(self.clone().serve(name));
        }
    }

    /// Answers a key's transactions until none is left.
    async fn serve(self: Arc<Self>, name: RegisterName) {
        let mut queue = VecDeque::new();
        let mut reprieve = Reprieve::default();
        loop {
            self.take_arrivals(&name, &mut queue);
            let mut portions_owed = 0;
            let outcomes = self.decide(&name, &mut queue, &mut portions_owed).await;
            if !self.purge_before_refusal(&name, &mut queue, &outcomes, &mut reprieve).await {
                self.answer(&mut queue, outcomes);
                self.purge_ahead(&name, &mut queue, portions_owed).await;
            }
            if queue.is_empty() && lock(&self.arrivals.0).try_release(&name) {
                return;
            }
        }
    }

    /// Removes the first transactions from `queue`, and gives them these outcomes.
    pub(super) fn answer(&self, queue: &mut VecDeque<QueuedTransaction>, outcomes: Vec<Outcome>) {
        for (QueuedTransaction { caller, .. }, outcome) in queue.drain(..outcomes.len()).zip(outcomes) {
            let charged = outcome
                .map(|applied| (applied.results, reply_budget::charge(&self.budget, applied.replies_len)));
            // A connection may have ended meanwhile.
            drop(caller.send(charged));
        }
    }

    pub(super) fn take_arrivals(&self, name: &RegisterName, queue: &mut VecDeque<QueuedTransaction>) {
        queue.extend(lock(&self.arrivals.0).take(name, |_| true));
    }
}
