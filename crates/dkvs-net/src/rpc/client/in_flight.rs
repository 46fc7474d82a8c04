//! Calls in flight, and the servers that they went to.
//!
//! A call is a small state machine. It repeats its request with growing pauses, and ends when an answer
//! comes, when the server is silent for longer than the caller's patience, at its deadline, or when the
//! server turns out to have been restarted. Nothing here reads a clock or sends: [`Peers::heard`] takes a
//! frame that has come, [`Peers::tick`] takes the time, and both write their messages to the [`Outbox`].
//!
//! A request can leave when the server's clock is known, by which it expires. Until then the call waits for the
//! answer to a hello ([`crate::seal`]).
//!
//! A server is added when it is first called, and forgotten only when there are too many.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use dkvs_proto::frame::{Frame, Kind};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use super::{CallOptions, Question};
use crate::config::EndpointConfig;
use crate::rpc::lease::{KnownClock, Lease, expires};
use crate::seal::channels::{Channels, Way};
use crate::udp::outbox::{Outbox, Pushed};
use dkvs_metrics::Gauge;

/// Servers remembered: more than any ring has.
pub(crate) const PEERS_MAX: usize = 1_024;

/// If a server is silent for so many of the shortest pauses, the caller says hello again: a restarted server does
/// not know the channel.
const PAUSES_UNHEARD_MAX: u32 = 2;

/// The same for a busy server. Its answers are late, and hellos would add to its work.
const BUSY_PAUSES_UNHEARD_MAX: u32 = 20;

/// A server counts as busy for this long after it has said so.
const BUSY_MEMORY: Duration = Duration::from_secs(1);

/// An answer or a notice that ends a call.
#[derive(Debug)]
pub(crate) enum Heard {
    Answer(Kind, Bytes),
    UseStream,
    Overloaded,
}

/// How a call ended.
#[derive(Debug)]
pub(crate) enum End {
    Heard(Heard),
    /// The server was restarted, and the request had gone to the process before.
    Restarted,
    /// The request does not fit a datagram any more: the path MTU has turned out to be smaller.
    TooLong,
    /// No sign of life for this long.
    Silent(Duration),
    /// No answer by the deadline, after so long.
    TimedOut(Duration),
    /// This side closes.
    Closed,
}

/// A request that waits for its answer.
#[derive(Debug)]
pub(crate) struct Call {
    kind: Kind,
    /// Empty for the announcement of a long request.
    body: Bytes,
    began: Instant,
    /// When the caller gives up.
    deadline: Instant,
    /// When the caller gives up if the server shows no sign of life.
    silent_at: Instant,
    /// The silence of the server that ends the call after a sign of life.
    failover_after: Option<Duration>,
    /// The request on whose behalf the call is made.
    within: Option<Lease>,
    repeat_at: Instant,
    pause: Duration,
    /// How often the request was sent.
    times_sent: u32,
    /// Whether the server has shown that it got the request.
    sign_of_life: bool,
    /// Whether the server has said that it is busy.
    is_busy: bool,
    state: State,
}

#[derive(Debug)]
enum State {
    Waiting(Option<Waker>),
    Ended(End),
    /// The caller has been told.
    Over,
}

/// One server, as far as its calls need to know it.
#[derive(Debug, Default)]
struct Peer {
    /// The session of the process that has got the requests; 0 before any.
    session: u64,
    /// When the first request left to which the server has said nothing. Any word counts.
    unheard: Option<Instant>,
    /// How long ago that was at the last tick.
    silence: Duration,
    /// When the last probe left.
    probed: Option<Instant>,
    /// Until this time, requests without an answer wait in the server's socket. They are probably not lost.
    busy_until: Option<Instant>,
    /// Boxed, as a map moves its values often.
    calls: BTreeMap<u64, Box<Call>>,
}

/// The end of a call, for its caller.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) end: End,
    pub(crate) times_sent: u32,
    pub(crate) is_busy: bool,
}

/// All servers that were called, and the calls in flight.
#[derive(Debug)]
pub(crate) struct Peers {
    peers: BTreeMap<SocketAddr, Peer>,
    next_id: u64,
    in_flight: usize,
    /// The longest silence of any server at the last tick.
    longest_silence: Duration,
    /// No answers are heard any more.
    is_closed: bool,
    calls_max: usize,
    pause_min: Duration,
    pause_max: Duration,
    jitter: StdRng,
    /// Callers whose calls have ended. They are woken once the table is free again.
    woken: Vec<Waker>,
    pub(crate) calls_gauge: Gauge,
    pub(crate) peers_gauge: Gauge,
}

