//! One call: its request, its timers, and how it ends. A *notice* is a reply of the transport itself, such as `Working`
//! or `Expired`. Any notice or answer is a *sign of life*.

use std::net::SocketAddr;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use dkvs_proto::frame::{Frame, IS_EXECUTING, Kind};
use smallvec::SmallVec;
use tokio::time::Instant;

use super::round_trip::Sample;
use super::{Body, Extension};
use crate::link::local::Said;
use crate::rpc::lease::{Lease, expires};
use crate::seal::channels::ChannelInfo;
use crate::udp::outbox::{Outbox, Pushed};

/// The time from a sign of life to the next retransmission of a parked request. The retransmission recovers a lost
/// answer.
const PARKED_PAUSE: Duration = Duration::from_secs(1);

/// After a stall of this process, the lease of a write is not renewed for this long. Its caller may have lost its own
/// client meanwhile, and needs a moment to notice that and drop the call.
pub const STALL_GRACE: Duration = Duration::from_millis(100);

/// Tasks to wake once the port's lock is released.
pub(crate) type Woken = SmallVec<[Waker; 4]>;

/// How a request travels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// The request is sent in a datagram, which is retransmitted.
    Datagram,
    /// The request is sent once, on the link. Datagrams without a body probe the server meanwhile.
    Link,
    /// A datagram without a body announces the request, which is then sent on a connection of its own.
    Announced,
}

pub(crate) enum End {
    Answered(Said),
    /// The server asks for a TCP connection.
    UseStream,
    Overloaded,
    /// The server has restarted, and the request had gone to its previous process.
    Restarted,
    /// The link that carried the request, or was to carry it, is closed.
    LinkBroken,
    /// The path MTU has dropped, and the request no longer fits a datagram.
    TooLong,
    /// The server has shown no sign of life for this long.
    Silent(Duration),
    /// No answer by the deadline. Holds the call's duration.
    TimedOut(Duration),
    /// The local endpoint is closed.
    Closed,
}

pub(crate) struct Ended {
    pub(crate) end: End,
    pub(crate) lane: Lane,
    pub(crate) times_sent: u32,
    pub(crate) is_busy: bool,
    /// The deadline, including its extensions.
    pub(crate) deadline: Instant,
}

pub(crate) struct Call {
    pub(super) kind: Kind,
    pub(super) lane: Lane,
    /// The request's body. It is already encoded if the lane is `Datagram`.
    pub(super) body: Body,
    pub(super) is_idempotent: bool,
    pub(super) is_parked: bool,
    pub(super) is_short_only: bool,
    pub(super) began: Instant,
    /// When the caller gives up.
    pub(super) deadline: Instant,
    pub(super) extension: Option<Extension>,
    /// Whether the call has a connection of its own. That connection may be stuck while the server answers probes.
    pub(super) is_on_stream: bool,
    /// When the caller gives up if the server shows no sign of life.
    pub(super) silent_at: Instant,
    /// The silence that `silent_at` allows. `None` if the call waits until its deadline.
    pub(super) silence: Option<Duration>,
    /// After a sign of life, this much silence still ends the call.
    pub(super) failover_after: Option<Duration>,
    /// The lease of the request on whose behalf the call is made.
    pub(super) within: Option<Lease>,
    /// The end of the last lease that was sent, if that is before the deadline.
    pub(super) short_lease: Option<Instant>,
    /// Whether the server has answered with `Expired` since the last transmission.
    pub(super) needs_lease: bool,
    /// When the call's first datagram was queued.
    pub(super) first_sent_at: Option<Instant>,
    /// When the call's last datagram was queued.
    pub(super) sent_at: Instant,
    pub(super) repeat_at: Instant,
    /// The end of the last [`STALL_GRACE`], before which nothing is sent.
    pub(super) held_until: Instant,
    pub(super) retransmit_interval: Duration,
    /// Transmissions of the request, or of its announcement. Probes for a request on the link do not count.
    pub(super) times_sent: u32,
    /// Whether the request's lease expired on the link, so that it has to be sent again.
    pub(super) has_expired: bool,
    /// Whether the link that carried the request has ended.
    pub(super) has_lost_link: bool,
    /// Whether the server has acknowledged the request.
    pub(super) sign_of_life: bool,
    /// Whether some transmission was answered with `Busy`.
    pub(super) is_busy: bool,
    /// Whether the answer is later than usual, and the caller could ask another server.
    pub(super) is_late: bool,
    pub(super) state: CallState,
}

