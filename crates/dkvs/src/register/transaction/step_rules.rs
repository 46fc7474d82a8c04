//! How a short and a [long](super::long_step) step reserve their register and count their timeout. The rest of a
//! transaction follows the rules that it is given. A *run* is one execution of the step's code.

use std::time::Duration;

use dkvs_core::causal::record::OpId;
use dkvs_proto::message::register::Action;
use tokio::time::Instant;

use super::TransactionRun;
use super::long_step::{LongRunState, long_reservation};
use crate::register::Register;

/// The time of this many short runs is not charged to the timeout, which should bound only the wait for the cluster.
const UNTIMED_RUNS: usize = 3;

/// How one kind of step reserves its register, runs and commits.
pub(super) struct StepRules {
    /// Makes the request that reserves the register.
    pub(super) reservation: fn(op: OpId, hold_ms: u16) -> Action,
    /// Starts the renewals of the reservation and of the pages' pins, if this kind of step needs them.
    pub(super) start_renewals: fn(&Register, &TransactionRun) -> Option<Box<LongRunState>>,
    /// Returns the time from which the timeout counts after a run. `runs` includes that run.
    pub(super) timeout_start: fn(start: Instant, run_time: Duration, runs: usize) -> Instant,
    /// Whether a commit names pages that were uploaded earlier, which the owners may have swept since.
    pub(super) uploads_pages: bool,
}

/// A short step reserves the register once, and its commit carries all its new pages.
pub(super) static SHORT: StepRules = StepRules {
    reservation: |op, hold_ms| Action::ReserveStored { op, hold_ms },
    start_renewals: |_, _| None,
    timeout_start: |start, run_time, runs| if runs <= UNTIMED_RUNS { start + run_time } else { start },
    uploads_pages: false,
};

/// A long step renews its reservation, uploads pages while it runs, and gets a whole timeout for its commit.
pub(super) static LONG: StepRules = StepRules {
    reservation: |op, _| long_reservation(op),
    start_renewals: |register, run| Some(Box::new(LongRunState::start(register, run))),
    timeout_start: |_, _, _| Instant::now(),
    uploads_pages: true,
};
