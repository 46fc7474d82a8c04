//! Calls in flight, grouped by server.
//!
//! A call is a small state machine. It retransmits with exponential backoff. It ends on an answer, at its deadline,
//! when the server is silent for longer than [`CallOptions::silence`], or when the server turns out to have restarted.
//! Nothing here does I/O: [`Peers::heard`] takes frames, [`Peers::check_timers`] takes the time, and messages go to
//! the [`Outbox`].
//!
//! A request's lease is stated on the server's clock, so a call first waits for the handshake ([`crate::seal`]). That
//! yields a *channel*: the keys, and the server's clock and *session*, the random id of its process.
//!
//! A server is added on its first call, and evicted only when there are too many.

mod streams;
mod timers;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use dkvs_metrics::Gauge;
use dkvs_proto::frame::{EXPIRY_LEN, Frame, Kind};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use super::call::{Call, CallState, End, Ended, Lane, Woken};
use super::distance::{Bound, Distance};
use super::lateness::Lateness;
use super::peer::Peer;
use super::round_trip::RoundTrips;
use super::{Body, CallOptions, Question};
use crate::config::EndpointConfig;
use crate::link::local::Said;
use crate::rpc::lease::{KnownClock, expires};
use crate::seal::channels::{ChannelInfo, Channels};
use crate::udp::outbox::Outbox;

/// The most servers to remember, which is more than any ring has.
pub(crate) const PEERS_MAX: usize = 1_024;

/// The first retransmission is due within the silence timeout divided by this, so that one lost datagram causes no
/// failover.
const SILENCE_PART: u32 = 4;

/// A distant server may be silent for this many half round trips. Its first sign of life takes two of them. Another two
/// make up for what a lease loses: one while the clock reading travels here, and one while the request travels there.
const SILENT_HALF_TRIPS: u32 = 5;

/// A timer that fires later than this indicates that the process has stalled.
const LATE_MAX: Duration = Duration::from_millis(100);

pub(crate) struct Peers {
    pub(super) peers: BTreeMap<SocketAddr, Peer>,
    next_id: u64,
    in_flight: usize,
    /// The longest silence of any server at the last [`Peers::check_timers`].
    longest_silence: Duration,
    /// The least and the greatest distance of any server.
    nearest: Duration,
    pub(crate) farthest: Duration,
    is_closed: bool,
    calls_max: usize,
    retransmit_min: Duration,
    retransmit_max: Duration,
    /// The round trips to all servers together. They are the fallback for a server that was not called lately.
    round_trips: RoundTrips,
    lateness: Lateness,
    jitter: StdRng,
    /// Callers whose calls have ended. They are woken after the lock is released.
    pub(super) woken: Woken,
    pub(crate) calls_gauge: Gauge,
    pub(crate) peers_gauge: Gauge,
}

impl Peers {
    /// Ids count up from `first_id`. `seed` drives the jitter of retransmissions.
    pub(crate) fn new(first_id: u64, config: &EndpointConfig, seed: u64) -> Self {
        Self {
            peers: BTreeMap::new(),
            next_id: first_id,
            in_flight: 0,
            longest_silence: Duration::ZERO,
            nearest: Duration::ZERO,
            farthest: Duration::ZERO,
            is_closed: false,
            calls_max: config.calls_max,
            retransmit_min: config.retransmit_min,
            retransmit_max: config.retransmit_max,
            round_trips: RoundTrips::default(),
            lateness: Lateness::default(),
            jitter: StdRng::seed_from_u64(seed),
            woken: Woken::new(),
            calls_gauge: Gauge::new(config.calls_max),
            peers_gauge: Gauge::new(PEERS_MAX),
        }
    }

    pub(crate) fn take_woken(&mut self) -> Woken {
        std::mem::take(&mut self.woken)
    }

