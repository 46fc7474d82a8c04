//! Runs a transaction that is too large for a batch, such as a script that removes a million jobs.
//!
//! Each transaction is first tried as a *short step*, in a batch with others. One that has too many commands, pages or
//! instructions for that, or that keeps losing conflicts to other writers, starts again as a *long step*. It runs on a
//! thread of its own, while the register's async task fetches and uploads its pages. That task also *reserves* the
//! register, so that the proposer holds back other changes:
//!
//! ```text
//!   its thread      the script ──asks──┐      ┌── goes on ──asks──┐       ┌── ends
//!   this task                          └fetch─┘                   └upload─┘          commit
//!   the proposer    reserved ── renewed ── renewed ── renewed ── renewed ──────────── decided
//! ```
//! Like a script in Redis, a long step blocks the other commands on its register or bundle, and no others. Unlike in
//! Redis, it has no effect before its commit. So a script can be [killed](crate::long_step::kill_switch) until then,
//! and a crash leaves nothing of it.

pub(crate) mod kill_switch;

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dkvs_commands::CommandError;
use dkvs_commands::tree::{LongAttempt, StepLimits};
use dkvs_driver::attempt::RegisterTransaction;
use dkvs_metrics::memory::{self, Share};
use dkvs_proto::message::front_end::LongStepReport;
use dkvs_proto::message::refused::RefusalReason;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use self::kill_switch::KillSwitch;
use crate::batch::{Batch, Sealed, Thread};
use crate::failure::{Failure, FailureKind};
use crate::jobs;
use crate::machine::long_worker::{Event, LongWorker};

const TIME_MAX: Duration = Duration::from_secs(600);

/// How often the task checks on an attempt that requests no pages.
pub(crate) const TICK: Duration = Duration::from_millis(100);

const TOO_LONG: Failure = Failure::of(
    FailureKind::Refused(RefusalReason::Limit),
    "ERR the step passed its limit of 10 minutes, and had no effect",
);

const STOPPED: Failure =
    Failure::of(FailureKind::Unavailable, "TRYAGAIN the server is stopping, so the long step had no effect");

/// The long steps of all threads of a front end.
pub struct LongSteps {
    pub(crate) limits: StepLimits,
    permits: Arc<Semaphore>,
    /// The kill switches of all long steps, including those that wait because too many are running.
    switches: Mutex<Vec<Weak<KillSwitch>>>,
    next_id: AtomicU64,
    is_stopping: AtomicBool,
}

/// One transaction that has become long, through all its attempts.
pub(crate) struct LongStep<'a> {
    steps: &'a LongSteps,
    switch: &'a KillSwitch,
    began: Instant,
    _permit: OwnedSemaphorePermit,
}

/// Cancels an attempt when its task stops waiting for it.
struct CancelOnDrop(Arc<AtomicBool>);

impl LongSteps {
    pub(crate) fn new(limits: StepLimits) -> Self {
        let permits = Arc::new(Semaphore::new(memory::of_process().long_steps()));
        Self { limits, permits, switches: Mutex::default(), next_id: 0.into(), is_stopping: false.into() }
    }

    /// Describes the steps that run or wait.
    pub fn reports(&self) -> Vec<LongStepReport> {
        self.switches().iter().map(|switch| switch.report()).collect()
    }

    /// Ends the script with this id. Returns whether it is now sure to have no effect.
    pub fn kill(&self, id: u64) -> bool {
        self.switches().iter().any(|switch| switch.id == id && switch.kill())
    }

    /// Ends the long steps, and the waits for other front ends' long steps, so that their clients learn that nothing
    /// was done.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Lists a transaction among the long steps, until the result is dropped.
    pub(crate) fn list(&self, db: u8, transaction: &jobs::Transaction) -> Arc<KillSwitch> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let switch = Arc::new(KillSwitch::new(id, db, transaction));
        let mut switches = self.switches.lock();
        switches.retain(|other| other.strong_count() > 0);
        switches.push(Arc::downgrade(&switch));
        switch
    }

    /// Waits until another long step may run. Fails if the step is killed meanwhile.
    pub(crate) async fn begin<'a>(&'a self, switch: &'a KillSwitch) -> Result<LongStep<'a>, Failure> {
        let mut waiting = pin!(self.permits.clone().acquire_owned());
        loop {
            self.check(switch)?;
            if let Ok(permit) = timeout(TICK, &mut waiting).await {
                let _permit = permit.expect("nobody closes the semaphore");
                return Ok(LongStep { steps: self, switch, began: Instant::now(), _permit });
            }
        }
    }

    fn check(&self, switch: &KillSwitch) -> Result<(), Failure> {
        switch.note_running()?;
        if self.is_stopping() { Err(STOPPED) } else { Ok(()) }
    }

    fn switches(&self) -> Vec<Arc<KillSwitch>> {
        self.switches.lock().iter().filter_map(Weak::upgrade).collect()
    }
}

