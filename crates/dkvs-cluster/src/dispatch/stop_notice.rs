//! The notice that a stopping server owes its clients.
//!
//! A refusal tells a client that nothing was done, and a closed port tells it nothing. So a stopping server keeps
//! refusing requests while a client may still count on it:
//!
//! ```text
//!   client   ping ─────── edits without a ping ───────┤ must ping again
//!   server     └─ answers ── stops ── refuses ─────────────── in transit ──┤ closes
//! ```
//! This is a lease, so it holds without a message that could be lost. An idle server owes nothing, and stops at once.

use std::cell::Cell;
use std::time::Duration;

use dkvs_net::STOP_NOTICE;
use dkvs_proto::message::Request;
use dkvs_proto::message::client::ClientRequest;
use tokio::time::Instant;

/// For the last request to arrive, also from far away, or after some retransmissions.
const TRANSIT: Duration = Duration::from_millis(500);

/// Other writes fail over by themselves, but only after a silence. A steady writer gets a refusal instead.
const WRITER_NOTICE: Duration = Duration::from_millis(200);

pub(crate) struct StopNotice {
    until: Cell<Instant>,
}

impl StopNotice {
    pub(crate) fn new() -> Self {
        Self { until: Cell::new(Instant::now()) }
    }

    /// Notes a request that the server has taken.
    pub(crate) fn note(&self, request: &Request) {
        let is_edit = matches!(request, Request::Client(ClientRequest::Edit(_)));
        let is_ping =
            matches!(request, Request::Client(ClientRequest::ReadMany(read)) if read.keys.is_empty());
        if is_edit || is_ping {
            self.extend(STOP_NOTICE + TRANSIT);
        } else if !request.is_idempotent() {
            self.extend(WRITER_NOTICE);
        }
    }

    /// How long a server that stops now has to go on refusing.
    pub(crate) fn left(&self) -> Duration {
        self.until.get().saturating_duration_since(Instant::now())
    }

    fn extend(&self, time: Duration) {
        self.until.set(self.until.get().max(Instant::now() + time));
    }
}
