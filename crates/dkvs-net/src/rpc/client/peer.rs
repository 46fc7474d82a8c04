//! What a caller knows about one server: its calls, its link, and how long it has been silent.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use dkvs_proto::frame::Kind;
use tokio::time::Instant;

use super::call::{Call, Lane, Woken};
use super::distance::Distance;
use super::link_state::LinkState;
use super::round_trip::RoundTrips;
use crate::link::local::Said;
use crate::udp::outbox::Outbox;

/// After this many retransmission timeouts of silence, the caller begins a new handshake, in case the server has
/// restarted and lost its keys.
const PAUSES_UNHEARD_MAX: u32 = 2;

/// Replaces `PAUSES_UNHEARD_MAX` for a busy server, in multiples of `retransmit_min`. Such a server answers late, and
/// hellos would add to its work.
const BUSY_PAUSES_UNHEARD_MAX: u32 = 20;

/// A server counts as busy for this long after its last `Busy`.
const BUSY_MEMORY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Peer {
    /// The random id of the server process that got the requests; 0 before the first handshake.
    pub(super) session: u64,
    /// When the first request was sent since the server's last frame. Any frame resets it.
    pub(super) unheard: Option<Instant>,
    /// When the server's last frame arrived, even if its call had ended.
    pub(super) heard_at: Option<Instant>,
    /// The age of `unheard` at the last check of the timers.
    pub(super) silence: Duration,
    pub(super) probed: Option<Instant>,
    pub(super) round_trips: RoundTrips,
    pub(super) distance: Option<Distance>,
    /// Until this time, unanswered requests are probably queued in the server's socket rather than lost.
    busy_until: Option<Instant>,
    /// The calls by id. They are boxed, because a map moves its values often.
    pub(super) calls: BTreeMap<u64, Box<Call>>,
    pub(super) link: LinkState,
}

impl Peer {
    /// Handles an answer, or a notice such as `Busy`. Returns whether it matched a call.
    pub(super) fn heard(
        &mut self,
        now: Instant,
        id: u64,
        said: Said,
        is_by_link: bool,
        woken: &mut Woken,
    ) -> bool {
        self.unheard = None;
        self.heard_at = Some(now);
        self.silence = Duration::ZERO;
        if matches!(said, Said::Encoded(Kind::Busy, _)) {
            self.busy_until = Some(now + BUSY_MEMORY);
        }
        self.calls.get_mut(&id).map(|call| call.heard(now, said, is_by_link, woken)).is_some()
    }

    /// Closes the link. Its calls continue without it.
    pub(super) fn close_link(&mut self, now: Instant, woken: &mut Woken) {
        self.link.close(now, woken);
        let on_link = self.calls.values_mut().filter(|call| call.lane == Lane::Link);
        for call in on_link {
            call.link_ended(woken);
        }
    }

    /// The retransmission timeout from recent calls to this server, or from `all` if there were none.
    pub(super) fn timeout(&self, all: &RoundTrips, now: Instant) -> Duration {
        self.round_trips.timeout(now).or_else(|| all.timeout(now)).unwrap_or_default()
    }

    /// The server's distance; zero until it is measured.
    pub(super) fn distance(&self) -> Duration {
        self.distance.map_or(Duration::ZERO, Distance::round_trip)
    }

    pub(super) fn is_busy(&self, now: Instant) -> bool {
        self.busy_until.is_some_and(|until| now < until)
    }

    /// Notes that a request was sent. Starts a new handshake if the server has been silent too long. `call_max` is the
    /// total time that the call may take.
    pub(super) fn note_sent(
        &mut self,
        now: Instant,
        to: SocketAddr,
        timeout: Duration,
        retransmit_min: Duration,
        call_max: Duration,
        outbox: &mut Outbox,
    ) {
        let since = *self.unheard.get_or_insert(now);
        let unheard_max = if self.is_busy(now) {
            retransmit_min * BUSY_PAUSES_UNHEARD_MAX
        } else {
            timeout * PAUSES_UNHEARD_MAX
        };
        // The distance may come from one slow handshake. It must not put off the hello until the call has failed.
        let for_distance = (self.distance() * PAUSES_UNHEARD_MAX).min(call_max / 2);
        if now - since >= unheard_max.max(for_distance) {
            outbox.greet(to);
        }
    }
}
