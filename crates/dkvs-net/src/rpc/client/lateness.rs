//! Detects that an answer is late, so that its caller can *hedge*, or also ask another server, long before the request
//! is retransmitted.
//!
//! Within a datacenter a round trip takes a fraction of the shortest retransmission timeout. So while calls that could
//! be hedged are in flight, the event loop checks them more often than the others.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

/// No answer is considered late before this time, because the scheduler alone may delay it that long.
const LATE_MIN: Duration = Duration::from_millis(3);

pub(super) const LATENESS_INTERVAL: Duration = Duration::from_millis(2);

/// The frequent checks continue for this long after the last call was added, because a new call does not reschedule the
/// timer.
const CHECKS_STAY: Duration = Duration::from_secs(1);

/// Recent calls whose callers could ask another server.
#[derive(Default)]
pub(super) struct Lateness {
    calls: Vec<TimedCall>,
    last_added: Option<Instant>,
}

struct TimedCall {
    late_at: Instant,
    to: SocketAddr,
    id: u64,
}

impl Lateness {
    /// Adds a call that begins `now`, to a server that usually answers within `timeout`.
    pub(super) fn add(&mut self, now: Instant, to: SocketAddr, id: u64, timeout: Duration) {
        self.calls.push(TimedCall { late_at: now + timeout.max(LATE_MIN), to, id });
        self.last_added = Some(now);
    }

    pub(super) fn wants_checks(&self, now: Instant) -> bool {
        self.last_added.is_some_and(|added| now < added + CHECKS_STAY)
    }

    /// Removes and returns the calls whose answers are due. Some of them may have ended already.
    pub(super) fn take_due(&mut self, now: Instant) -> impl Iterator<Item = (SocketAddr, u64)> {
        self.calls.extract_if(.., move |call| call.late_at <= now).map(|call| (call.to, call.id))
    }
}