impl Peers {
    /// Ids count up from `first_id`. `seed` is where the jitter of pauses comes from.
    pub(crate) fn new(first_id: u64, config: &EndpointConfig, seed: u64) -> Self {
        Self {
            peers: BTreeMap::new(),
            next_id: first_id,
            in_flight: 0,
            longest_silence: Duration::ZERO,
            is_closed: false,
            calls_max: config.calls_max,
            pause_min: config.retransmit_min,
            pause_max: config.retransmit_max,
            jitter: StdRng::seed_from_u64(seed),
            woken: Vec::new(),
            calls_gauge: Gauge::new(config.calls_max),
            peers_gauge: Gauge::new(PEERS_MAX),
        }
    }

    /// The callers to wake.
    pub(crate) fn take_woken(&mut self) -> Vec<Waker> {
        std::mem::take(&mut self.woken)
    }

    /// Sends a request, and returns its id. `None` when there are too many calls already. `waker` is woken
    /// when the call has ended.
    pub(super) fn begin(
        &mut self,
        to: SocketAddr,
        question: &Question,
        waker: Option<&Waker>,
        channels: &Channels,
        outbox: &mut Outbox,
    ) -> Option<u64> {
        if self.is_full(to) {
            return None;
        }
        let (now, id) = (Instant::now(), self.next_id);
        self.next_id += 1;
        self.in_flight += 1;
        let CallOptions { deadline, silence, ref within, .. } = question.options;
        let pause = self.pause_min;
        let mut call = Box::new(Call {
            kind: question.kind,
            body: if question.is_announced { Bytes::new() } else { question.body.clone() },
            began: now,
            deadline,
            silent_at: silence.map_or(deadline, |silence| deadline.min(now + silence)),
            failover_after: question.failover_after.filter(|_| question.is_idempotent),
            within: within.clone(),
            repeat_at: now + self.jittered(pause),
            pause,
            times_sent: 0,
            sign_of_life: false,
            is_busy: false,
            state: State::Waiting(waker.cloned()),
        });
        if self.is_closed {
            call.end(End::Closed, &mut self.woken);
        }
        let (peer, way) = (self.peers.entry(to).or_default(), channels.way(to, now));
        peer.session = way.map_or(peer.session, |way| way.session);
        call.send(now, to, id, way, outbox);
        peer.wait(now, to, self.pause_min, outbox);
        peer.calls.insert(id, call);
        self.calls_gauge.set(self.in_flight);
        self.peers_gauge.set(self.peers.len());
        Some(id)
    }

    /// Whether one more call to `to` would be too many. Makes room among the servers if need be.
    fn is_full(&mut self, to: SocketAddr) -> bool {
        if self.in_flight >= self.calls_max {
            self.calls_gauge.was_full();
            return true;
        }
        if self.peers.len() >= PEERS_MAX && !self.peers.contains_key(&to) {
            self.peers_gauge.was_full();
            let idle = self.peers.iter().find(|(_, peer)| peer.calls.is_empty()).map(|(&address, _)| address);
            return idle.is_none_or(|idle| self.peers.remove(&idle).is_none());
        }
        false
    }

    /// Between three and five quarters of `pause`, so that callers that started together drift apart.
    fn jittered(&mut self, pause: Duration) -> Duration {
        pause / 256 * self.jitter.random_range(192..320)
    }

    /// How a call ended, once it has. Forgets a call that has its answer.
    pub(crate) fn poll(&mut self, to: SocketAddr, id: u64, cx: &Context<'_>) -> Poll<Ended> {
        let peer = self.peers.get_mut(&to).expect("a server with calls is not forgotten");
        let Entry::Occupied(mut place) = peer.calls.entry(id) else {
            panic!("a call stays until its caller forgets it");
        };
        let call = place.get_mut();
        match std::mem::replace(&mut call.state, State::Over) {
            State::Ended(end) => {
                let Call { times_sent, is_busy, .. } = **call;
                if let End::Heard(Heard::Answer(..)) = end {
                    place.remove();
                    self.in_flight -= 1;
                    self.calls_gauge.set(self.in_flight);
                }
                Poll::Ready(Ended { end, times_sent, is_busy })
            }
            State::Waiting(Some(waker)) if waker.will_wake(cx.waker()) => {
                call.state = State::Waiting(Some(waker));
                Poll::Pending
            }
            State::Waiting(before) => {
                call.state = State::Waiting(Some(cx.waker().clone()));
                // The earlier waker is woken, not dropped. With its last waker a task may end, and that task
                // may have to forget calls in this table, which is locked now.
                self.woken.extend(before);
                Poll::Pending
            }
            State::Over => panic!("a call was asked again after it had ended"),
        }
    }

