//! Keeps a client that has timed out from sending its writes again and again, while their first copy still waits.
//!
//! Nothing tells a resend from the equal write of another client, so no write is dropped. Instead a database that is
//! [held up](crate::peers::held_up) treats all *newcomers*, the connections that were opened since, as a Redis does
//! that is busy with a script:
//!
//! | held up for | a newcomer's handshake | its writes and pipelines |
//! |---|---|---|
//! | up to five seconds | gets no reply, so a library sends nothing | join the queue |
//! | longer | is answered, so that an operator can send `SCRIPT KILL` | are refused, unless the client has left |
//!
//! A connection counts for the database that it has selected. `PING`, `SENTINEL` and `SCRIPT KILL` wait only behind a
//! handshake.

use std::pin::pin;
use std::time::Duration;

use dkvs_transaction::failure::{Failure, FailureKind};
use futures::poll;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::Connection;
use super::presence::WATCHED_AFTER;
use crate::commands::handlers::script_kill::has_long_step;
use crate::commands::spec::{Execution, Spec};
use crate::session::Replies;

/// How long a database that is held up delays handshakes. A busy Redis begins to reply after the same time.
const HANDSHAKE_DELAY_MAX: Duration = Duration::from_secs(5);

/// How much later than its client another front end may hear that a connection was closed.
const NOTICE_DELAY_MAX: Duration = Duration::from_millis(250);

const BEHIND_LONG_STEP: Failure = Failure::fixed(
    "BUSY A long step holds up the writes of this database, so new connections cannot write. Wait for its end, or \
     call SCRIPT KILL",
);

/// Without a long step, servers are slow or away. So this is the failure of an [outage](super::outage), which job
/// queues survive.
const BEHIND_SLOW_WRITE: Failure = Failure::of(
    FailureKind::Unavailable,
    "TRYAGAIN an earlier write to this database still waits for its owners, so new connections cannot write: see \
     'dkvs-client status'",
);

/// What a connection knows of the requests that have no reply yet.
#[derive(Default)]
pub(super) struct Newcomer {
    /// Whether they end with a handshake.
    is_in_handshake: bool,
    /// Set once one of them is refused. The later writes must not run without it.
    refusal: Option<Box<Failure>>,
}

impl Newcomer {
    pub(super) fn note_command(&mut self, spec: &Spec) {
        // Some libraries end their handshake with `PING`. But a health check sends nothing else.
        if spec.name != "ping" {
            self.is_in_handshake =
                matches!(spec.name, "hello" | "auth" | "select" | "info") || spec.name.starts_with("client|");
        }
    }
}

impl Connection {
    /// Delays the replies to a handshake, if that has ended in a database that is held up. All requests that have
    /// arrived must have run.
    pub(super) async fn delay_handshake(&mut self) {
        let Newcomer { is_in_handshake, .. } = std::mem::take(&mut self.newcomer);
        if is_in_handshake && self.held_up_since().is_some() {
            // Boxed, so that this rare path does not enlarge every connection's future.
            Box::pin(self.until_free()).await;
        }
    }

    /// The error for a command that is about to start or to be queued, if its database has been held up for too long.
    pub(super) async fn refusal_of_newcomer(&mut self, spec: &Spec, may_write: bool) -> Option<Failure> {
        // A read may wait until its client has left, and it would then be too late to refuse the writes behind it.
        let uses_keys = spec.uses_database() || matches!(spec.run, Execution::Watch);
        let is_lone_message = matches!(spec.name, "publish" | "spublish") && self.newcomer.refusal.is_none();
        let may_lead_to_write = may_write && !is_lone_message || uses_keys && !self.input.is_empty();
        if !may_lead_to_write {
            return None;
        }
        // The margin covers a handshake that has just been answered, although a later notice gives another age.
        let is_overdue = |since: Instant| since.elapsed() + NOTICE_DELAY_MAX >= HANDSHAKE_DELAY_MAX;
        if self.newcomer.refusal.is_none() && self.held_up_since().is_some_and(is_overdue) {
            self.newcomer.refusal = Box::pin(self.refuse_if_heard()).await.map(Box::new);
        }
        self.newcomer.refusal.as_deref().cloned()
    }

    /// Since when the selected database is held up. `None` also if the client cannot be one that has come back: it was
    /// connected before, has left, or waits for no reply.
    fn held_up_since(&self) -> Option<Instant> {
        let since = self.session.front_end().peers.held_up.since(self.session.caller.db)?;
        let is_newcomer = self.session.client.since + NOTICE_DELAY_MAX >= since;
        (is_newcomer && !self.presence.has_left() && self.session.replies == Replies::On).then_some(since)
    }

    async fn until_free(&mut self) {
        let held_up = self.session.front_end().peers.held_up.clone();
        tokio::select! {
            biased;
            () = held_up.until_free(self.session.caller.db, HANDSHAKE_DELAY_MAX) => {}
            () = self.until_gone() => {}
        }
    }

    /// Chooses the error. A client that writes and closes would never read it, so its write is not refused.
    async fn refuse_if_heard(&mut self) -> Option<Failure> {
        let deadline = Instant::now() + WATCHED_AFTER;
        let is_busy = timeout_at(deadline, has_long_step(&self.session.caller)).await == Ok(true);
        sleep_until(deadline).await;
        if poll!(pin!(self.until_closed())).is_ready() {
            self.note_left();
        }
        self.held_up_since().map(|_| if is_busy { BEHIND_LONG_STEP } else { BEHIND_SLOW_WRITE })
    }
}