    /// Sends a request and returns its id, or `None` if too many calls are in flight. Wakes `waker` when the call ends.
    pub(super) fn begin(
        &mut self,
        to: SocketAddr,
        question: &Question,
        waker: Option<&Waker>,
        channels: &Channels,
        outbox: &mut Outbox,
    ) -> Option<u64> {
        if !self.try_admit(to) {
            return None;
        }
        let now = Instant::now();
        let id = self.next_id;
        self.next_id += 1;
        self.in_flight += 1;
        let CallOptions { deadline, silence, ref within, is_short_only, .. } = question.options;
        let deadline = question.extension.map_or(deadline, |extension| extension.at_start(deadline, now));
        let peer = self.peers.entry(to).or_default();
        let channel = channels.info(to, now);
        // A server that has never answered is probably no nearer than all that have.
        let distance = peer.distance.map_or(self.nearest, Distance::round_trip);
        let silent_at = silence.map_or(deadline, |silence| deadline.min(now + allowed(silence, distance)));
        let timeout = peer.timeout(&self.round_trips, now).clamp(self.retransmit_min, self.retransmit_max);
        // These calls need few retransmissions: TCP recovers its own losses, and a parked request is expected to wait.
        let timeout = if question.wants_link || question.is_parked { self.retransmit_max } else { timeout };
        let retransmit_interval = timeout.min((silent_at - now) / SILENCE_PART).max(self.retransmit_min);
        // A jitter of ±25% makes callers that started together drift apart. It uses integers, because every call pays
        // for it.
        let repeat_at = now + retransmit_interval / 256 * self.jitter.random_range(192..320);
        let is_short = question.body.len() + EXPIRY_LEN <= outbox.answer_len_max(to);
        let lane = match question.wants_stream {
            false if peer.link.carries(&question.body, is_short && !question.wants_link, channel) => {
                Lane::Link
            }
            false if is_short => Lane::Datagram,
            _ => Lane::Announced,
        };
        let mut call = Box::new(Call {
            kind: question.kind,
            lane,
            body: if lane == Lane::Datagram {
                Body::Encoded(question.body.encoded())
            } else {
                question.body.clone()
            },
            is_idempotent: question.is_idempotent,
            is_parked: question.is_parked,
            is_short_only,
            began: now,
            deadline,
            extension: question.extension,
            is_on_stream: false,
            silent_at,
            silence: silence.map(|silence| allowed(silence, distance)),
            failover_after: if question.may_start_late {
                question.failover_after.map(|silence| allowed(silence, distance))
            } else {
                // A server that has shown a sign of life may start the request up to the deadline.
                None
            },
            within: within.clone(),
            short_lease: None,
            needs_lease: false,
            first_sent_at: None,
            sent_at: now,
            repeat_at,
            held_until: now,
            retransmit_interval,
            times_sent: 0,
            has_expired: false,
            has_lost_link: false,
            sign_of_life: false,
            is_busy: false,
            is_late: false,
            state: CallState::Waiting(waker.cloned()),
        });
        // A call that could be hedged gets a finer timer, if its answer is due before any retransmission.
        if lane == Lane::Datagram
            && call.failover_after.is_some()
            && let Some(usual) = peer.round_trips.timeout(now).filter(|&usual| usual < self.retransmit_min)
        {
            self.lateness.add(now, to, id, usual);
        }
        if self.is_closed {
            call.end(End::Closed, &mut self.woken);
        }
        peer.session = channel.map_or(peer.session, |channel| channel.session);
        if lane == Lane::Link {
            peer.link.push(id, call.body.len(), &mut self.woken);
            if channel.is_some_and(|channel| channel.is_old) {
                outbox.greet(to);
            }
        } else {
            call.send(now, to, id, channel, peer.link.is_open(), outbox);
        }
        // A *parked* request is a long poll. A server need not react to it before its first retransmission, so that
        // silence is not timed.
        if !question.is_parked {
            peer.note_sent(
                now,
                to,
                timeout,
                self.retransmit_min,
                deadline.saturating_duration_since(now),
                outbox,
            );
        }
        peer.calls.insert(id, call);
        self.calls_gauge.set(self.in_flight);
        self.peers_gauge.set(self.peers.len());
        Some(id)
    }