    /// Forgets a call. The caller drops it when the table is no longer locked, for the same
    /// reason as in [`Peers::poll`].
    pub(crate) fn forget(&mut self, to: SocketAddr, id: u64) -> Option<Box<Call>> {
        let forgotten = self.peers.get_mut(&to)?.calls.remove(&id)?;
        self.in_flight -= 1;
        self.calls_gauge.set(self.in_flight);
        Some(forgotten)
    }

    /// When a call's request expires, on the receiver's clock, if its caller waits until it gives up at last.
    pub(crate) fn expires(&self, to: SocketAddr, id: u64, clock: KnownClock, now: Instant) -> u64 {
        let call = self.peers.get(&to).and_then(|peer| peer.calls.get(&id));
        let until = call.map_or(now, |call| call.until(true));
        expires(clock, until, now)
    }

    /// Asks for a sign of life on behalf of a call that is on a stream, and returns for how long the server has given
    /// none. The probe is the call's announcement, which a server answers at once. Calls share one in each `interval`.
    pub(crate) fn probe(
        &mut self,
        to: SocketAddr,
        id: u64,
        interval: Duration,
        channels: &Channels,
        outbox: &mut Outbox,
    ) -> Duration {
        let now = Instant::now();
        let Some(peer) = self.peers.get_mut(&to) else { return Duration::ZERO };
        let is_due = peer.probed.is_none_or(|probed| now - probed >= interval);
        if let Some(call) = peer.calls.get_mut(&id).filter(|_| is_due) {
            call.body = Bytes::new();
            call.send(now, to, id, channels.way(to, now), outbox);
            peer.probed = Some(now);
            peer.unheard.get_or_insert(now);
        }
        peer.silence
    }

    /// The oldest id that waits for an answer from `to`.
    pub(crate) fn oldest(&self, to: SocketAddr) -> u64 {
        let oldest = self.peers.get(&to).and_then(|peer| peer.calls.keys().next().copied());
        oldest.unwrap_or(self.next_id)
    }

    /// Takes a frame that is not a request. Returns whether it was expected.
    pub(crate) fn heard(&mut self, now: Instant, from: SocketAddr, frame: &Frame<'_>) -> bool {
        let woken = &mut self.woken;
        let Some(peer) = self.peers.get_mut(&from) else { return false };
        (peer.unheard, peer.silence) = (None, Duration::ZERO);
        if frame.kind == Kind::Busy {
            peer.busy_until = Some(now + BUSY_MEMORY);
        }
        let Some(call) = peer.calls.get_mut(&frame.id) else { return false };
        call.sign_of_life = true;
        match frame.kind {
            Kind::Expired | Kind::Working => {}
            Kind::Busy => call.is_busy = true,
            Kind::UseStream => call.end(End::Heard(Heard::UseStream), woken),
            Kind::Overloaded => call.end(End::Heard(Heard::Overloaded), woken),
            Kind::ClientAnswer | Kind::ReplicaAnswer | Kind::AdminAnswer => {
                let answer = Heard::Answer(frame.kind, Bytes::copy_from_slice(frame.body));
                call.end(End::Heard(answer), woken);
            }
            Kind::ClientRequest | Kind::ReplicaRequest | Kind::AdminRequest => return false,
        }
        true
    }

    /// A server can be called, or is called on another channel from now on. Sends the requests that wait for
    /// that.
    pub(crate) fn joined(&mut self, now: Instant, to: SocketAddr, way: Way, outbox: &mut Outbox) {
        let Some(peer) = self.peers.get_mut(&to) else { return };
        let is_another_process = peer.session != 0 && peer.session != way.session;
        (peer.session, peer.unheard, peer.silence) = (way.session, None, Duration::ZERO);
        for (&id, call) in &mut peer.calls {
            if call.times_sent == 0 && matches!(call.state, State::Waiting(_)) {
                // The server is there. Its time to show that it has got the request begins now.
                call.silent_at = call.deadline.min(now + (call.silent_at - call.began));
                call.send(now, to, id, Some(way), outbox);
            } else if is_another_process {
                // The process before may have executed the request, and its answer may be under way. Under
                // the old id, that answer would end the call while the new process executes the request again.
                call.end(End::Restarted, &mut self.woken);
            }
        }
    }

