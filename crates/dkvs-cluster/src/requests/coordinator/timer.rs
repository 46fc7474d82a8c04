//! The timer of a put or a get.
//!
//! ```text
//!   start ──── patient ────> impatient ────> deadline ──── overtime, in increments ───> time is up
//!                            stand-ins may replace         only while the client
//!                            silent owners                 still waits
//! ```
//! A request turns *impatient* when it has waited long enough to bypass silent owners. *Overtime* is the time beyond
//! its deadline; see [`crate::shared::deadline`].

use std::time::Duration;

use dkvs_net::Lease;
use tokio::time::Instant;

use crate::shared::deadline::Deadline;

/// An owner may be silent for the request's time divided by this, and for `SILENCE_MAX` at most. Then a stand-in may
/// replace it, or a forwarded put fails over.
const SILENCE_SHARE: u32 = 4;
const SILENCE_MAX: Duration = Duration::from_millis(250);

/// The start and the time limits of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Times {
    pub(super) start: Instant,
    /// The time from which stand-ins may replace silent owners, and silent relays are bypassed.
    pub(super) impatient: Instant,
    pub(super) deadline: Deadline,
}

/// Tracks when a request's next alarm is due. The caller does the sleeping, so that the puts of a batch can share one
/// sleep.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timer {
    pub(super) due: Instant,
    is_patient: bool,
}

/// A timer event for a request's state machine.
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

    /// Advances the timer; call it once `due` has passed. Returns `None` if the request is granted another increment of
    /// overtime.
    pub(super) fn fire(&mut self, times: Times, lease: &Lease) -> Option<Alarm> {
        if self.is_patient {
            self.is_patient = false;
            // Check now whether this process was paused. If a pause ended just before the deadline, the deadline's
            // timer would fire on time and not reveal it.
            let regular = times.deadline.regular;
            self.due = times.deadline.after_pause(self.due).map_or(regular, |later| later.max(regular));
            return Some(Alarm::Impatient);
        }
        let Some(later) = times.deadline.renewed(lease, self.due) else { return Some(Alarm::TimeIsUp) };
        self.due = later;
        None
    }
}
