//! The timer of a put or a get.
//!
//! ```text
//!   start ──── patient ────> impatient ────> deadline ──── overtime, step by step ────> time is up
//!                            stand-ins may replace         only while the client
//!                            silent owners                 still waits
//! ```
//! [`crate::shared::deadline`] explains overtime.

use std::time::Duration;

use dkvs_net::Lease;
use tokio::time::Instant;

use crate::shared::deadline::Deadline;

/// An owner may be silent for a quarter of the time. Then a stand-in may replace it, or a forwarded put fails over.
const SILENCE_SHARE: u32 = 4;
const SILENCE_MAX: Duration = Duration::from_millis(250);

/// The moments in the life of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Times {
    pub(super) start: Instant,
    /// From then on, stand-ins may replace silent owners, and silent relays are bypassed.
    pub(super) impatient: Instant,
    pub(super) deadline: Deadline,
}

/// Says what is due next. The caller does the sleeping, so that the puts of a batch can share one sleep.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timer {
    pub(super) due: Instant,
    is_patient: bool,
}

/// What a request's state machine has to be told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Alarm {
    Impatient,
    TimeIsUp,
}

impl Times {
    /// The times of a request that arrives now.
    pub(super) fn new(timeout_ms: u32, timeout_max: Duration, lease: &Lease) -> Self {
        let start = Instant::now();
        let deadline = Deadline::new(start, timeout_ms, timeout_max, lease);
        let silence = (deadline.span() / SILENCE_SHARE).min(SILENCE_MAX);
        Self { start, impatient: start + silence, deadline }
    }
}

impl Timer {
    pub(super) fn new(times: Times) -> Self {
        Self { due: times.impatient, is_patient: true }
    }

    /// Call it once `due` has come. Returns `None` if the request gets a step of overtime.
    pub(super) fn fire(&mut self, times: Times, lease: &Lease) -> Option<Alarm> {
        if self.is_patient {
            self.is_patient = false;
            // A pause may end just before the deadline, whose timer would then fire on time, and show no pause.
            let regular = times.deadline.regular;
            self.due = times.deadline.after_pause(self.due).map_or(regular, |later| later.max(regular));
            return Some(Alarm::Impatient);
        }
        let Some(later) = times.deadline.renewed(lease, self.due) else { return Some(Alarm::TimeIsUp) };
        self.due = later;
        None
    }
}
