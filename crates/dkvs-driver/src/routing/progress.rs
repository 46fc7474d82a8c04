//! Waiting for progress: the mode of the Redis front end, whose applications seldom retry.
//!
//! The timeout of an operation then bounds only silence. An operation
//! - queues in the [window](crate::routing::window) for as long as earlier ones succeed, and its time begins
//!   afterwards,
//! - waits for a server that says that it is working, and
//! - tries again after a server has shed it, or was still starting.

use std::time::Duration;

use dkvs_net::Extension;
use tokio::time::Instant;

use crate::driver::{Driver, ProgressLimits};
use crate::error::QuorumKind;

/// The pause before an overloaded server is asked again.
pub(crate) const OVERLOAD_PAUSE: Duration = Duration::from_millis(50);

/// Servers that started together with the client can vote on registers at most this long after the start.
const START_MAX: Duration = Duration::from_secs(10);

impl Driver {
    /// Lets each operation on a key take up to `operation_max` at servers that are slow, but not silent. It applies to
    /// all clones. Only the first call has an effect.
    pub fn wait_for_progress(&self, operation_max: Duration) {
        let started_by = Instant::now() + START_MAX.min(operation_max);
        self.inner.progress_limits.get_or_init(|| ProgressLimits { operation_max, started_by });
        self.window(QuorumKind::Read).wait_for_progress();
        self.window(QuorumKind::Write).wait_for_progress();
    }

    pub(crate) fn waits_for_progress(&self) -> bool {
        self.inner.progress_limits.get().is_some()
    }

    /// How far a slow server may extend the deadline of an operation that has entered the window at `start`. `None`
    /// outside a front end.
    pub fn extension(&self, start: Instant, timeout: Duration) -> Option<Extension> {
        let limits = self.inner.progress_limits.get()?;
        Some(Extension { step: timeout, limit: start + limits.operation_max.max(timeout) })
    }

    /// Returns `deadline`, or a later time while a front end's servers may still be starting.
    pub fn allow_for_start(&self, deadline: Instant) -> Instant {
        self.inner.progress_limits.get().map_or(deadline, |limits| deadline.max(limits.started_by))
    }
}