    /// The servers that calls wait for, and that have said nothing for this long.
    pub(crate) fn overdue(&self, silence: Duration) -> Vec<SocketAddr> {
        if self.longest_silence < silence {
            return Vec::new();
        }
        let overdue = self.peers.iter().filter(|(_, peer)| peer.silence >= silence && !peer.calls.is_empty());
        overdue.map(|(&address, _)| address).collect()
    }

    pub(crate) fn has_calls(&self) -> bool {
        self.in_flight > 0
    }

    /// Repeats requests that have waited long enough, and ends calls whose time is up. Returns how many
    /// requests were repeated.
    pub(crate) fn tick(&mut self, now: Instant, channels: &Channels, outbox: &mut Outbox) -> u64 {
        let Self { peers, jitter, pause_min, pause_max, woken, longest_silence, .. } = self;
        let mut repeated = 0;
        *longest_silence = Duration::ZERO;
        for (&to, peer) in peers {
            peer.silence = peer.unheard.map_or(Duration::ZERO, |since| now - since);
            *longest_silence = peer.silence.max(*longest_silence);
            let before = repeated;
            let way = channels.way(to, now);
            // Repetitions would make a busy server's line longer. But after a sign of life they extend the expiry.
            let delay = if peer.is_busy(now) { *pause_max / 2 } else { Duration::ZERO };
            for (&id, call) in &mut peer.calls {
                if !matches!(call.state, State::Waiting(_)) {
                    continue;
                }
                if now >= call.deadline {
                    call.end(End::TimedOut(now - call.began), woken);
                } else if now >= call.silent_at && !call.sign_of_life {
                    call.end(End::Silent(now - call.began), woken);
                } else if call.sign_of_life && call.failover_after.is_some_and(|max| peer.silence >= max) {
                    call.end(End::Silent(peer.silence), woken);
                } else if now >= call.repeat_at && (call.sign_of_life || now >= call.repeat_at + delay) {
                    call.pause = (call.pause * 2).min(*pause_max);
                    call.repeat_at = now + call.pause.mul_f64(jitter.random_range(0.75..1.25));
                    repeated += u64::from(call.times_sent > 0);
                    if call.send(now, to, id, way, outbox) == Some(Pushed::TooLong) {
                        call.end(End::TooLong, woken);
                    }
                }
            }
            if repeated > before {
                peer.wait(now, to, *pause_min, outbox);
            }
        }
        repeated
    }

    /// Ends all calls, and those to come.
    pub(crate) fn close(&mut self) {
        self.is_closed = true;
        let Self { peers, woken, .. } = self;
        let calls = peers.values_mut().flat_map(|peer| peer.calls.values_mut());
        calls.for_each(|call| call.end(End::Closed, woken));
    }
}

impl Peer {
    fn is_busy(&self, now: Instant) -> bool {
        self.busy_until.is_some_and(|until| now < until)
    }

    /// A request has left.
    fn wait(&mut self, now: Instant, to: SocketAddr, pause_min: Duration, outbox: &mut Outbox) {
        let since = *self.unheard.get_or_insert(now);
        let pauses = if self.is_busy(now) { BUSY_PAUSES_UNHEARD_MAX } else { PAUSES_UNHEARD_MAX };
        if now - since >= pause_min * pauses {
            outbox.greet(to);
        }
    }
}

impl Call {
    /// When the request expires. After a sign of life the caller waits to the end.
    fn until(&self, sign_of_life: bool) -> Instant {
        let own = if sign_of_life { self.deadline } else { self.silent_at };
        let within = self.within.as_ref().and_then(Lease::until);
        within.map_or(own, |within| within.min(own))
    }

    /// Sends the request, or has a hello find the way to the server first.
    fn send(
        &mut self,
        now: Instant,
        to: SocketAddr,
        id: u64,
        way: Option<Way>,
        outbox: &mut Outbox,
    ) -> Option<Pushed> {
        if way.is_none_or(|way| way.is_old) {
            outbox.greet(to);
        }
        let way = way?;
        self.times_sent += 1;
        let expires = expires(way.clock, self.until(self.sign_of_life), now);
        Some(outbox.push(to, &Frame { kind: self.kind, id, expires, body: &self.body }))
    }

    fn end(&mut self, end: End, woken: &mut Vec<Waker>) {
        if let State::Waiting(waker) = &mut self.state {
            woken.extend(waker.take());
            self.state = State::Ended(end);
        }
    }
}
