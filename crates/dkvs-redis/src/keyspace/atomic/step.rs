//! Takes one batch from its snapshot to its commit.
//!
//! Three things make it try again. None can give a transaction its effect twice, because a run changes only a working
//! copy, and no reply leaves before the commit is decided.
//!
//! | after | it repeats | in | until |
//! |---|---|---|---|
//! | a page miss | the run, on the same snapshot | [`dkvs::register::PageReader::run`] | it has all its pages |
//! | a conflict | the read and the run | [`Registers::decide`] | a reservation holds the other writers back |
//! | an unknown outcome | the same commit, which counts once | [`Registers::await_outcome`] | nobody waits for it |
//!
//! A fetch of pages or a commit may fail for the sake of one transaction, at a limit, a lost page or a full disk. Those
//! that have shared it then run one at a time, so each gets only its own error. One that is too large or too slow even
//! then becomes a [long step](super::long_steps).

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkvs::register::{Forecast, RegisterSnapshot, Transaction};
use dkvs::{Error, ErrorKind};
use dkvs_commands::transaction::{Changes, Miss, RunPages};
use dkvs_commands::{CommandError, Reply};
use tokio::time::{Instant, sleep};

use super::batch::{Batch, JOBS_MAX, Ran};
use super::jobs::{Job, Outcome, QueuedTransaction, StepSize};
use super::kill_switch::KillSwitch;
use super::long_steps::LongStep;
use super::withdrawn::drop_withdrawn;
use super::{FETCH_SHORT, RETRY_PAUSE, Registers};
use crate::failure::{Failure, FailureKind};
use crate::keyspace::RegisterName;
use crate::keyspace::backpressure::LongPermit;
use crate::procedure_limits;
use crate::{lock, reply_budget};

/// Between the reads of a key that has just expired, while a full disk refuses its deletion.
const EXPIRY_PAUSE: Duration = Duration::from_millis(100);

/// A short reservation would hardly cover a slower step, so beside another writer it might never commit.
const SHORT_TIME_MAX: Duration = Duration::from_secs(1);

/// No short reservation covers a longer run. In a bundle all other keys would wait behind its tries.
const RESERVED_RUN_MAX: Duration = Duration::from_secs(2);
const OVERRUNS_MAX: usize = 2;

/// A long step starts again if it loses its reservation or its pages, as in a failover.
const LONG_RUNS_MAX: usize = 5;

/// A transaction that needs more bytes of pages becomes a long step, which need not keep them all.
const SHORT_FETCHED_LEN_MAX: usize = 64 << 20;

const OUTPACED: Failure = Failure::of(
    FailureKind::Conflict,
    "TRYAGAIN nothing was done: the step takes over 2 s, and other servers change its database meanwhile. Split it",
);

impl Registers {
    /// The outcomes of a prefix of `queue`, after at most one write. The rest stay for the next call, so without any
    /// outcome all run again. A write sets `portions_owed` to what should be [purged](super::purge) after it.
    pub(super) async fn decide(
        &self,
        name: &RegisterName,
        queue: &mut VecDeque<QueuedTransaction>,
        portions_owed: &mut usize,
    ) -> Vec<Outcome> {
        drop_withdrawn(queue);
        let Some(first) = queue.front() else { return Vec::new() };
        let switch =
            (first.size == StepSize::Long).then(|| self.long_steps.list(name.db, &first.transaction));
        let outcomes = self.run_and_commit(name, queue, switch.as_deref(), portions_owed).await;
        // A script that is killed while it waits must not run again.
        if let Some(Err(killed)) = switch.map(|switch| switch.refuse_kills()) {
            return vec![Err(killed)];
        }
        let is_held = matches!(&outcomes[..], [Err(failure), ..] if failure.kind() == FailureKind::Held);
        if !is_held || self.long_steps.is_stopping() {
            return outcomes;
        }
        // They wait for another front end's long step, and take nothing that other keys need. They ask again with a
        // reservation, which is shorter than their commit.
        lock(&self.forecasts).put(name, Forecast::CONTENDED);
        sleep(RETRY_PAUSE).await;
        Vec::new()
    }

