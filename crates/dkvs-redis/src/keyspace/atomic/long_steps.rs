//! Runs a transaction that is too large for a batch, such as a script that removes a million jobs.
//!
//! Each transaction is first tried as a short step. One that has too many commands, pages or instructions for that, or
//! that other writers outpace, starts again as a *long step*:
//!
//! ```text
//!   its thread      the script ──asks──┐      ┌── goes on ──asks──┐       ┌── ends
//!   this task                          └fetch─┘                   └upload─┘          commit
//!   the proposer    reserved ── renewed ── renewed ── renewed ── renewed ──────────── decided
//! ```
//! Like a script in Redis, it holds up the other commands on its register or bundle, and no others. Unlike there, it has
//! no effect before its commit. So it can be killed at any time, and a crash leaves nothing of it.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use dkvs::register::Transaction;
use dkvs_commands::CommandError;
use dkvs_commands::tree::{LongRun, StepLimits};
use dkvs_proto::message::refused::RefusalReason;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use super::batch::{Batch, Ran};
use crate::failure::{Failure, FailureKind};
use crate::lock;
use crate::machine::long_worker::{Event, LongWorker};

/// Most long steps that run at a time, since each may take much memory.
const RUNNING_MAX: usize = 4;

const LOGGED_AFTER: Duration = Duration::from_secs(5);
const TIME_MAX: Duration = Duration::from_secs(600);

/// How often the task looks after a run that asks for nothing.
const TICK: Duration = Duration::from_millis(100);

const KILLED: Failure = Failure::fixed("ERR Script killed by user with SCRIPT KILL. It had no effect");

const TOO_LONG: Failure = Failure::of(
    FailureKind::Refused(RefusalReason::Limit),
    "ERR the step passed its limit of 10 minutes, and had no effect",
);

const STOPPED: Failure =
    Failure::of(FailureKind::Unavailable, "TRYAGAIN the server is stopping, so the long step had no effect");

/// The long steps of all threads of a front end.
pub(crate) struct LongSteps {
    pub(super) limits: StepLimits,
    permits: Arc<Semaphore>,
    /// Those that wait for a permit are among them.
    switches: Mutex<Vec<Weak<KillSwitch>>>,
    is_stopping: AtomicBool,
}

/// One transaction that has become long, through all its runs.
pub(super) struct LongStep {
    switch: Arc<KillSwitch>,
    limits: StepLimits,
    began: Instant,
    is_logged: AtomicBool,
    _permit: OwnedSemaphorePermit,
}

/// Lets others end a long step.
struct KillSwitch {
    db: u8,
    may_write: bool,
    /// Its client's error, once it is killed.
    failure: OnceLock<Failure>,
}

/// Ends a run when its task is done with it.
struct CancelOnDrop(Arc<AtomicBool>);

impl LongSteps {
    pub(super) fn new(limits: StepLimits) -> Self {
        let permits = Arc::new(Semaphore::new(RUNNING_MAX));
        Self { limits, permits, switches: Mutex::default(), is_stopping: false.into() }
    }

    /// Kills the long steps in this database, or else all. A client that may not write kills only reads. Returns
    /// whether there were any.
    pub(crate) fn kill(&self, db: u8, may_write: bool) -> bool {
        let mut switches = self.switches();
        switches.retain(|switch| may_write || !switch.may_write);
        if switches.iter().any(|switch| switch.db == db) {
            switches.retain(|switch| switch.db == db);
        }
        for switch in &switches {
            switch.failure.get_or_init(|| KILLED);
        }
        !switches.is_empty()
    }

    /// Ends the long steps, and the waits for those of other front ends. So their clients learn that nothing was done.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        for switch in self.switches() {
            switch.failure.get_or_init(|| STOPPED);
        }
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Waits until a further one may run. Fails if it is killed meanwhile.
    pub(super) async fn begin(&self, db: u8, may_write: bool) -> Result<LongStep, Failure> {
        let switch = Arc::new(KillSwitch { db, may_write, failure: OnceLock::new() });
        {
            let mut switches = lock(&self.switches);
            switches.retain(|other| other.strong_count() > 0);
            switches.push(Arc::downgrade(&switch));
        }
        if self.is_stopping() {
            return Err(STOPPED);
        }
        let mut waiting = pin!(self.permits.clone().acquire_owned());
        let _permit = loop {
            match timeout(TICK, &mut waiting).await {
                Ok(permit) => break permit.expect("nobody closes the semaphore"),
                Err(_) => switch.check()?,
            }
        };
        Ok(LongStep { switch, limits: self.limits, began: Instant::now(), is_logged: false.into(), _permit })
    }

    fn switches(&self) -> Vec<Arc<KillSwitch>> {
        lock(&self.switches).iter().filter_map(Weak::upgrade).collect()
    }
}

impl KillSwitch {
    fn check(&self) -> Result<(), Failure> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }
}

impl LongStep {
    /// Runs a batch of one transaction on the present snapshot. `None` if that is out of date.
    pub(super) async fn run(
        &self,
        transaction: &mut Transaction,
        batch: Arc<Batch>,
    ) -> Result<Option<Ran>, Failure> {
        let pages = transaction.long_pages()?;
        let limits = self.limits;
        let began = Instant::now();
        let is_cancelled = Arc::<AtomicBool>::default();
        let _cancel = CancelOnDrop(is_cancelled.clone());
        let mut worker = LongWorker::start(move |ask| {
            let pages = pages.with_long_run(LongRun::new(limits, ask, is_cancelled));
            // A long run misses no page.
            batch.run(Some(&pages), began).unwrap_or(Err(CommandError::Malformed))
        })?;
        loop {
            match timeout(TICK, worker.next()).await {
                Ok(Ok(Event::Asked(request))) => {
                    let pages = transaction.serve(request).await?;
                    worker.answer(pages);
                }
                Ok(Ok(Event::Done(ran))) => return self.check().and(ran.map(Some).map_err(Failure::from)),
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
        self.switch.check()?;
        let took = self.began.elapsed();
        if took > LOGGED_AFTER && !self.is_logged.swap(true, Ordering::Relaxed) {
            let db = self.switch.db;
            tracing::warn!(
                db,
                "a long step holds up its key or bundle; SCRIPT KILL at this server would end it"
            );
        }
        if took > TIME_MAX { Err(TOO_LONG) } else { Ok(()) }
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures::future::try_join_all;
    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn a_kill_ends_a_step_that_waits_for_a_permit_and_a_stop_ends_all() {
        let steps = LongSteps::new(StepLimits::default());
        let running = try_join_all((0..RUNNING_MAX).map(|_| steps.begin(1, true))).await.unwrap();
        let mut waiting = pin!(steps.begin(2, true));
        assert!(poll!(&mut waiting).is_pending());
        assert!(steps.kill(2, true));
        assert_eq!(waiting.await.err(), Some(KILLED));
        assert!(running.iter().all(|step| step.check().is_ok()));

        steps.stop();
        assert!(running.iter().all(|step| step.check() == Err(STOPPED)));
        assert_eq!(steps.begin(2, true).await.err(), Some(STOPPED));
    }
}
