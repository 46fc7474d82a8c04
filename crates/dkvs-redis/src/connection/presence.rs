//! Notices a client that leaves while its commands wait, as they do behind a large script or in an outage.
//!
//! The end of its input does not prove that a client is gone: it may have closed only its sending side. So its commands
//! continue and get their replies. If it has timed out on writes, it may come back with them, so
//! [newcomers](super::newcomers) wait meanwhile. The connection keeps its slot in the connection limit only until a new
//! client needs it. Then it is *displaced*: it loses its socket, and its writes continue without one.
//!
//! That holds only for a healthy server. Around an [absence](dkvs_driver::absence), a client that has closed has
//! probably failed over, so its connection ends at once. That withdraws its writes wherever they wait.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use dkvs_driver::absence::{self, GRACE};
use dkvs_tls::Stream;
use dkvs_transaction::failure::Failure;
use futures::poll;
use tokio::time::{Instant, timeout, timeout_at};

use super::transport::Transport;
use super::{Connection, End};
use crate::peers::held_up::LeftBehind;
use crate::session::Replies;

/// The socket is watched once the requests have waited this long. A client that closes it earlier is not considered
/// timed out, because few clients have a timeout below 100 ms.
pub(super) const WATCHED_AFTER: Duration = Duration::from_millis(80);

/// The approximate memory of a connection, without its requests.
const CONNECTION_LEN: usize = 8 << 10;

/// What a connection knows of its client.
pub(super) struct Presence {
    state: ClientState,
    /// When the socket last had new requests.
    arrived: Instant,
    /// When the client last proved that it has not failed over.
    confirmed: Instant,
    has_unanswered_write: bool,
    /// Set while the client has timed out on writes, and the connection makes no progress with them.
    left_behind: Option<Box<LeftBehind>>,
    /// When to start watching the socket for the requests that have no reply yet.
    watched_from: Option<Instant>,
    /// Whether the socket was still open when watching began, so that a later close may be a timeout.
    has_waited: bool,
    /// The approximate memory of the unanswered requests that no budget covers.
    requests_len: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ClientState {
    Present,
    /// The client has closed its sending side, but may still read.
    Left,
    /// The client has reset the connection. Replies cannot reach it, but some of its requests may still be unread.
    Reset,
    /// The connection has given up its socket.
    Displaced,
}

impl Presence {
    pub(super) fn new() -> Self {
        Self {
            state: ClientState::Present,
            arrived: Instant::now(),
            confirmed: absence::opened_at(),
            has_unanswered_write: false,
            left_behind: None,
            watched_from: None,
            has_waited: false,
            requests_len: 0,
        }
    }

    pub(super) fn note_arrival(&mut self) {
        self.arrived = Instant::now();
    }

    pub(super) fn has_left(&self) -> bool {
        self.state != ClientState::Present
    }

    /// Whether replies can no longer reach the client.
    pub(super) fn is_unreachable(&self) -> bool {
        matches!(self.state, ClientState::Reset | ClientState::Displaced)
    }

    pub(super) fn has_unanswered_write(&self) -> bool {
        self.has_unanswered_write
    }

    pub(super) fn note_write(&mut self) {
        self.has_unanswered_write = true;
    }

    /// Notes that commands have ended. A bulk load whose client has closed its sending side then holds up nobody.
    pub(super) fn note_progress(&mut self) {
        self.left_behind = None;
    }

    /// Notes that all requests so far have their replies.
    pub(super) fn note_answered(&mut self) {
        self.watched_from = None;
        self.has_waited = false;
        self.has_unanswered_write = false;
    }

    pub(super) fn note_requests(&mut self, len: usize) {
        self.requests_len = len;
    }
}

impl Connection {
    /// Awaits a command, and watches for the client's disconnect if that takes long. The connection may end meanwhile.
    pub(super) async fn attend<A>(&mut self, command: impl Future<Output = A>) -> A {
        let mut command = pin!(command);
        if let Poll::Ready(done) = poll!(&mut command) {
            return done;
        }
        let watched_from = *self.presence.watched_from.get_or_insert_with(|| Instant::now() + WATCHED_AFTER);
        if let Ok(done) = timeout_at(watched_from, &mut command).await {
            return done;
        }
        tokio::select! {
            biased;
            done = command => done,
            // Boxed, so that this rare path does not enlarge every connection's future.
            done = Box::pin(self.watch_client()) => done,
        }
    }

    /// Makes sure that the client is still there before a write starts, if the server was absent lately. Returns the
    /// write's error if that would take too long.
    pub(super) async fn confirm_client(&mut self) -> Result<Option<Failure>, End> {
        if !self.session.front_end().absences().is_recent() {
            return Ok(None);
        }
        // Boxed, so that this rare path does not enlarge every connection's future.
        Box::pin(self.confirm_after_absence()).await
    }

