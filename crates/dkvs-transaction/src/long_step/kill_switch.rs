//! Decides between `SCRIPT KILL` and the commit of a *long step*, a large script or transaction that blocks its
//! register. Whichever comes first excludes the other.

use dkvs_core::numbering;
use dkvs_proto::message::front_end::LongStepReport;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::failure::Failure;
use crate::jobs::Transaction;

pub(crate) const KILLED: Failure =
    Failure::fixed("ERR Script killed by user with SCRIPT KILL. It had no effect");

/// A handle through which `SCRIPT KILL` and reports can see a long step, and end it.
pub(crate) struct KillSwitch {
    pub(crate) id: u64,
    pub(crate) db: u8,
    /// `None` for a command, or a `MULTI` without a script. Those end by themselves, and cannot be killed.
    script_sha: Option<String>,
    may_write: bool,
    began: Instant,
    state: Mutex<StepState>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StepState {
    Running,
    /// The step may take effect, so kills are refused.
    Committing,
    /// The step will never take effect.
    Killed,
}

impl KillSwitch {
    pub(crate) fn new(id: u64, db: u8, transaction: &Transaction) -> Self {
        Self {
            id,
            db,
            script_sha: transaction.script_sha().map(str::to_owned),
            may_write: transaction.may_write(),
            began: Instant::now(),
            state: Mutex::new(StepState::Running),
        }
    }

    pub(crate) fn report(&self) -> LongStepReport {
        LongStepReport {
            id: self.id,
            db: self.db,
            age_ms: self.began.elapsed().as_millis().try_into().unwrap_or(u64::MAX),
            script: self.script_sha.clone().unwrap_or_default(),
            may_write: self.may_write,
        }
    }

    /// Returns whether the step is now sure to have no effect.
    pub(crate) fn kill(&self) -> bool {
        let mut state = self.state.lock();
        if self.script_sha.is_some() && *state == StepState::Running {
            tracing::warn!(
                db = numbering::number_of_stored(self.db),
                script = self.script_sha,
                "SCRIPT KILL has ended a script, without an effect"
            );
            *state = StepState::Killed;
        }
        *state == StepState::Killed
    }

    /// Records that no commit is under way, so that a kill may succeed. Fails if the step was already killed.
    pub(crate) fn note_running(&self) -> Result<(), Failure> {
        self.enter(StepState::Running)
    }

    /// Refuses all kills from now on. Fails if the step was already killed.
    pub(crate) fn refuse_kills(&self) -> Result<(), Failure> {
        self.enter(StepState::Committing)
    }

    fn enter(&self, next: StepState) -> Result<(), Failure> {
        let mut state = self.state.lock();
        if *state == StepState::Killed {
            return Err(KILLED);
        }
        *state = next;
        Ok(())
    }
}
