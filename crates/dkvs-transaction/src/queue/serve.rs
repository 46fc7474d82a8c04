//! Puts transactions into their register's queue, and answers them in a task for that register.

use std::sync::Arc;
use std::time::Duration;

use dkvs_commands::{Command, Reply};
use dkvs_core::keyspace::RegisterName;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::{PurgeBudget, Queue};
use crate::failure::Failure;
use crate::jobs::watched::Watched;
use crate::jobs::{Done, Job, Outcome, Results, Transaction};
use crate::patience::{Level, Patience};
use crate::queued::{Answer, Caller, QueuedTransaction, StepSize};
use crate::reply_budget::Charged;
use crate::step::repeat::{Next, WaitFor};
use crate::tracked::Tracked;
use crate::writer::wait::Wait;
use crate::{RETRY_PAUSE, Transactions};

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
        self.enqueue(name, Transaction { watched, tracked, ..Transaction::of(jobs) }, None, None)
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
        only_result(self.enqueue(name, transaction, pipeline, None))
    }

    /// Like [`run_job`](Self::run_job), for a pop or a read of streams in the bundle `db`. If it finds nothing, it
    /// waits at the writer, which serves it in the step that brings its data. `since` gives its place among those that
    /// wait.
    pub fn run_blocking(
        self: &Arc<Self>,
        db: u8,
        job: Job,
        since: Instant,
        tracked: Option<Box<dyn Tracked>>,
    ) -> (Wait, impl Future<Output = Result<Charged<Done>, Failure>> + use<>) {
        let patience = Patience::new(since, Level::Blocks, false);
        let transaction = Transaction { tracked, ..Transaction::of(vec![job]) };
        let running = self.enqueue(RegisterName::of_bundle(db), transaction, None, Some(patience.clone()));
        (Wait { patience, mailbox: self.mailbox(db).clone() }, only_result(running))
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
            match self.enqueue(name.clone(), transaction, None, None).await {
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
        patience: Option<Arc<Patience>>,
    ) -> impl Future<Output = Answer> + use<> {
        let (caller, outcome) = oneshot::channel();
        let arrived = (!transaction.must_be_known).then(Instant::now);
        let queued = QueuedTransaction::new(transaction, Caller::Local(caller));
        self.push(name.home(), QueuedTransaction { pipeline, arrived, patience, ..queued });
        async { outcome.await.map_err(|_| Failure::STOPPING)? }
    }

    pub(crate) fn push(self: &Arc<Self>, name: RegisterName, queued: QueuedTransaction) {
        let was_idle = self.arrivals.push(name.clone(), queued);
        match (name.is_bundle(), was_idle) {
            (true, true) => drop(tokio::spawn(self.clone().serve_bundle(name))),
            (true, false) => self.mailbox(name.db).wake(),
            (false, true) => drop(tokio::spawn(self.clone().serve_register(name))),
            (false, false) => {}
        }
    }

    /// Answers a plain register's transactions until none is left.
    async fn serve_register(self: Arc<Self>, name: RegisterName) {
        let mut queue = Queue::new(name, &self.arrivals);
        loop {
            queue.take_arrivals();
            self.advance(&mut queue).await;
            queue.gather().await;
            if queue.try_release() {
                return;
            }
        }
    }

    /// Runs one [step](crate::step), and does what the [table](crate::step::repeat) has decided after it.
    pub(crate) async fn advance(&self, queue: &mut Queue<'_>) {
        queue.drop_withdrawn();
        if !queue.has_work() {
            return;
        }
        match self.run_step(queue).await {
            Next::GoOn { chunks_owed } => {
                queue.purge_budget = PurgeBudget::FRESH;
                self.pay_debt(queue, chunks_owed).await;
            }
            // Only blocked commands wait for the bundle, and they outlast an outage.
            Next::Reply(outcomes) if outcomes.is_empty() => sleep(RETRY_PAUSE).await,
            Next::Reply(outcomes) => self.answer(queue, outcomes),
            // The next step begins with a read.
            Next::Reread | Next::Restart => {}
            Next::Separate { count } => queue.set_size(count, StepSize::Alone),
            Next::BecomeLong => queue.set_size(1, StepSize::Long),
            Next::Purge { chunks } => {
                let has_more = self.make_room(queue, chunks).await;
                queue.purge_budget = PurgeBudget::after(chunks, has_more);
            }
            Next::Wait(WaitFor::LongStep) => {
                // While the long step lasts, a reservation fails more cheaply than a commit would.
                queue.contention.is_contended = true;
                sleep(RETRY_PAUSE).await;
            }
            Next::Wait(WaitFor::Expiry) => sleep(EXPIRY_PAUSE).await,
        }
    }

    /// Removes the first transactions from `queue`, and gives them these outcomes. None of them has written.
    fn answer(&self, queue: &mut Queue<'_>, outcomes: Vec<Outcome>) {
        for (queued, outcome) in queue.waiting.drain(..outcomes.len()).zip(outcomes) {
            queued.answer(outcome, &self.backpressure.replies);
        }
        queue.purge_budget = PurgeBudget::FRESH;
    }
}

async fn only_result(answer: impl Future<Output = Answer>) -> Result<Charged<Done>, Failure> {
    let (results, charge) = answer.await?;
    let done = results.and_then(|mut results| results.pop());
    Ok((done.expect("without a watch, each job has a result"), charge))
}
