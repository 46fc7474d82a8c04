//! Transactions: scripts, `MULTI`, changes whose reply may be long, and all commands in a bundle.
//!
//! A register has one queue here, and one [transaction of the client library](dkvs::register::Transaction) under way.
//! Those in the queue run in order on its copy of the value, and share its commit. So many connections on a hot key
//! neither conflict nor each wait for a sync.
//!
//! A command's read and its time must lie between its arrival and its reply. [`super::jobs`] keeps that rule.
//!
//! A fetch of pages or a commit may fail for the sake of one transaction, at a limit, a lost page or a full disk. Those
//! that have shared it then run one at a time, so each gets only its own error.
//!
//! If the owners are away, the outcome of a commit may be unknown. [`super::undecided`] says who waits for it then.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dkvs::register::RegisterSnapshot;
use dkvs::{Error, ErrorKind};
use dkvs_commands::transaction::{Changes, RunPages};
use dkvs_commands::{Command, Reply};
use dkvs_core::key_queue::KeyQueue;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::batch::{Batch, JOBS_MAX, Ran};
use super::jobs::{Done, Job, Outcome, QueuedTransaction, Results, Transaction, Watched};
use super::undecided::Undecided;
use super::working_copy::Unfinished;
use super::{Charged, FETCH_SHORT, Registers};
use crate::failure::{Failure, FailureKind};
use crate::keyspace::backpressure::LongPermit;
use crate::lock;
use crate::reply_budget;
use crate::requests::RegisterName;

/// Transactions run on the front end's own thread if they have no script, and touch at most this many bytes.
const INLINE_LEN_MAX: usize = 1 << 20;

/// What a job counts as, beside the bytes that it touches.
const JOB_LEN: usize = 4 << 10;

/// Some failures return at once.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Between the reads of a key that has just expired, while a full disk refuses its deletion.
const EXPIRY_PAUSE: Duration = Duration::from_millis(100);

/// No reservation covers a longer run, so beside another writer it never commits. In a bundle all other keys would
/// wait behind it, so it fails after a few tries.
const RESERVED_RUN_MAX: Duration = Duration::from_secs(2);
const OVERRUNS_MAX: usize = 2;

