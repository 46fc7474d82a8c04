//! Keeps one wrong clock from ending a value for its watchers.
//!
//! A read hides expired values by the clock of one server. So a feed takes its word only if a quorum of the owners has
//! told the same, or if this client's own clock does not contradict it. An expiry that was false all the same, as at
//! the start of a watch, is taken back: the value shows again.

use dkvs_core::causal::hlc::WallMs;

use crate::client::core::ClientCore;
use crate::quorum_keys::got::Got;

/// Clocks that are right differ by less.
const CLOCK_ERROR_MS: u64 = 2_000;

impl ClientCore {
    /// No right clock shows a later time yet. A value that expires after it is still alive.
    pub(super) fn expiry_horizon(&self) -> WallMs {
        self.wall_ms().saturating_add(CLOCK_ERROR_MS)
    }
}

/// Whether a get has hidden a value that expires beyond the `horizon`.
pub(super) fn is_premature(got: &Got, horizon: WallMs) -> bool {
    got.versions().iter().any(|version| version.has_expired() && version.expires > Some(horizon))
}

/// The number of values that no right clock takes for expired.
pub(super) fn surely_live(got: &Got, horizon: WallMs) -> usize {
    let values = got.versions().iter().filter(|version| version.value.is_some());
    values.filter(|version| version.expires.is_none_or(|expires| expires > horizon)).count()
}
