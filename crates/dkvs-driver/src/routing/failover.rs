//! The failover loop: tries one server after another, and follows a membership change on the way.
//!
//! Which server comes next, and whether there may be another attempt at all, depends on the `Operation`. A put must
//! not be applied twice (`quorum_keys/coordinate.rs`). A change of a register has an id, and is repeated until its
//! deadline.

use std::sync::Arc;
use std::time::Duration;

use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_net::Extension;
use tokio::time::{Instant, sleep};

use crate::absence::{Absences, Clearance, RETRY_PAUSE};
use crate::driver::Driver;
use crate::error::{Error, OwnerReport, QuorumKind, no_server};
use crate::routing::snapshot::Snapshot;

/// An operation that one server carries out.
pub(crate) trait Operation {
    type Output;

    /// Whether a late attempt could undo later writes.
    fn may_overwrite(&self) -> bool;

    /// The server for the next attempt. `None` if there must be none.
    async fn next_server(&mut self, attempts: &mut Attempts) -> Option<ServerIndex>;

    async fn attempt(&mut self, server: ServerIndex, attempts: &mut Attempts) -> Attempt<Self::Output>;

    /// Restarts the operation on another ring.
    fn restart(&mut self, snapshot: Arc<Snapshot>, attempts: &Attempts);
}

/// How an attempt has ended.
pub(crate) enum Attempt<A> {
    Done(A),
    /// Another attempt may succeed.
    InVain,
    /// The operation may succeed on a newer ring than that of this snapshot.
    Outdated(Arc<Snapshot>, Error),
    Failed(Error),
}

/// What has happened to an operation so far.
pub(crate) struct Attempts {
    start: Instant,
    /// When the present attempt began, or the search for its server.
    phase_began: Instant,
    pub(crate) deadline: Instant,
    /// Set if signs of life from a slow server extend the deadline: the operation [waits for
    /// progress](crate::routing::progress).
    pub(crate) extension: Option<Extension>,
    /// Whether some attempt may have taken effect.
    pub(crate) maybe_done: bool,
    /// Each server's last report.
    pub(crate) reports: Vec<(ServerName, OwnerReport)>,
    /// The size of the quorum, once a server has reported that it missed it.
    pub(crate) needed: Option<usize>,
}

impl Driver {
    pub(crate) async fn fail_over<O: Operation>(
        &self,
        operation: &mut O,
        attempts: &mut Attempts,
    ) -> Result<O::Output, Error> {
        loop {
            let next = operation.next_server(attempts).await;
            // The search may have failed only because of the deadline. If that was just extended, it is repeated.
            if attempts.allow_for_slow_phase() && next.is_none() {
                continue;
            }
            let Some(server) = next else { return Err(attempts.error()) };
            if operation.may_overwrite() && self.absences().is_recent() {
                // Boxed, so that this rare path does not enlarge every operation's future.
                Box::pin(attempts.await_clearance(self.absences())).await?;
            }
            let attempt = operation.attempt(server, attempts).await;
            if matches!(attempt, Attempt::InVain | Attempt::Outdated(..)) {
                attempts.allow_for_slow_phase();
            }
            match attempt {
                Attempt::Done(output) => return Ok(output),
                Attempt::InVain => {}
                Attempt::Outdated(snapshot, error) => {
                    // The future is boxed, so that this rare path does not enlarge every operation's future.
                    let followed = Box::pin(self.follow(&snapshot, error, attempts.deadline)).await;
                    followed.map_err(|error| attempts.unless_done(error))?;
                    operation.restart(self.snapshot(), attempts);
                }
                Attempt::Failed(error) => return Err(error),
            }
        }
    }
}

impl Attempts {
    pub(crate) fn new(start: Instant, deadline: Instant) -> Self {
        Self {
            start,
            phase_began: start,
            deadline,
            extension: None,
            maybe_done: false,
            reports: Vec::new(),
            needed: None,
        }
    }

    /// Lets progress extend the deadline. Earlier phases of the operation may have been slow, so this also leaves at
    /// least most of a timeout from now.
    pub(crate) fn set_extension(&mut self, extension: Option<Extension>) {
        self.extension = extension;
        self.phase_began = Instant::now();
        self.deadline = with_most_left(self.deadline, extension, self.phase_began);
    }

    /// Restarts the timeout, if the operation waits for progress and no server has missed its quorum. Returns whether
    /// it did.
    pub(crate) fn extend(&mut self) -> bool {
        let now = Instant::now();
        let extension = self.extension.filter(|extension| self.needed.is_none() && now < extension.limit);
        let Some(extension) = extension else { return false };
        self.deadline = extension.apply(self.deadline, now);
        true
    }

    /// Holds a write back after an [absence](crate::absence), so that a front end can drop it if its client has gone.
    /// During a cut it goes on, because it may need only the servers on this side.
    async fn await_clearance(&mut self, absences: &Absences) -> Result<(), Error> {
        while !absences.is_cut_off() {
            match absences.clearance(self.start) {
                Clearance::Granted => break,
                Clearance::Wait if self.extend() || Instant::now() < self.deadline => {
                    sleep(RETRY_PAUSE).await;
                }
                Clearance::Wait | Clearance::Refused => return Err(self.error()),
            }
        }
        Ok(())
    }

    /// When the leases of all attempts so far have ended.
    pub(crate) fn leases_end(&self) -> Instant {
        self.extension.map_or(self.deadline, |extension| extension.apply(self.deadline, Instant::now()))
    }

    /// Ends a *phase*: an attempt, or the search for its server. If the phase took most of a timeout, the timeout is
    /// restarted. A phase lasts that long only if the server showed signs of life or this process was paused, and the
    /// next phase must not be charged for that. Returns whether the timeout was restarted.
    fn allow_for_slow_phase(&mut self) -> bool {
        let Some(extension) = self.extension else { return false };
        let now = Instant::now();
        let took = now - std::mem::replace(&mut self.phase_began, now);
        took > most_of(extension.step) && self.extend()
    }

    pub(crate) fn report(&mut self, server: ServerName, report: OwnerReport) {
        self.reports.retain(|(other, _)| *other != server);
        self.reports.push((server, report));
    }

    /// The error once no attempt is left.
    pub(crate) fn error(&self) -> Error {
        let mut report = no_server(self.reports.clone(), self.start);
        if let Some(needed) = self.needed {
            report.kind = if self.maybe_done { QuorumKind::Write } else { QuorumKind::Read };
            report.needed = needed;
        }
        if self.maybe_done { Error::Unknown(report) } else { Error::Unavailable(report) }
    }

    /// A server's refusal is the operation's error, unless an earlier attempt may have taken effect.
    pub(crate) fn unless_done(&self, refusal: Error) -> Error {
        if self.maybe_done { self.error() } else { refusal }
    }
}

/// Returns `deadline`. For an operation that waits for progress, it is extended to leave most of a timeout from `now`.
pub(crate) fn with_most_left(deadline: Instant, extension: Option<Extension>, now: Instant) -> Instant {
    let Some(extension) = extension else { return deadline };
    Extension { step: most_of(extension.step), ..extension }.apply(deadline, now)
}

fn most_of(timeout: Duration) -> Duration {
    timeout * 3 / 4
}