pub(super) enum CallState {
    Waiting(Option<Waker>),
    Ended(End),
    /// The caller has taken the result.
    Over,
}

impl Call {
    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.state, CallState::Waiting(_))
    }

    /// When the request's lease ends. After a sign of life, the caller waits until the deadline.
    pub(super) fn until(&self, sign_of_life: bool) -> Instant {
        let own = if sign_of_life { self.deadline } else { self.silent_at };
        let within = self.within.as_ref().and_then(Lease::until);
        within.map_or(own, |within| within.min(own))
    }

    /// The end of the lease for a transmission that leaves now.
    pub(super) fn next_lease(&mut self) -> Instant {
        let until = self.until(self.sign_of_life);
        self.short_lease = if until < self.deadline { Some(until) } else { None };
        self.needs_lease = false;
        until
    }

    /// Whether to retransmit now. Before the first sign of life, retransmissions are postponed by `delay`, to spare a
    /// busy server.
    ///
    /// An expired request was not lost, so it is resent as soon as it can have a longer lease. Otherwise the backoffs
    /// of a client and of a forwarding server would add up.
    pub(super) fn is_due(&self, now: Instant, delay: Duration) -> bool {
        let can_renew = || self.short_lease.is_some_and(|sent| self.until(true) > sent);
        let due = if self.sign_of_life { self.repeat_at } else { self.repeat_at + delay };
        now >= self.held_until && (now >= due || self.needs_lease && !self.is_busy && can_renew())
    }

    /// Extends the timeouts after a stall of this process, which is not the server's fault, if the deadline is
    /// extensible. A timer that is more than `late_max` behind indicates such a stall.
    pub(super) fn allow_for_stall(&mut self, now: Instant, late_max: Duration) {
        if self.extension.is_some() && now > self.repeat_at + late_max {
            let resumes_at = if self.is_idempotent { now } else { now + STALL_GRACE };
            self.extend(resumes_at);
            self.silent_at = self.deadline.min(self.silent_at + (resumes_at - self.repeat_at));
            self.repeat_at = resumes_at;
            self.held_until = resumes_at;
        }
    }

    /// Counts the timeouts from the server's last frame about any call, if the deadline is extensible. A server that
    /// answers earlier requests is busy, and will get to this one.
    pub(super) fn allow_for_backlog(&mut self, heard_at: Instant) {
        if self.extension.is_some() && !self.is_on_stream {
            self.extend(heard_at);
            let silent_at =
                self.silence.map_or(self.deadline, |silence| self.silent_at.max(heard_at + silence));
            self.silent_at = self.deadline.min(silent_at);
        }
    }

    fn extend(&mut self, now: Instant) {
        if let Some(extension) = self.extension {
            self.deadline = extension.apply(self.deadline, now);
        }
    }

    /// Queues the call's datagram if there is a *channel*, the keys from a handshake. Begins a handshake if the channel
    /// is missing or old.
    pub(super) fn send(
        &mut self,
        now: Instant,
        to: SocketAddr,
        id: u64,
        channel: Option<ChannelInfo>,
        has_link: bool,
        outbox: &mut Outbox,
    ) -> Option<Pushed> {
        let until = self.next_lease();
        if channel.is_none_or(|channel| channel.is_old) {
            outbox.greet(to);
        }
        let expires = expires(channel?.clock, until, now);
        self.times_sent += u32::from(self.lane != Lane::Link);
        self.first_sent_at.get_or_insert(now);
        self.sent_at = now;
        let takes_long_answer = self.kind == Kind::ClientRequest && self.is_idempotent && !self.is_short_only;
        let (kind, body) = match (self.lane, &self.body) {
            (Lane::Datagram, Body::Encoded(body)) if has_link && takes_long_answer => {
                (Kind::LinkedRequest, body)
            }
            (Lane::Datagram, Body::Encoded(body)) => (self.kind, body),
            _ => (self.kind, &Bytes::new()),
        };
        Some(outbox.push(to, &Frame { kind, id, expires, body }))
    }

    /// The round-trip sample that an answer or notice arriving at `now` gives, if any.
    pub(super) fn sample(&self, now: Instant) -> Option<Sample> {
        match self.times_sent {
            // Only the first reply to a datagram measures a round trip, and a parked request is answered late on
            // purpose.
            _ if self.sign_of_life || self.is_parked || self.lane == Lane::Link => None,
            0 => None,
            1 => Some(Sample::Took(now - self.sent_at)),
            _ => Some(Sample::BackedOff(self.retransmit_interval)),
        }
    }

    /// Applies an answer or a notice. A notice about a probe says nothing about the request on the link.
    pub(super) fn heard(&mut self, now: Instant, said: Said, is_by_link: bool, woken: &mut Woken) {
        self.sign_of_life = true;
        self.needs_lease |= matches!(said, Said::Encoded(Kind::Expired, _));
        if self.is_parked {
            self.repeat_at = now + PARKED_PAUSE;
        }
        // A call's own connection may be stuck while probes are answered. So such a call is extended only if the server
        // says that it is executing the request.
        if !self.is_on_stream
            || matches!(&said, Said::Encoded(Kind::UseStream, body) if body.starts_with(IS_EXECUTING))
        {
            self.extend(now);
        }
        // This is the sign of life for which `link_ended` has kept a put waiting.
        if self.has_lost_link {
            return self.end(End::LinkBroken, woken);
        }
        let is_about_request = is_by_link || self.lane != Lane::Link;
        let end = match &said {
            Said::Encoded(Kind::Busy, _) => return self.is_busy = true,
            // The request has not started, so it counts as unsent. The timer queues it on the link again.
            Said::Encoded(Kind::Expired, _) if is_by_link && self.lane == Lane::Link => {
                self.times_sent = 0;
                self.has_expired = true;
                return;
            }
            Said::Encoded(Kind::Expired | Kind::Working, _) => return,
            Said::Encoded(Kind::UseStream | Kind::Overloaded, _) if !is_about_request => return,
            Said::Encoded(Kind::UseStream, _) => End::UseStream,
            Said::Encoded(Kind::Overloaded, _) => End::Overloaded,
            Said::Encoded(..) | Said::Answer(_) => End::Answered(said),
        };
        self.end(end, woken);
    }

    /// Handles the end of the link. A put that was sent on it keeps waiting until the server shows a sign of life.
    /// Sending the put again at once would give it a lease until the deadline, and so rule out a failover from a silent
    /// server.
    pub(super) fn link_ended(&mut self, woken: &mut Woken) {
        self.has_lost_link = true;
        if self.is_idempotent || self.times_sent == 0 || self.sign_of_life {
            self.end(End::LinkBroken, woken);
        }
    }

    /// Wakes a caller that could ask another server, the first time that the answer is late.
    pub(super) fn note_late(&mut self, woken: &mut Woken) {
        if let CallState::Waiting(waker) = &mut self.state
            && self.failover_after.is_some()
            && !std::mem::replace(&mut self.is_late, true)
        {
            woken.extend(waker.take());
        }
    }

    pub(super) fn end(&mut self, end: End, woken: &mut Woken) {
        if let CallState::Waiting(waker) = &mut self.state {
            woken.extend(waker.take());
            self.state = CallState::Ended(end);
        }
    }
}