    async fn confirm_after_absence(&mut self) -> Result<Option<Failure>, End> {
        let absences = self.session.front_end().absences().clone();
        let Presence { arrived, confirmed, .. } = self.presence;
        let has_left_in_absence = self.presence.has_left() && absences.has_delayed(arrived);
        if has_left_in_absence
            || absences.doubts(confirmed) && timeout(GRACE, self.until_closed()).await.is_ok()
        {
            self.drop_writes();
            return Err(End::Closed);
        }
        let is_cleared = tokio::select! {
            biased;
            is_cleared = absences.await_clearance(arrived) => is_cleared,
            () = self.until_closed() => {
                self.drop_writes();
                return Err(End::Closed);
            }
        };
        if !is_cleared {
            return Ok(Some(Failure::AFTER_ABSENCE));
        }
        self.presence.confirmed = Instant::now();
        Ok(None)
    }

    /// Ends a connection whose client has closed it during an absence.
    fn drop_writes(&self) {
        self.session.front_end().note_late_writes();
        self.session.client.closed.cancel();
    }

    /// Notes that the client has reset the connection.
    pub(super) fn note_reset(&mut self) {
        if self.presence.state != ClientState::Displaced {
            self.presence.state = ClientState::Reset;
            self.session.front_end().clients.note_left(&self.session.client);
        }
    }

    /// Notes that the client has closed its sending side.
    pub(super) fn note_left(&mut self) {
        if self.presence.state == ClientState::Present {
            self.presence.state = ClientState::Left;
            self.session.front_end().clients.note_left(&self.session.client);
        }
    }

    /// Handles the client's disconnect. Never returns, and can be dropped and called again at any point.
    async fn watch_client<A>(&mut self) -> A {
        if self.presence.state == ClientState::Present {
            let is_open = poll!(pin!(self.until_closed())).is_pending();
            self.presence.has_waited |= is_open;
            self.until_closed().await;
            self.note_left();
            let has_timed_out = self.presence.has_waited && self.session.replies == Replies::On;
            if has_timed_out && self.may_have_writes() {
                let held_up = &self.session.front_end().peers.held_up;
                let left_behind = held_up.add(self.session.caller.db, self.session.client.id);
                self.presence.left_behind = Some(Box::new(left_behind));
            }
        }
        let absences = self.session.front_end().absences().clone();
        let arrived = self.presence.arrived;
        tokio::select! {
            biased;
            () = absences.until_delayed(arrived), if self.may_have_writes() => self.drop_writes(),
            () = self.yield_slot() => {}
        }
        pending().await
    }

    /// Gives up the socket once a new client needs its slot. Never returns.
    async fn yield_slot(&mut self) {
        if self.presence.state != ClientState::Displaced {
            self.session.client.displaced.cancelled().await;
            self.give_up_socket().await;
            if !self.keeps_writes() {
                // The connection ends. Its transactions leave their queues, since nobody waits for them.
                self.session.client.closed.cancel();
            }
        }
        pending::<()>().await;
    }

    /// Reads the last requests, and closes the socket.
    async fn give_up_socket(&mut self) {
        let Self { stream, backlog, session, .. } = self;
        let budget = &session.front_end().budget;
        while matches!(poll_fn(|cx| backlog.poll_fill(stream, budget, cx)).await, Ok(1..)) {}
        self.stream = Stream::Left(Transport::Right(Box::new(tokio::io::empty())));
        self.presence.state = ClientState::Displaced;
    }

    /// Whether a connection without a socket has writes left, and can reserve the memory to finish them.
    fn keeps_writes(&mut self) -> bool {
        // An `EXEC` that runs its commands one by one must not stop halfway.
        self.session.caller.is_in_exec || self.may_have_writes() && self.try_keep_requests()
    }

    fn may_have_writes(&self) -> bool {
        self.presence.has_unanswered_write || !self.input.is_empty() || self.backlog.len() > 0
    }

    /// Reserves memory for the requests of a disconnected client, unless they already have some. Returns whether they
    /// do now.
    fn try_keep_requests(&mut self) -> bool {
        let front_end = self.session.front_end();
        let len = CONNECTION_LEN + self.presence.requests_len + self.backlog.len();
        self.request_bytes = self.request_bytes.take().or_else(|| front_end.request_bytes.try_keep(len));
        let is_kept = self.request_bytes.is_some();
        if !is_kept {
            front_end.note_dropped_writes();
        }
        is_kept
    }
}
