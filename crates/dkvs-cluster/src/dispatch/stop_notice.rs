//! Tracks how long a stopping server must keep its port open to refuse requests.
//!
//! A refusal shows a client that nothing was done, whereas a closed port leaves the outcome unknown. So a stopping
//! server keeps refusing requests for as long as a client may assume that it is up:
//!
//! ```text
//!   client   ping ─────── edits without a ping ───────┤ must ping again
//!   server     └─ answers ── stops ── refuses ─────────────── in transit ──┤ closes
//! ```
//! That time is the *notice period*. It works like a lease: it ends by itself, so it depends on no message that could
//! be lost. An idle server has promised none, and stops at once.

use std::cell::Cell;
use std::time::Duration;

use dkvs_net::STOP_NOTICE;
use dkvs_proto::message::Request;
use dkvs_proto::message::client::ClientRequest;
use tokio::time::Instant;

/// The time allowed for a client's last request to arrive, even from far away or after some retransmissions.
const TRANSIT: Duration = Duration::from_millis(500);

/// The notice period after writes other than edits. Their clients fail over even without a refusal, but only after a
/// timeout. A refusal spares a steady writer that wait.
const WRITER_NOTICE: Duration = Duration::from_millis(200);

pub(crate) struct StopNotice {
    until: Cell<Instant>,
}

impl StopNotice {
    pub(crate) fn new() -> Self {
        Self { until: Cell::new(Instant::now()) }
    }

    /// Extends the notice period for a request that has arrived.
    pub(crate) fn note(&self, request: &Request) {
        let is_edit = matches!(request, Request::Client(ClientRequest::Edit(_)));
        // A client's ping is a read of no keys.
        let is_ping =
            matches!(request, Request::Client(ClientRequest::ReadMany(read)) if read.keys.is_empty());
        if is_edit || is_ping {
            self.extend(STOP_NOTICE + TRANSIT);
        } else if !request.is_idempotent() {
            self.extend(WRITER_NOTICE);
        }
    }

    /// How long a server that stops now must keep refusing requests.
    pub(crate) fn left(&self) -> Duration {
        self.until.get().saturating_duration_since(Instant::now())
    }

    fn extend(&self, time: Duration) {
        self.until.set(self.until.get().max(Instant::now() + time));
    }
}