const OUTPACED: Failure = Failure::of(
    FailureKind::Conflict,
    "TRYAGAIN nothing was done: the step takes over 2 s, and other servers change its database meanwhile. Split it",
);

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
        let name = name.home();
        let (caller, outcome) = oneshot::channel();
        let queued =
            QueuedTransaction { transaction: Arc::new(transaction), caller, pipeline, is_alone: false };
        let was_idle = lock(&self.arrivals.0).push(name.clone(), queued);
        if was_idle {
            tokio::spawn(self.clone().serve(name));
        }
        async { outcome.await.map_err(|_| Failure::STOPPING)? }
    }

    /// Answers a key's transactions until none is left.
    async fn serve(self: Arc<Self>, name: RegisterName) {
        let mut queue = VecDeque::new();
        loop {
            self.take_arrivals(&name, &mut queue);
            let outcomes = self.decide(&name, &mut queue).await;
            for (QueuedTransaction { caller, .. }, outcome) in queue.drain(..outcomes.len()).zip(outcomes) {
                let charged =
                    outcome.map(|(results, len)| (results, reply_budget::charge(&self.budget, len)));
                // A connection may have ended meanwhile.
                drop(caller.send(charged));
            }
            if queue.is_empty() && lock(&self.arrivals.0).try_release(&name) {
                return;
            }
        }
    }

    fn take_arrivals(&self, name: &RegisterName, queue: &mut VecDeque<QueuedTransaction>) {
        queue.extend(lock(&self.arrivals.0).take(name, |_| true));
    }

    /// The outcomes of a prefix of `queue`, after at most one write.
    async fn decide(&self, name: &RegisterName, queue: &mut VecDeque<QueuedTransaction>) -> Vec<Outcome> {
        let permit = match self.wait_for_memory(name, queue).await {
            Ok(permit) => permit,
            Err(failure) => return vec![Err(failure); queue.len()],
        };
        let forecast = lock(&self.forecasts).take(name);
        let timeout = permit.as_ref().map(|permit| permit.timeout);
        let mut transaction = name.register(&self.cluster, timeout).transaction(forecast).with_pages();
        let mut overruns = 0;
        loop {
            self.take_arrivals(name, queue);
            // Only these have arrived before the read begins.
            let before_read = queue.len();
            let snapshot = match transaction.read().await {
                Ok(snapshot) => snapshot,
                Err(error) => return vec![Err(error.into()); before_read],
            };
            self.take_arrivals(name, queue);
            let older_len = if snapshot.is_guess { 0 } else { before_read };
            let mut run_began;
            let ran = loop {
                run_began = Instant::now();
                match self.run_batch(name, queue, &snapshot, || transaction.run_pages(), older_len).await {
                    Ok(ran) => break Some(ran),
                    Err(Unfinished::Refused(error)) => {
                        return fail_or_separate(name, queue, batch_len(queue), error);
                    }
                    Err(Unfinished::PageMiss(miss)) => match transaction.fetch(miss).await {
                        Ok(true) => {}
                        Ok(false) => break None,
                        Err(error) => return fail_or_separate(name, queue, batch_len(queue), error),
                    },
                }
            };
            let Some(Ran { slot, changes, mut outcomes, has_used_time, has_fresh_expiry }) = ran else {
                continue;
            };
            overruns += usize::from(name.is_bundled() && run_began.elapsed() > RESERVED_RUN_MAX);
            let only_reads = name.is_bundled() && older_len > 0 && changes.effect.is_none();
            let mut ended = transaction.end_with(slot, changes).await;
            if only_reads
                && let Err(Error::Unavailable(report) | Error::Unknown(report)) = &ended
                && report.has_full_disk()
            {
                // Only expired keys were to be deleted. They may stay once no server can take them for live.
                if !has_fresh_expiry {
                    outcomes.truncate(older_len);
                    return outcomes;
                }
                if queue[0].is_alone {
                    sleep(EXPIRY_PAUSE).await;
                    return Vec::new();
                }
            }
            let undecided_since = Instant::now();
            while let Err(Error::Unknown(report)) = &ended {
                let undecided = Undecided {
                    report,
                    can_be_learned: transaction.is_undecided(),
                    is_bundled: name.is_bundled(),
                    age: undecided_since.elapsed(),
                };
                self.take_arrivals(name, queue);
                undecided.fail_those_not_waiting(queue, &mut outcomes);
                if outcomes.is_empty() {
                    return outcomes;
                }
                sleep(RETRY_PAUSE).await;
                ended = transaction.repeat().await;
            }
            match ended {
                Ok(Some(_)) => {
                    let forecast = transaction.into_forecast();
                    let forecast = if has_used_time { forecast.without_guess() } else { forecast };
                    lock(&self.forecasts).put(name, forecast);
                    return outcomes;
                }
                Ok(None) if overruns >= OVERRUNS_MAX && outcomes.len() == 1 => return vec![Err(OUTPACED)],
                Ok(None) if overruns >= OVERRUNS_MAX => {
                    return fail_or_separate(name, queue, outcomes.len(), OUTPACED);
                }
                // The basis was out of date, so the batch runs again.
                Ok(None) => {}
                Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::DiskFull) => {
                    return fail_or_separate(name, queue, outcomes.len(), error);
                }
                Err(error) => return vec![Err(error.into()); outcomes.len()],
            }
        }
    }

    /// Waits until long values may be read and written.
    async fn wait_for_memory(
        &self,
        name: &RegisterName,
        queue: &VecDeque<QueuedTransaction>,
    ) -> Result<Option<LongPermit>, Failure> {
        if self.budget.is_overdrawn()
            && matches!(name.register(&self.cluster, None).run(&FETCH_SHORT).await?.result, Reply::Integer(_))
        {
            reply_budget::admit(&self.budget).await?;
        }
        let jobs = queue.iter().flat_map(|queued| &queued.transaction.jobs);
        let len = jobs.map(Job::carried_len).fold(self.transacted_len.get(), usize::max);
        Ok(self.backpressure.admit_write(len).await)
    }

    /// Runs a prefix of `queue`, on a worker if that may take long.
    async fn run_batch(
        &self,
        name: &RegisterName,
        queue: &VecDeque<QueuedTransaction>,
        snapshot: &RegisterSnapshot,
        pages: impl Fn() -> Option<RunPages>,
        older_len: usize,
    ) -> Result<Ran, Unfinished> {
        let value_len = snapshot.slot.value.as_ref().map_or(0, |value| value.bytes.len());
        self.transacted_len.saw(value_len);
        let transactions =
            queue.iter().take(batch_len(queue)).map(|queued| queued.transaction.clone()).collect();
        let batch = Batch {
            name: name.clone(),
            version: snapshot.version,
            clock: snapshot.clock,
            transactions,
            older_len,
            is_alone: queue[0].is_alone,
            has_streams: self.has_streams(),
        };
        let cost = |job: &Job| {
            if matches!(job, Job::Procedure(procedure) if !procedure.is_quick()) {
                usize::MAX
            } else {
                JOB_LEN + value_len + job.carried_len()
            }
        };
        let jobs = batch.transactions.iter().flat_map(|transaction| &transaction.jobs);
        if let Some(work_left) = INLINE_LEN_MAX.checked_sub(jobs.map(cost).fold(0, usize::saturating_add)) {
            // Only the run itself can tell how many pages it touches.
            let pages = pages().map(|pages| pages.with_work_max(work_left));
            let ran = batch.run(snapshot.slot.clone(), pages.as_ref());
            if !pages.is_some_and(|pages| pages.is_over_budget()) {
                return ran;
            }
        }
        let slot = snapshot.slot.clone();
        let pages = pages();
        let ran = self.work_queue.run(move || batch.run(slot, pages.as_ref())).await;
        ran.unwrap_or_else(|failure| {
            Ok(Ran {
                slot: snapshot.slot.clone(),
                changes: Changes::default(),
                outcomes: vec![Err(failure)],
                has_used_time: false,
                has_fresh_expiry: false,
            })
        })
    }
}

/// How many transactions may share the next batch.
fn batch_len(queue: &VecDeque<QueuedTransaction>) -> usize {
    if queue.front().is_some_and(|first| first.is_alone) { 1 } else { queue.len().min(JOBS_MAX) }
}

/// Handles an error after which the first `len` transactions have had no effect. If they are several, none has an
/// outcome yet, and each runs again alone.
fn fail_or_separate(
    name: &RegisterName,
    queue: &mut VecDeque<QueuedTransaction>,
    len: usize,
    error: impl Into<Failure>,
) -> Vec<Outcome> {
    // In a bundle, even one may have shared its batch with a purge.
    if len == 1 && (queue[0].is_alone || !name.is_bundled()) {
        return vec![Err(error.into())];
    }
    for queued in queue.iter_mut().take(len) {
        queued.is_alone = true;
    }
    Vec::new()
}