impl LongStep<'_> {
    /// Runs and seals a batch of one transaction on the current snapshot. `None` if the snapshot is out of date. The
    /// result may be committed, so kills are refused from then until the next attempt.
    pub(crate) async fn run(
        &self,
        transaction: &mut RegisterTransaction,
        mut batch: Batch,
    ) -> Result<Option<(Batch, Result<Sealed, CommandError>)>, Failure> {
        self.check()?;
        let pages = transaction.pages()?;
        let limits = self.steps.limits;
        let is_cancelled = Arc::<AtomicBool>::default();
        let _cancel = CancelOnDrop(is_cancelled.clone());
        let mut worker = LongWorker::start(move |ask| {
            let attempt = LongAttempt::new(limits, ask, is_cancelled);
            let pages = pages.with_long_attempt(attempt.with_value_len_max(memory::share(Share::StepValue)));
            let sealed = batch.run(&pages, Thread::Worker).and_then(|_| batch.seal(&pages, Thread::Worker));
            (
                batch,
                sealed.ok().flatten().expect("a long attempt fetches what it lacks, so it misses no page"),
            )
        })?;
        loop {
            match timeout(TICK, worker.next()).await {
                Ok(Ok(Event::Asked(request))) => {
                    let pages = transaction.serve(request).await?;
                    worker.answer(pages);
                }
                Ok(Ok(Event::Done(ran))) => {
                    self.check()?;
                    self.switch.refuse_kills()?;
                    return Ok(Some(ran));
                }
                Ok(Err(failure)) => return Err(failure),
                Err(_) => {}
            }
            self.check()?;
            if !transaction.keep_alive().await? {
                return Ok(None);
            }
        }
    }

    fn check(&self) -> Result<(), Failure> {
        self.steps.check(self.switch)?;
        if self.began.elapsed() > TIME_MAX { Err(TOO_LONG) } else { Ok(()) }
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dkvs_commands::transaction::WorkingCopy;
    use futures::future::try_join_all;
    use futures::poll;

    use super::*;
    use crate::jobs::{Job, Procedure, Returned};
    use crate::long_step::kill_switch::KILLED;

    struct AnyScript;

    impl Procedure for AnyScript {
        fn carried_len(&self) -> usize {
            0
        }

        fn is_read_only(&self) -> bool {
            false
        }

        fn script_sha(&self) -> Option<&str> {
            Some("sha")
        }

        fn run(&self, _: &Bytes, _: &mut WorkingCopy<'_>) -> Result<Returned, Failure> {
            unreachable!("the tests run no step")
        }
    }

    fn list(steps: &LongSteps, job: Job) -> Arc<KillSwitch> {
        steps.list(1, &jobs::Transaction::of(vec![job]))
    }

    fn script() -> Job {
        Job::Procedure(Arc::new(AnyScript))
    }

    #[tokio::test]
    async fn a_kill_ends_a_step_that_waits_for_a_permit_and_a_stop_ends_all() {
        let steps = LongSteps::new(StepLimits::default());
        let switches = Vec::from_iter((0..memory::of_process().long_steps()).map(|_| list(&steps, script())));
        let running = try_join_all(switches.iter().map(|switch| steps.begin(switch))).await.unwrap();
        let last = list(&steps, script());
        let mut waiting = pin!(steps.begin(&last));
        assert!(poll!(&mut waiting).is_pending());
        assert!(steps.kill(last.id));
        assert_eq!(waiting.await.err(), Some(KILLED));
        assert!(running.iter().all(|step| step.check().is_ok()));

        steps.stop();
        assert!(running.iter().all(|step| step.check() == Err(STOPPED)));
        assert_eq!(steps.begin(&list(&steps, script())).await.err(), Some(STOPPED));
    }

    #[tokio::test]
    async fn a_kill_and_a_commit_exclude_each_other_and_only_scripts_are_killed() {
        let steps = LongSteps::new(StepLimits::default());
        let step = list(&steps, script());
        step.refuse_kills().unwrap();
        assert!(!steps.kill(step.id));
        // The commit has met a conflict.
        step.note_running().unwrap();
        assert!(steps.kill(step.id));
        assert_eq!(step.refuse_kills(), Err(KILLED));

        let plain = list(&steps, Job::Flush);
        assert!(!steps.kill(plain.id));
        assert_eq!(plain.refuse_kills(), Ok(()));
    }
}
