//! How long a server works on a client's request, and waits for other servers.
//!
//! A request names its timeout. A client that waits for progress keeps renewing the request's lease beyond that
//! timeout, and the server then works *overtime*. Only a renewal requests overtime. A lease that is long from the start
//! merely leaves time for the answer.
//!
//! # Invariants
//! - Overtime ends `timeout_max` after the request's arrival, so tombstone GC and membership changes keep their bounds.
//! - Only owners that show signs of life are waited for. Silence is noticed as early as without overtime.

use std::pin::pin;
use std::time::Duration;

use dkvs_net::{Extension, Lease};
use tokio::time::{Instant, sleep, timeout_at};

/// A tenth of the timeout is reserved for the reply to the client.
const REPORT_SHARE: u32 = 10;
const REPORT_MAX: Duration = Duration::from_millis(100);

/// Clients round their timeouts down to milliseconds.
const ROUNDING: Duration = Duration::from_millis(2);

/// Overtime is granted in increments of this length. A client retransmits at least once per increment.
pub(crate) const OVERTIME_INCREMENT: Duration = Duration::from_millis(250);

const LEASE_POLL: Duration = Duration::from_millis(10);

/// The time limits of one request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    /// When the request ends without overtime.
    pub(crate) regular: Instant,
    /// When the client gives up, unless it waits for progress.
    asked: Instant,
    /// The limits in the form that calls use. `step` is the length of the *regular time*, from the arrival to
    /// `regular`, and `limit` is the latest end of overtime.
    extension: Extension,
}

/// When a call to another server times out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallDeadline {
    pub(crate) at: Instant,
    pub(crate) extension: Option<Extension>,
}

impl Deadline {
    pub(crate) fn new(start: Instant, timeout_ms: u32, timeout_max: Duration, lease: &Lease) -> Self {
        let timeout = Duration::from_millis(timeout_ms.into()).min(timeout_max);
        let report = (timeout / REPORT_SHARE).min(REPORT_MAX);
        let extension = Extension { step: timeout - report, limit: start + (timeout_max - report) };
        let asked = lease.until().unwrap_or(start).max(start + timeout) + ROUNDING;
        Self { regular: start + extension.step, asked, extension }
    }

    /// The length of the regular time.
    pub(crate) fn span(self) -> Duration {
        self.extension.step
    }

    /// An owner that is silent for this long gets no overtime. It is shorter than the regular time, because the owner
    /// was called a little after the request arrived.
    pub(crate) fn silence_max(self) -> Duration {
        self.span() * 3 / 4
    }

    /// Whether the client is waiting beyond its timeout. A lapsed lease is tolerated for a while, because a busy client
    /// may renew it late.
    fn is_awaited(self, lease: &Lease) -> bool {
        lease.until().is_some_and(|until| until > self.asked && Instant::now() < until + self.span())
    }

    /// The end of the next increment of overtime, if the request gets one.
    pub(crate) fn overtime(self, lease: &Lease) -> Option<Instant> {
        let end = self.next_increment_end()?;
        if self.is_awaited(lease) { Some(end) } else { None }
    }

    /// Grants one more increment if a timer has fired long after it was `due`. That means that this process was paused,
    /// and could receive nothing from the client or the owners.
    pub(crate) fn after_pause(self, due: Instant) -> Option<Instant> {
        let end = self.next_increment_end()?;
        if due.elapsed() > REPORT_MAX { Some(end) } else { None }
    }

    /// The new deadline after a timer that was `due` has fired. `None` if the time is up.
    pub(crate) fn renewed(self, lease: &Lease, due: Instant) -> Option<Instant> {
        self.overtime(lease).or_else(|| self.after_pause(due))
    }

    /// The deadline for a call that begins now. The call may outlast the request, in which case the request's own timer
    /// ends it.
    pub(crate) fn of_call(self, lease: &Lease) -> CallDeadline {
        let at = if self.is_awaited(lease) {
            (Instant::now() + self.span() / 2).clamp(self.regular, self.extension.limit)
        } else {
            self.regular
        };
        CallDeadline { at, extension: Some(self.extension) }
    }

    /// Returns once the lease holds, or the time is up. A busy client may renew it after it has lapsed.
    pub(crate) async fn await_lease(self, lease: &Lease) {
        let renewed = async {
            while !lease.holds() {
                sleep(LEASE_POLL).await;
            }
        };
        self.run(lease, renewed).await;
    }

    /// Runs `work` until the time is up.
    pub(crate) async fn run<A>(self, lease: &Lease, work: impl Future<Output = A>) -> Option<A> {
        let mut work = pin!(work);
        let mut due = self.regular;
        loop {
            match timeout_at(due, &mut work).await {
                Ok(done) => return Some(done),
                Err(_) => due = self.renewed(lease, due)?,
            }
        }
    }

    fn next_increment_end(self) -> Option<Instant> {
        let now = Instant::now();
        let limit = self.extension.limit;
        if now >= limit {
            return None;
        }
        Some(limit.min(now + OVERTIME_INCREMENT))
    }
}

impl CallDeadline {
    /// Whether more than half of a request's regular time has passed.
    pub(crate) fn is_near(self) -> bool {
        self.extension.is_some_and(|extension| Instant::now() + extension.step / 2 > self.at)
    }

    /// The deadline after all extensions.
    pub(crate) fn latest(self) -> Instant {
        self.extension.map_or(self.at, |extension| extension.limit.max(self.at))
    }
}

impl From<Instant> for CallDeadline {
    fn from(at: Instant) -> Self {
        Self { at, extension: None }
    }
}