    /// Whether a call to `to` stays within the limits. Evicts an idle server if necessary.
    fn try_admit(&mut self, to: SocketAddr) -> bool {
        if self.in_flight >= self.calls_max {
            self.calls_gauge.was_full();
            return false;
        }
        if self.peers.len() >= PEERS_MAX && !self.peers.contains_key(&to) {
            self.peers_gauge.was_full();
            let is_idle = |peer: &Peer| peer.calls.is_empty() && peer.link.is_absent();
            let idle = self.peers.iter().find(|(_, peer)| is_idle(peer)).map(|(&address, _)| address);
            return idle.is_some_and(|idle| self.peers.remove(&idle).is_some());
        }
        true
    }

    /// Polls for the end of a call. Removes a call that got its answer.
    pub(crate) fn poll(&mut self, to: SocketAddr, id: u64, cx: &Context<'_>) -> Poll<Ended> {
        let peer = self.peers.get_mut(&to).expect("a server with calls is not forgotten");
        let Entry::Occupied(mut occupied) = peer.calls.entry(id) else {
            panic!("a call stays until its caller forgets it");
        };
        let call = occupied.get_mut();
        match std::mem::replace(&mut call.state, CallState::Over) {
            CallState::Ended(end) => {
                let Call { lane, times_sent, is_busy, deadline, .. } = **call;
                if let End::Answered(_) = end {
                    occupied.remove();
                    self.in_flight -= 1;
                    self.calls_gauge.set(self.in_flight);
                }
                Poll::Ready(Ended { end, lane, times_sent, is_busy, deadline })
            }
            CallState::Waiting(mut waker) => {
                store_waker(&mut waker, cx.waker(), &mut self.woken);
                call.state = CallState::Waiting(waker);
                Poll::Pending
            }
            CallState::Over => panic!("a call was asked again after it had ended"),
        }
    }

    pub(crate) fn is_late(&self, to: SocketAddr, id: u64) -> bool {
        self.peers.get(&to).and_then(|peer| peer.calls.get(&id)).is_some_and(|call| call.is_late)
    }

    /// Removes a call. The caller must drop it outside the lock, for the reason given in [`store_waker`].
    pub(crate) fn forget(&mut self, to: SocketAddr, id: u64) -> Option<Box<Call>> {
        let forgotten = self.peers.get_mut(&to)?.calls.remove(&id)?;
        self.in_flight -= 1;
        self.calls_gauge.set(self.in_flight);
        Some(forgotten)
    }

    /// The expiry of a call's request on the server's clock, given that the caller waits until its deadline.
    pub(crate) fn expires(&self, to: SocketAddr, id: u64, clock: KnownClock, now: Instant) -> u64 {
        let call = self.peers.get(&to).and_then(|peer| peer.calls.get(&id));
        let until = call.map_or(now, |call| call.until(true));
        expires(clock, until, now)
    }

    /// The oldest id that waits for an answer from `to`, apart from long polls. Sending it acknowledges all answers
    /// below it.
    pub(crate) fn oldest(&self, to: SocketAddr) -> u64 {
        let oldest = self.peers.get(&to).and_then(|peer| peer.calls.iter().find(|(_, call)| !call.is_parked));
        oldest.map_or(self.next_id, |(id, _)| *id)
    }

    /// Handles a frame of a datagram that is not a request. Returns whether it matched a call.
    pub(crate) fn heard(&mut self, now: Instant, from: SocketAddr, frame: &Frame<'_>) -> bool {
        let Some(peer) = self.peers.get_mut(&from) else { return false };
        if frame.kind == Kind::Working {
            // The answer may be stuck on the link.
            peer.link.ping(now, &mut self.woken);
        }
        if let Some(sample) = peer.calls.get(&frame.id).and_then(|call| call.sample(now)) {
            peer.round_trips.learn(sample, now);
            self.round_trips.learn(sample, now);
        }
        let first_sent_at = peer.calls.get(&frame.id).and_then(|call| call.first_sent_at);
        let said = Said::Encoded(frame.kind, Bytes::copy_from_slice(frame.body));
        let has_call = peer.heard(now, frame.id, said, false, &mut self.woken);
        if let Some(sent_at) = first_sent_at {
            self.measured(from, Bound::Request(now - sent_at));
        }
        has_call
    }

