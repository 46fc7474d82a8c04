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

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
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

const TIME_MAX: Duration = Duration::from_secs(600);

/// How often the task looks after a run that asks for nothing.
const TICK: Duration = Duration::from_millis(100);

const KILLED: Failure = Failure::fixed("ERR Script killed by user with SCRIPT KILL. It had no effect");

const TOO_LONG: Failure = Failure::of(
    FailureKind::Refused(RefusalReason::Limit),
    "ERR the step passed its limit of 10 minutes, and had no effect",
);

/// The long steps of all threads of a front end.
pub(crate) struct LongSteps {
    pub(super) limits: StepLimits,
    permits: Arc<Semaphore>,
    running: Mutex<Vec<Weak<LongStep>>>,
}

/// One transaction that has become long, through all its runs.
pub(super) struct LongStep {
    db: u8,
    may_write: bool,
    limits: StepLimits,
    began: Instant,
    is_killed: AtomicBool,
    _permit: OwnedSemaphorePermit,
}

/// Ends a run when its task is done with it.
struct CancelOnDrop(Arc<AtomicBool>);

impl LongSteps {
    pub(super) fn new(limits: StepLimits) -> Self {
        Self { limits, permits: Arc::new(Semaphore::new(RUNNING_MAX)), running: Mutex::default() }
    }

    /// Kills the long steps in this database, or else all. A client that may not write kills only reads. Returns
    /// whether there were any.
    pub(crate) fn kill(&self, db: u8, may_write: bool) -> bool {
        let mut steps: Vec<_> = lock(&self.running).iter().filter_map(Weak::upgrade).collect();
        steps.retain(|step| may_write || !step.may_write);
        if steps.iter().any(|step| step.db == db) {
            steps.retain(|step| step.db == db);
        }
        for step in &steps {
            step.is_killed.store(true, Ordering::Relaxed);
        }
        !steps.is_empty()
    }

    /// Waits until a further one may run.
    pub(super) async fn begin(&self, db: u8, may_write: bool) -> Arc<LongStep> {
        let _permit = self.permits.clone().acquire_owned().await.expect("nobody closes the semaphore");
        let began = Instant::now();
        let step = Arc::new(LongStep {
            db,
            may_write,
            limits: self.limits,
            began,
            is_killed: false.into(),
            _permit,
        });
        let mut running = lock(&self.running);
        running.retain(|other| other.strong_count() > 0);
        running.push(Arc::downgrade(&step));
        step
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
        if self.is_killed.load(Ordering::Relaxed) {
            Err(KILLED)
        } else if self.began.elapsed() > TIME_MAX {
            Err(TOO_LONG)
        } else {
            Ok(())
        }
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
