//! Puts transactions into their register's queue, and answers them in a task for that register.

use std::sync::Arc;
use std::time::Duration;

use dkvs_commands::{Command, Reply};
use dkvs_core::keyspace::RegisterName;
use dkvs_driver::attempt::forecast::Forecast;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::{PurgeBudget, Queue};
use crate::failure::Failure;
use crate::jobs::{Done, Job, Outcome, QueuedTransaction, Results, StepSize, Transaction, Watched};
use crate::reply_budget::Charged;
use crate::step::repeat::{Next, WaitFor};
use crate::tracked::Tracked;
use crate::{RETRY_PAUSE, Transactions, reply_budget};

/// The pause between the reads of a key that has just expired, while a full disk refuses its deletion.
const EXPIRY_PAUSE: Duration = Duration::from_millis(100);

impl Transactions {
    /// Runs `jobs` in one step, if nothing `watched` has changed. They are queued at once, so the
    /// transactions of a key run in the order of these calls.
    pub fn transact(
        self: &Arc<Self>,
        name: RegisterName,
        jobs: Vec<Job>,
        watched: Option<Watched>,
        tracked: Option<Box<dyn Tracked>>,
    ) -> impl Future<Output = Result<Charged<Results>, Failure>> + use<> {
        self.enqueue(name, Transaction { watched, tracked, ..Transaction::of(jobs) }, None)
    }

    /// Like [`transact`](Self::transact), for one job.
    pub fn run_job(
        self: &Arc<Self>,
        name: RegisterName,
        job: Job,
    ) -> impl Future<Output = Result<Charged<Done>, Failure>> + use<> {
        self.run_pipelined(name, job, None, None)
    }

    /// Like [`run_job`](Self::run_job), for a connection that may have other jobs under way, or has tracking on.
    pub fn run_pipelined(
        self: &Arc<Self>,
        name: RegisterName,
        job: Job,
        pipeline: Option<u64>,
        tracked: Option<Box<dyn Tracked>>,
    ) -> impl Future<Output = Result<Charged<Done>, Failure>> + use<> {
        let transaction = Transaction { tracked, ..Transaction::of(vec![job]) };
        let transaction = self.enqueue(name, transaction, pipeline);
        async {
            let (results, charge) = transaction.await?;
            let done = results.and_then(|mut results| results.pop());
            Ok((done.expect("without a watch, each job has a result"), charge))
        }
    }

    /// Runs a change that must be applied exactly once, and retries it while the cluster is unavailable.
    pub async fn run_exactly_once(
        self: &Arc<Self>,
        name: RegisterName,
        command: Command,
    ) -> Result<(), Failure> {
        loop {
            let jobs = vec![Job::Command { key: name.key.clone(), command: command.clone(), count: 1 }];
            let transaction = Transaction { must_be_known: true, ..Transaction::of(jobs) };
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

    pub(crate) fn enqueue(
        self: &Arc<Self>,
        name: RegisterName,
        transaction: Transaction,
        pipeline: Option<u64>,
    ) -> impl Future<Output = Result<Charged<Results>, Failure>> + use<> {
        let (caller, outcome) = oneshot::channel();
        let has_client = transaction.forwarded.is_none() && !transaction.must_be_known;
        let queued = QueuedTransaction {
            arrived: has_client.then(Instant::now),
            transaction: Arc::new(transaction),
            caller,
            pipeline,
            size: StepSize::Shared,
        };
        self.push(name.home(), queued);
        async { outcome.await.map_err(|_| Failure::STOPPING)? }
    }

    pub(crate) fn push(self: &Arc<Self>, name: RegisterName, queued: QueuedTransaction) {
        let was_idle = self.arrivals.push(name.clone(), queued);
        if was_idle {
            tokio::spawn(self.clone().serve(name));
        }
    }

    /// Answers a register's transactions until none is left.
    async fn serve(self: Arc<Self>, name: RegisterName) {
        let mut queue = Queue::new(name, &self.arrivals);
        loop {
            queue.take_arrivals();
            if !self.forward(&mut queue).await {
                self.advance(&mut queue).await;
            }
            queue.gather().await;
            if queue.try_release() {
                return;
            }
        }
    }

    /// Runs one [step](crate::step), and does what the [table](crate::step::repeat) has decided after it.
    pub(crate) async fn advance(&self, queue: &mut Queue<'_>) {
        queue.drop_withdrawn();
        if queue.waiting.is_empty() {
            return;
        }
        match self.run_step(queue).await {
            Next::Reply { outcomes, chunks_owed } => {
                self.answer(queue, outcomes);
                self.pay_debt(queue, chunks_owed).await;
            }
            // The next step begins with a read.
            Next::Reread | Next::Restart => {}
            Next::Separate { count } => queue.set_size(count, StepSize::Alone),
            Next::BecomeLong => queue.set_size(1, StepSize::Long),
            Next::Purge { chunks } => {
                let has_more = self.make_room(queue, chunks).await;
                queue.purge_budget = PurgeBudget::after(chunks, has_more);
            }
            Next::Wait(WaitFor::LongStep) => {
                // This advice makes the next step begin by asking the proposer to reserve the register. While the long
                // step lasts, that request fails more cheaply than a commit would.
                self.forecasts.lock().put(&queue.name, Forecast::CONTENDED);
                sleep(RETRY_PAUSE).await;
            }
            Next::Wait(WaitFor::Expiry) => sleep(EXPIRY_PAUSE).await,
        }
    }

    /// Removes the first transactions from `queue`, and gives them these outcomes.
    pub(crate) fn answer(&self, queue: &mut Queue<'_>, outcomes: Vec<Outcome>) {
        for (QueuedTransaction { caller, .. }, outcome) in queue.waiting.drain(..outcomes.len()).zip(outcomes)
        {
            let charged = outcome.map(|applied| {
                (applied.results, reply_budget::charge(&self.backpressure.replies, applied.replies_len))
            });
            // A connection may have ended meanwhile.
            drop(caller.send(charged));
            queue.purge_budget = PurgeBudget::FRESH;
        }
    }
}
