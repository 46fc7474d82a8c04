//! The state of the [link](crate::link) to one server, which the calls and the link's task share.
//!
//! The link's queue holds only ids. So a request gets its lease when it is sent, and an abandoned request is never
//! sent.
//!
//! TCP takes minutes to notice a lost path. So a caller that waits for a link pings it, and closes it if no byte
//! arrives.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;
use std::time::Duration;

use dkvs_proto::limits::LINK_BODY_LEN_MAX;
use tokio::time::Instant;

use super::Body;
use super::call::Woken;
use crate::link::queue::SendQueue;
use crate::seal::channels::ChannelInfo;

/// The pause between a link's failure and the next attempt.
const REOPEN_PAUSE: Duration = Duration::from_millis(200);

/// The link to one server, if there is one.
#[derive(Default)]
pub(super) struct LinkState {
    pub(super) link: Option<Link>,
    /// The time from which a *long* call, one that does not fit a datagram, may open a link. The first long call only
    /// sets this, because it may be the only one.
    opens_from: Option<Instant>,
}

pub(super) struct Link {
    /// Distinguishes this link from earlier links to the server, whose tasks may still run.
    pub(super) number: u64,
    /// The random id of the server's process. `None` for a local link.
    session: Option<u64>,
    /// Whether the server has answered the first ping.
    pub(super) is_open: bool,
    /// Whether the link's encryption keys have reached their limit of age or bytes. The link then accepts no new calls.
    pub(super) is_retired: bool,
    pub(super) queue: SendQueue<u64>,
    pub(super) wants_ping: bool,
    /// When a ping was requested, if no byte has arrived since.
    pub(super) unanswered_since: Option<Instant>,
    pub(super) task: Option<Waker>,
}

/// Identifies a link to its task.
#[derive(Clone, Copy, Debug)]
pub(super) struct LinkId {
    pub(super) to: SocketAddr,
    pub(super) number: u64,
}

impl LinkState {
    pub(super) fn is_absent(&self) -> bool {
        self.link.is_none()
    }

    pub(super) fn is_open(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.is_open && !link.is_retired)
    }

    /// Whether a request should be sent on the link. A link on TCP also needs a `channel`, from a handshake by UDP with
    /// the same server process, because the lease is stated on the clock that the handshake reports.
    pub(super) fn carries(&self, body: &Body, is_short: bool, channel: Option<ChannelInfo>) -> bool {
        self.link.as_ref().is_some_and(|link| match link.session {
            None => matches!(body, Body::Message { .. }),
            Some(session) => {
                let is_same = channel.is_some_and(|channel| channel.session == session);
                self.is_open() && is_same && !is_short && body.len() <= LINK_BODY_LEN_MAX
            }
        })
    }

    /// Whether the link leads to another process than the one with this session.
    pub(super) fn leads_elsewhere(&self, session: u64) -> bool {
        self.link.as_ref().and_then(|link| link.session).is_some_and(|own| own != session)
    }

    pub(super) fn unanswered_since(&self) -> Option<Instant> {
        self.link.as_ref()?.unanswered_since
    }

    pub(super) fn push(&mut self, id: u64, len: usize, woken: &mut Woken) {
        if let Some(link) = &mut self.link {
            link.queue.push(len, id);
            woken.extend(link.task.take());
        }
    }

    /// Pings a link on TCP, unless an earlier ping is still unanswered.
    pub(super) fn ping(&mut self, now: Instant, woken: &mut Woken) {
        if let Some(link @ Link { session: Some(_), is_open: true, unanswered_since: None, .. }) =
            &mut self.link
        {
            link.wants_ping = true;
            link.unanswered_since = Some(now);
            woken.extend(link.task.take());
        }
    }

    pub(super) fn close(&mut self, now: Instant, woken: &mut Woken) {
        let is_retired = self.link.as_ref().is_some_and(|link| link.is_retired);
        woken.extend(self.link.take().and_then(|link| link.task));
        // A retired link has not failed, so its successor may open at once.
        self.opens_from = Some(if is_retired { now } else { now + REOPEN_PAUSE });
    }

    /// Notes a long call without a link. Returns whether it is time to open one.
    pub(super) fn note_long_call(&mut self, now: Instant) -> bool {
        let is_due = self.opens_from.is_some_and(|from| now >= from);
        self.opens_from.get_or_insert(now);
        is_due && self.is_absent()
    }

    pub(super) fn begin(&mut self, to: SocketAddr, session: Option<u64>) -> LinkId {
        static LINKS: AtomicU64 = AtomicU64::new(0);
        let number = LINKS.fetch_add(1, Ordering::Relaxed);
        let is_local = session.is_none();
        self.link = Some(Link {
            number,
            session,
            is_open: is_local,
            is_retired: false,
            queue: SendQueue::default(),
            wants_ping: !is_local,
            unanswered_since: None,
            task: None,
        });
        LinkId { to, number }
    }
}