    /// Updates the distance to a server with a new measurement.
    pub(crate) fn measured(&mut self, to: SocketAddr, bound: Bound) {
        let Some(peer) = self.peers.get_mut(&to) else { return };
        let before = peer.distance();
        peer.distance.get_or_insert(Distance::UNKNOWN).learn(bound);
        if peer.distance() != before {
            let distances = || self.peers.values().filter_map(|peer| peer.distance).map(Distance::round_trip);
            self.nearest = distances().min().unwrap_or_default();
            self.farthest = distances().max().unwrap_or_default();
        }
    }

    pub(crate) fn distance_of(&self, to: SocketAddr) -> Duration {
        self.peers.get(&to).map_or(Duration::ZERO, Peer::distance)
    }

    /// Handles a new channel to a server: sends the requests that waited for one, and detects a restart.
    pub(crate) fn joined(&mut self, now: Instant, to: SocketAddr, channel: ChannelInfo, outbox: &mut Outbox) {
        let Some(peer) = self.peers.get_mut(&to) else { return };
        let is_another_process = peer.session != 0 && peer.session != channel.session;
        peer.session = channel.session;
        peer.unheard = None;
        peer.heard_at = Some(now);
        peer.silence = Duration::ZERO;
        let silence_min = allowed(Duration::ZERO, peer.distance());
        for (&id, call) in &mut peer.calls {
            if call.times_sent == 0 && call.is_waiting() && call.lane != Lane::Link {
                // The silence timeout starts again with the first transmission.
                call.silent_at = call.deadline.min(now + silence_min.max(call.silent_at - call.began));
                call.send(now, to, id, Some(channel), false, outbox);
            } else if is_another_process {
                // The previous process may have executed the request, and its answer may be in flight. Under the old
                // id, that answer would end the call while the new process executes the request again.
                call.end(End::Restarted, &mut self.woken);
            }
        }
        if peer.link.leads_elsewhere(channel.session) {
            peer.close_link(now, &mut self.woken);
        }
    }

    /// The servers that have calls in flight and have been silent for this long.
    pub(crate) fn overdue(&self, silence: Duration) -> Vec<SocketAddr> {
        if self.longest_silence < silence {
            return Vec::new();
        }
        let overdue = self.peers.iter().filter(|(_, peer)| peer.silence >= silence && !peer.calls.is_empty());
        overdue.map(|(&address, _)| address).collect()
    }

    /// See [`Silences::of_at_least`](crate::Silences::of_at_least).
    pub(crate) fn silent(&self, silence: Duration, now: Instant) -> Vec<SocketAddr> {
        let is_silent = |peer: &Peer| {
            peer.session != 0 && peer.unheard.is_some_and(|since| now >= since + peer.distance() + silence)
        };
        self.peers.iter().filter(|(_, peer)| is_silent(peer)).map(|(&address, _)| address).collect()
    }

    /// The retransmission timeout that recent calls to a server suggest.
    pub(crate) fn timeout_of(&self, to: SocketAddr) -> Option<Duration> {
        self.peers.get(&to)?.round_trips.timeout(Instant::now())
    }

    pub(crate) fn has_calls(&self) -> bool {
        self.in_flight > 0
    }

    /// Ends all current and future calls.
    pub(crate) fn close(&mut self) {
        self.is_closed = true;
        let Self { peers, woken, .. } = self;
        let calls = peers.values_mut().flat_map(|peer| peer.calls.values_mut());
        for call in calls {
            call.end(End::Closed, woken);
        }
    }
}

/// The silence timeout for a server at this distance, given the timeout `silence` for a near one.
fn allowed(silence: Duration, distance: Duration) -> Duration {
    silence.max(distance / 2 * SILENT_HALF_TRIPS)
}

/// Notes the task that is being polled as the one to wake.
pub(super) fn store_waker(stored: &mut Option<Waker>, polled: &Waker, woken: &mut Woken) {
    if stored.as_ref().is_some_and(|stored| stored.will_wake(polled)) {
        return;
    }
    // Another task's waker is woken instead of dropped. Dropping its last waker may drop that task, whose calls would
    // then need the lock that is held here. But `will_wake` may also return false for the same task, as it does in
    // builds with several codegen units. That task must not wake itself, or it would spin.
    woken.extend(stored.replace(polled.clone()).filter(|before| before.data() != polled.data()));
}