    async fn run_and_commit(
        &self,
        name: &RegisterName,
        queue: &mut VecDeque<QueuedTransaction>,
        switch: Option<&KillSwitch>,
        portions_owed: &mut usize,
    ) -> Vec<Outcome> {
        let permit = match self.wait_for_memory(name, queue).await {
            Ok(permit) => permit,
            Err(failure) => return vec![Err(failure); queue.len()],
        };
        let register = name.register(&self.cluster, permit.as_ref().map(|permit| permit.timeout));
        let forecast = lock(&self.forecasts).take(name);
        let (mut transaction, long_step) = if let Some(switch) = switch {
            // It has memory of its own, and the long values of other keys must not wait for it.
            drop(permit);
            let long_step = match self.long_steps.begin(switch).await {
                Ok(long_step) => long_step,
                Err(failure) => return vec![Err(failure)],
            };
            let mut transaction = register.transaction(forecast);
            transaction.make_long(queue[0].transaction.may_write());
            (transaction, Some(long_step))
        } else {
            (register.unless_held().transaction(forecast), None)
        };
        let mut overruns = 0;
        let mut long_runs = 0;
        loop {
            long_runs += usize::from(long_step.is_some());
            if long_runs > LONG_RUNS_MAX {
                return vec![Err(OUTPACED)];
            }
            self.take_arrivals(name, queue);
            // A read is current only for those that have arrived before it begins. So only they fail with it.
            let before_read = queue.len();
            let snapshot = match transaction.read().await {
                Ok(snapshot) => snapshot,
                Err(error) => return vec![Err(error.into()); before_read],
            };
            // The latecomers may still share the commit, which saves them a sync.
            self.take_arrivals(name, queue);
            let batch = Arc::new(self.next_batch(name, queue, snapshot, before_read));
            let began = Instant::now();
            let ran = tokio::select! {
                biased;
                ran = self.run_once(&mut transaction, long_step.as_ref(), &batch) => ran,
                () = self.until_first_withdrawn(name, queue), if long_step.is_some() => Ok(None),
            };
            if queue[0].is_withdrawn() {
                // This releases the register.
                drop(transaction.end(batch.snapshot.slot.clone(), Changes::default()).await);
                return Vec::new();
            }
            let is_too_slow =
                began.elapsed() > SHORT_TIME_MAX && long_step.is_none() && self.has_long_steps();
            let ran = match ran {
                Ok(Some(ran)) => ran,
                // The owners have swept the snapshot meanwhile, and would sweep the next one too.
                Ok(None) if is_too_slow => return run_again_outpaced(queue, batch.transactions.len()),
                // The snapshot was a guess, or is out of date.
                Ok(None) => continue,
                Err(failure) => {
                    return self.fail_or_separate(&batch, queue, batch.transactions.len(), failure);
                }
            };
            if let [Err(failure)] = &ran.outcomes[..]
                && failure.kind() == FailureKind::Oversized
                && long_step.is_none()
                && self.has_long_steps()
            {
                return run_again(queue, 1, StepSize::Long);
            }
            let Ran {
                slot, changes, mut outcomes, took, has_used_time, has_only_read, has_fresh_expiry, ..
            } = ran;
            overruns +=
                usize::from(batch.snapshot.is_bundle && took > RESERVED_RUN_MAX && !self.has_long_steps());

            let ended = transaction.end(slot, changes).await;
            if has_only_read && is_for_full_disk(&ended) {
                // Only expired keys were to be deleted. They may stay once no server can take them for live.
                if !has_fresh_expiry {
                    outcomes.truncate(batch.older_len);
                    return outcomes;
                }
                // Until then this reader waits. In a shared batch, it first gets one of its own below.
                if batch.is_alone {
                    sleep(EXPIRY_PAUSE).await;
                    return Vec::new();
                }
            }
            let Some(ended) = self.await_outcome(name, &mut transaction, ended, queue, &mut outcomes).await
            else {
                return Vec::new();
            };
            match ended {
                Ok(Some(_)) => {
                    *portions_owed = ran.portions_owed;
                    self.expired_keys.fetch_add(ran.expired_count, Ordering::Relaxed);
                    // The next batch probably needs the time too, which a guess lacks.
                    let forecast = transaction.into_forecast();
                    let forecast = if has_used_time { forecast.without_guess() } else { forecast };
                    lock(&self.forecasts).put(name, forecast);
                    return outcomes;
                }
                Ok(None) if is_too_slow => return run_again_outpaced(queue, outcomes.len()),
                Ok(None) if overruns >= OVERRUNS_MAX && outcomes.len() == 1 => return vec![Err(OUTPACED)],
                Ok(None) if overruns >= OVERRUNS_MAX => {
                    return self.fail_or_separate(&batch, queue, outcomes.len(), OUTPACED);
                }
                // The snapshot was out of date, so the batch runs again.
                Ok(None) => {}
                // The commit was too large, or the disk takes only some kinds of writes.
                Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::DiskFull) => {
                    return self.fail_or_separate(&batch, queue, outcomes.len(), error.into());
                }
                // The owners are away, so each would meet the same error alone.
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

    fn next_batch(
        &self,
        name: &RegisterName,
        queue: &VecDeque<QueuedTransaction>,
        snapshot: RegisterSnapshot,
        before_read: usize,
    ) -> Batch {
        let is_alone = queue[0].size != StepSize::Shared;
        let is_long = queue[0].size == StepSize::Long;
        let others = queue.iter().take(if is_alone { 1 } else { JOBS_MAX }).skip(1);
        let others = others.take_while(|queued| queued.size == StepSize::Shared && !queued.is_withdrawn());
        let shared = queue.front().into_iter().chain(others);
        let batch = Batch {
            key: name.key.clone(),
            transactions: shared.map(|queued| queued.transaction.clone()).collect(),
            // A guess is from before all of them.
            older_len: if snapshot.is_guess { 0 } else { before_read },
            snapshot,
            is_alone,
            has_streams: self.has_streams(),
            may_become_long: !is_long && self.has_long_steps(),
            procedure_limits: if is_long { procedure_limits::long() } else { procedure_limits::short() },
        };
        self.transacted_len.saw(batch.value_len());
        batch
    }

    /// Runs a batch on the present snapshot. `None` if it needs a newer one.
    async fn run_once(
        &self,
        transaction: &mut Transaction,
        long_step: Option<&LongStep<'_>>,
        batch: &Arc<Batch>,
    ) -> Result<Option<Ran>, Failure> {
        if let Some(long_step) = long_step {
            // Boxed, so that this rare path does not enlarge every register's task.
            return Box::pin(long_step.run(transaction, batch.clone())).await;
        }
        let may_become_long = self.has_long_steps();
        let is_single = batch.transactions.len() == 1;
        transaction.set_fetched_len_max(Some(SHORT_FETCHED_LEN_MAX).filter(|_| may_become_long && is_single));
        let commands_max = self.long_steps.limits.short_commands_max;
        let limited =
            |pages: RunPages| if may_become_long { pages.with_commands_max(commands_max) } else { pages };
        let ran = transaction.run(|pages| self.run_batch(batch.clone(), pages.map(limited))).await?;
        Ok(ran.transpose()?)
    }

    /// Handles a failure after which the first `len` transactions have had no effect. If they are several, none has an
    /// outcome yet, and each runs again alone.
    fn fail_or_separate(
        &self,
        batch: &Batch,
        queue: &mut VecDeque<QueuedTransaction>,
        len: usize,
        failure: Failure,
    ) -> Vec<Outcome> {
        let may_fit_long_step = failure.kind() == FailureKind::Oversized && self.has_long_steps();
        if len == 1 && may_fit_long_step && queue[0].size != StepSize::Long {
            run_again(queue, len, StepSize::Long)
        } else if len == 1 && (batch.is_alone || !batch.snapshot.is_bundle) {
            vec![Err(failure)]
        } else {
            // In a bundle, even one may have shared its batch with a purge.
            run_again(queue, len, StepSize::Alone)
        }
    }

    /// Runs a batch once, on a worker if that may take long.
    async fn run_batch(
        &self,
        batch: Arc<Batch>,
        mut pages: Option<RunPages>,
    ) -> Result<Result<Ran, CommandError>, Miss> {
        let began = Instant::now();
        if let Some(work_left) = batch.inline_work_left() {
            // Only the run itself can tell how many pages it touches.
            pages = pages.map(|pages| pages.with_work_max(work_left));
            let ran = batch.run(pages.as_ref(), began);
            if !pages.as_ref().is_some_and(RunPages::is_over_budget) {
                return ran;
            }
            pages = pages.map(|pages| pages.with_work_max(usize::MAX));
        }
        let shared = batch.clone();
        let ran = self.work_queue.run(move || shared.run(pages.as_ref(), began)).await;
        ran.unwrap_or_else(|failure| Ok(Ok(batch.failed(failure))))
    }
}

fn is_for_full_disk(ended: &Result<Option<u64>, Error>) -> bool {
    matches!(ended, Err(Error::Unavailable(report) | Error::Unknown(report)) if report.has_full_disk())
}

/// Of several transactions, only the slow one should become long.
fn run_again_outpaced(queue: &mut VecDeque<QueuedTransaction>, len: usize) -> Vec<Outcome> {
    run_again(queue, len, if len == 1 { StepSize::Long } else { StepSize::Alone })
}

/// Leaves the first `len` transactions without an outcome, for another try.
fn run_again(queue: &mut VecDeque<QueuedTransaction>, len: usize, size: StepSize) -> Vec<Outcome> {
    for queued in queue.iter_mut().take(len) {
        queued.size = size;
    }
    Vec::new()
}
