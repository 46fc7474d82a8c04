//! Keeps one server's wrong clock from expiring a value for its watchers.
//!
//! A read hides expired values by the time of one server, which may be wrong while that server cannot compare its
//! clock with others. So a *feed*, the task that follows a watched key, accepts an expiry only if a quorum of
//! the owners has reported it, or if this client's own clock does not contradict it. If a false expiry gets through
//! anyway, as at the start of a watch, it is reverted later: the value reappears.

use dkvs_core::causal::hlc::WallMs;

use crate::driver::Driver;
use crate::quorum_keys::got::Got;

/// Correct clocks differ by less than this.
const CLOCK_ERROR_MS: u64 = 2_000;

impl Driver {
    /// The latest time that a correct clock can show now. A value that expires after it is certainly still alive.
    pub(super) fn expiry_horizon(&self) -> WallMs {
        self.wall_ms().saturating_add(CLOCK_ERROR_MS)
    }
}

/// Whether a get has hidden a value that expires beyond the `horizon`.
pub(super) fn is_premature(got: &Got, horizon: WallMs) -> bool {
    got.versions().iter().any(|version| version.has_expired() && version.expires > Some(horizon))
}

/// The number of values that no correct clock considers expired.
pub(super) fn surely_live(got: &Got, horizon: WallMs) -> usize {
    let values = got.versions().iter().filter(|version| version.value.is_some());
    values.filter(|version| version.expires.is_none_or(|expires| expires > horizon)).count()
}
