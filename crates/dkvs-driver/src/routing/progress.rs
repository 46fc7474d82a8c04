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

/// The pause before an overloaded server is asked again.
pub(crate) const OVERLOAD_PAUSE: Duration = Duration::from_millis(50);

/// Servers that started together with the client can vote on registers at most this long after the start.
const START_MAX: Duration = Duration::from_secs(10);

/// The limits of a client that waits for progress.
#[derive(Clone, Copy)]
pub(crate) struct ProgressLimits {
    operation_max: Duration,
    started_by: Instant,
}

impl ProgressLimits {
    pub(crate) fn new(operation_max: Duration) -> Self {
        Self { operation_max, started_by: Instant::now() + START_MAX.min(operation_max) }
    }

    /// How progress extends the deadline of an operation that has entered the window at `start`.
    pub(crate) fn extension(self, start: Instant, timeout: Duration) -> Extension {
        Extension { step: timeout, limit: start + self.operation_max.max(timeout) }
    }

    /// `deadline`, or later while the servers may still be starting.
    pub(crate) fn allow_for_start(self, deadline: Instant) -> Instant {
        deadline.max(self.started_by)
    }
}
