//! The *channels* of one port: the pairs of keys that handshakes have produced. A handshake begins with a hello, and
//! tells each side the other's session.
//!
//! ```text
//!   Incoming, by number:   key to open, window ────> session and role of the sender
//!   Outgoing, by address:  key to seal, counter ───> the latest channel with the process at that address
//! ```
//! Two servers that call each other share one channel, because the handshake exchanges both sessions and clocks. So
//! requests and answers to one server share datagrams.
//!
//! A restarted peer has a new session, and has lost the old keys. A channel to the new process replaces the old one,
//! never the reverse: a delayed message cannot bring an old process back.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dkvs_auth::{Changes, Credential, KEY_LEN, Keys};
use dkvs_metrics::Gauge;
use dkvs_proto::datagram::{DatagramError, DatagramKind, HEADER_LEN, Header, TAG_LEN};
use rand::Rng;
use rand::rngs::StdRng;
use tokio::time::Instant;
use zeroize::Zeroizing;

pub(crate) use super::direction::{CHANNEL_LIFE, Sealer, Sender};
use super::direction::{Incoming, Outgoing, directions};
use super::handshake::{ANSWER_LEN, ChannelKeys, Claim, Ephemeral, Hello, Introduction, TrustedHello};
use crate::rpc::lease::{ExpiryClock, KnownClock};

/// A caller rekeys a channel at this age, or after this many datagrams.
const RENEWED_AFTER: Duration = Duration::from_secs(30);
const RENEWED_AFTER_DATAGRAMS: u64 = 1 << 22;

/// How long one hello is retransmitted before a new one replaces it.
const HELLO_LIFE: Duration = Duration::from_secs(5);

/// The rate limits for hellos. Answering one takes 0.1 ms of the server's only thread.
const HELLOS_PER_TICK_MAX: u32 = 8;
const HELLOS_PER_SECOND_MAX: u32 = 1_000;

/// How many of each second's hellos are reserved for addresses that already have a channel.
const HELLOS_PER_SECOND_KEPT: u32 = 200;

/// The most hellos per second from callers whose channel is still good. All callers of a slow server suspect a restart,
/// and their handshakes would slow it further.
const NEEDLESS_HELLOS_PER_SECOND_MAX: u32 = 50;

/// The most channels: enough for all handshakes that the rate limit allows in a channel's lifetime.
const CHANNELS_MAX: usize = 65_536;

const _: () = assert!(HELLOS_PER_SECOND_MAX as u64 * CHANNEL_LIFE.as_secs() < CHANNELS_MAX as u64);

/// The most *half-open* channels, whose callers have not yet proved their address. At the limit, a new one evicts the
/// oldest.
const HALF_OPEN_MAX: usize = 1_024;

/// A datagram that belongs to a channel or a handshake.
#[derive(Debug)]
pub(crate) enum Arrival<'a> {
    /// Messages. `is_new_channel` is set if this datagram has opened a new channel for calls to the
    /// sender.
    Sealed { sender: Sender, contents: &'a [u8], is_new_channel: bool },
    /// A caller begins a handshake. This answer goes back to it.
    Hello(Vec<u8>),
    /// A server has answered our hello, and can be called. The field is the time since the hello was first sent.
    Answer(Duration),
}

/// Why a datagram is dropped without an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Junk {
    #[error("{0}")]
    NoDatagram(#[from] DatagramError),
    #[error("a hello from somebody without a valid credential")]
    Stranger,
    #[error("too many hellos at one time")]
    Busy,
    #[error("no such channel: it is too old, or from before a restart")]
    NoChannel,
    #[error("it came twice, or very late")]
    Repeated,
    #[error("it was corrupted or forged")]
    Forged,
    #[error("it comes from this port itself")]
    Reflected,
}

/// What a call needs to know about the channel to a server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChannelInfo {
    pub(crate) session: u64,
    pub(crate) clock: KnownClock,
    /// Whether the channel is due for rekeying.
    pub(crate) is_old: bool,
}

/// A hello of ours that waits for its answer.
struct PendingHello {
    credential: Credential,
    hello: Hello,
    index: u32,
    made: Instant,
}

/// An answered hello, cached so that a retransmission gets the same answer without another key exchange.
struct Answered {
    from: SocketAddr,
    index: u32,
    hello_tag: [u8; TAG_LEN],
    answer: Vec<u8>,
}

/// An answered hello on a TCP connection.
pub(crate) struct Greeted {
    pub(crate) answer: Vec<u8>,
    pub(crate) sender: Sender,
    pub(crate) credential: Credential,
    pub(crate) keys: ChannelKeys,
    /// The channel number in the hello.
    pub(crate) index: u32,
}

/// Rate-limits handshakes, to bound their CPU time.
struct HandshakeRate {
    second: Instant,
    in_second: u32,
    needless: u32,
    in_tick: u32,
}

/// The priority of a handshake.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    /// The caller's address has no channel.
    First,
    /// The caller's channel is old, or belongs to another process or credential.
    Next,
    /// The caller's channel is still good. It sends a hello only because answers were late.
    None,
}

impl HandshakeRate {
    fn take(&mut self, need: Need, now: Instant) -> bool {
        if now - self.second >= Duration::from_secs(1) {
            self.second = now;
            self.in_second = 0;
            self.needless = 0;
        }
        let kept = if need == Need::First { HELLOS_PER_SECOND_KEPT } else { 0 };
        let has_capacity = self.in_tick < HELLOS_PER_TICK_MAX
            && self.in_second < HELLOS_PER_SECOND_MAX - kept
            && (need != Need::None || self.needless < NEEDLESS_HELLOS_PER_SECOND_MAX);
        self.in_tick += u32::from(has_capacity);
        self.in_second += u32::from(has_capacity);
        self.needless += u32::from(has_capacity && need == Need::None);
        has_capacity
    }
}

pub(crate) struct Channels {
    keys: Keys,
    key_changes: Changes,
    session: u64,
    /// The lease clock. `None` for a client-only port.
    clock: Option<ExpiryClock>,
    random: StdRng,
    is_simulated: bool,
    /// The incoming channels, by the index that this port gave them.
    incoming: BTreeMap<u32, Box<Incoming>>,
    outgoing: BTreeMap<SocketAddr, Outgoing>,
    asked: BTreeMap<SocketAddr, PendingHello>,
    /// The hellos that were answered, but whose callers have not proved their address yet, oldest first.
    half_open: VecDeque<Answered>,
    budget: HandshakeRate,
    swept: Instant,
    pub(crate) channels_gauge: Gauge,
    pub(crate) half_open_gauge: Gauge,
}

impl Channels {
    /// All ephemeral keys come from `random`, so its seed must be unpredictable.
    pub(crate) fn new(
        keys: Keys,
        session: u64,
        clock: Option<ExpiryClock>,
        random: StdRng,
        now: Instant,
    ) -> Self {
        Self {
            key_changes: keys.changes(),
            keys,
            session,
            clock,
            random,
            is_simulated: false,
            incoming: BTreeMap::new(),
            outgoing: BTreeMap::new(),
            asked: BTreeMap::new(),
            half_open: VecDeque::new(),
            budget: HandshakeRate { second: now, in_second: 0, needless: 0, in_tick: 0 },
            swept: now,
            channels_gauge: Gauge::new(CHANNELS_MAX),
            half_open_gauge: Gauge::new(HALF_OPEN_MAX),
        }
    }

    /// Switches to the key exchange of [`super::simulated`].
    pub(crate) fn simulated(self) -> Self {
        Self { is_simulated: true, ..self }
    }

    /// Resets the tick's quota of hellos, and applies replaced keys.
    pub(crate) fn begin_tick(&mut self) {
        self.budget.in_tick = 0;
        if self.key_changes.take_change() {
            self.end_refused();
        }
    }

    /// Closes the channels of credentials that are no longer accepted. Takes a few microseconds per channel.
    fn end_refused(&mut self) {
        let Self { keys, incoming, outgoing, asked, half_open, .. } = self;
        incoming.retain(|_, channel| keys.allow(&channel.credential));
        outgoing.retain(|_, channel| keys.allow(&channel.credential));
        asked.retain(|_, asked| keys.allow(&asked.credential));
        half_open.retain(|answered| incoming.contains_key(&answered.index));
        self.channels_gauge.set(self.incoming.len());
        self.half_open_gauge.set(self.half_open.len());
    }

    /// The channel for calls to this address. `None` until a handshake has given the server's clock.
    pub(crate) fn info(&self, to: SocketAddr, now: Instant) -> Option<ChannelInfo> {
        let outgoing = self.outgoing.get(&to).filter(|outgoing| outgoing.lives(now))?;
        let is_old = now - outgoing.made >= RENEWED_AFTER || outgoing.sent >= RENEWED_AFTER_DATAGRAMS;
        Some(ChannelInfo { session: outgoing.session, clock: outgoing.clock?, is_old })
    }

    /// Refines the estimate of a server's clock. Ignores readings from another session, which had another clock.
    pub(crate) fn told(&mut self, from: SocketAddr, sender: u64, reading: u64, now: Instant) {
        if let Some(Outgoing { clock: Some(clock), session, .. }) = self.outgoing.get_mut(&from)
            && *session == sender
        {
            *clock = clock.better(KnownClock::told(reading, now), now);
        }
    }

    /// Records the local address on which the latest channel with this peer was opened.
    pub(crate) fn set_local(&mut self, peer: SocketAddr, local: Option<IpAddr>) {
        if let Some(outgoing) = self.outgoing.get_mut(&peer) {
            outgoing.local = local;
        }
    }

    /// The address under which a peer knows this port, if the port has several.
    pub(crate) fn local(&self, peer: SocketAddr) -> Option<IpAddr> {
        self.outgoing.get(&peer)?.local
    }

    /// Reserves nonces for the next `datagrams` datagrams to this address. `None` without a channel.
    pub(crate) fn sealer(&mut self, to: SocketAddr, datagrams: usize, now: Instant) -> Option<Sealer> {
        let outgoing = self.outgoing.get_mut(&to).filter(|outgoing| outgoing.lives(now))?;
        let counter = outgoing.sent;
        outgoing.sent += datagrams as u64;
        Some(outgoing.sealer(counter))
    }

    /// The datagram that begins a handshake. Returns the same one until the server answers or `HELLO_LIFE` has passed.
    pub(crate) fn hello(&mut self, to: SocketAddr, now: Instant) -> Vec<u8> {
        self.asked.retain(|_, asked| now - asked.made < HELLO_LIFE);
        if let Some(asked) = self.asked.get(&to) {
            return asked.hello.datagram().to_vec();
        }
        let me = self.introduction(now);
        let credential = self.keys.own();
        let hello = Hello::new(&credential, me, self.ephemeral());
        let datagram = hello.datagram().to_vec();
        self.asked.insert(to, PendingHello { credential, hello, index: me.index, made: now });
        datagram
    }

    pub(crate) fn received<'a>(
        &mut self,
        now: Instant,
        from: SocketAddr,
        datagram: &'a mut [u8],
    ) -> Result<Arrival<'a>, Junk> {
        self.sweep(now);
        let header = Header::parse(datagram)?;
        match header.kind {
            DatagramKind::Hello => self.greeted(now, from, datagram).map(Arrival::Hello),
            // The counter is the only handshake field that is not authenticated.
            DatagramKind::Answer if header.counter != 0 => Err(Junk::Forged),
            DatagramKind::Answer => self.answered(now, from, header.receiver, datagram),
            DatagramKind::Sealed => self.opened(now, from, header, datagram),
        }
    }

    fn opened<'a>(
        &mut self,
        now: Instant,
        from: SocketAddr,
        header: Header,
        datagram: &'a mut [u8],
    ) -> Result<Arrival<'a>, Junk> {
        let incoming = self.incoming.get_mut(&header.receiver);
        let incoming = incoming.filter(|it| it.from == from && now - it.made < CHANNEL_LIFE);
        let Incoming { key, window, sender, half_open, .. } = &mut **incoming.ok_or(Junk::NoChannel)?;
        if !window.is_new(header.counter) {
            return Err(Junk::Repeated);
        }
        let (clear, sealed) = datagram.split_at_mut(HEADER_LEN);
        let contents = key.open(header.counter, clear, sealed).ok_or(Junk::Forged)?;
        window.take(header.counter);
        let sender = *sender;
        let opened = half_open.take();
        let is_new_channel = opened.is_some_and(|opened| {
            self.half_open.retain(|answered| answered.index != header.receiver);
            self.half_open_gauge.set(self.half_open.len());
            self.open(from, Outgoing { opened: now, ..opened })
        });
        Ok(Arrival::Sealed { sender, contents, is_new_channel })
    }

    /// Makes this the outgoing channel. Returns false instead if it may belong to an older process than the current
    /// one.
    fn open(&mut self, to: SocketAddr, channel: Outgoing) -> bool {
        let present = self.outgoing.get(&to);
        // The present peer had started by `opened`, and the new one was alive after `made`. One address has one process
        // at a time, so the new one is not older.
        let is_latest = present.is_none_or(|it| it.session == channel.session || it.opened <= channel.made);
        if is_latest {
            self.outgoing.insert(to, channel);
        }
        is_latest
    }

    /// Answers a caller that has a valid credential.
    fn greeted(&mut self, now: Instant, from: SocketAddr, hello: &[u8]) -> Result<Vec<u8>, Junk> {
        let hello_tag = *hello.last_chunk().ok_or(DatagramError::Truncated)?;
        let is_it = |it: &&Answered| it.from == from && it.hello_tag == hello_tag;
        // A repeated hello is not authenticated again, so its answer must not amplify traffic.
        if let Some(answered) = self.half_open.iter().find(is_it)
            && hello.len() >= ANSWER_LEN
        {
            return Ok(answered.answer.clone());
        }
        let (heard, credential) = self.trust(hello)?;
        let is_same =
            |it: &Outgoing| it.session == heard.peer.session && it.credential.key() == credential.key();
        let need = match self.outgoing.get(&from).filter(|outgoing| outgoing.lives(now)) {
            None => Need::First,
            Some(outgoing) if is_same(outgoing) && now - outgoing.made < RENEWED_AFTER => Need::None,
            Some(_) => Need::Next,
        };
        if self.incoming.len() >= CHANNELS_MAX || !self.budget.take(need, now) {
            self.channels_gauge.was_full();
            return Err(Junk::Busy);
        }
        let me = self.introduction(now);
        let peer = heard.peer;
        let (answer, keys) = heard.answer(me).ok_or(Junk::Stranger)?;
        let (mut incoming, outgoing) = directions(from, credential, peer, keys, now, now);
        incoming.half_open = Some(outgoing);
        self.listen(me.index, incoming);
        if self.half_open.len() >= HALF_OPEN_MAX
            && let Some(oldest) = self.half_open.pop_front()
        {
            self.incoming.remove(&oldest.index);
            self.half_open_gauge.was_full();
        }
        self.half_open.push_back(Answered { from, index: me.index, hello_tag, answer: answer.clone() });
        self.half_open_gauge.set(self.half_open.len());
        Ok(answer)
    }

    /// Authenticates a hello.
    fn trust(&mut self, hello: &[u8]) -> Result<(TrustedHello, Credential), Junk> {
        // A client-only port, which has no lease clock, accepts no callers.
        if self.clock.is_none() {
            return Err(Junk::Stranger);
        }
        let claim = Claim::read(hello).ok_or(Junk::Stranger)?;
        let credential =
            self.keys.accepted(claim.role, claim.limit, claim.name, claim.secret).ok_or(Junk::Stranger)?;
        let heard = TrustedHello::read(hello, &credential, self.ephemeral()).ok_or(Junk::Stranger)?;
        if heard.peer.session == self.session {
            return Err(Junk::Reflected);
        }
        self.keys.shown(&credential);
        Ok((heard, credential))
    }

    /// The session and role under which peers know this port.
    pub(crate) fn me(&self) -> Sender {
        Sender::new(self.session, &self.keys.own())
    }

    /// The hello for a TCP connection. Its keys belong to the connection, so `index` only distinguishes a link from
    /// other connections.
    pub(crate) fn hello_by_stream(&mut self, index: u32) -> Hello {
        let me = Introduction { index, session: self.session, clock: 0 };
        Hello::new(&self.keys.own(), me, self.ephemeral())
    }

    /// Answers the hello on a TCP connection.
    pub(crate) fn greeted_by_stream(&mut self, now: Instant, hello: &[u8]) -> Result<Greeted, Junk> {
        let (heard, credential) = self.trust(hello)?;
        let sender = Sender::new(heard.peer.session, &credential);
        let clock = self.clock.map_or(0, |clock| clock.reading(now));
        let me = Introduction { index: 0, session: self.session, clock };
        let index = heard.peer.index;
        let (answer, keys) = heard.answer(me).ok_or(Junk::Stranger)?;
        Ok(Greeted { answer, sender, credential, keys, index })
    }

    /// Handles the answer to our hello.
    fn answered<'a>(
        &mut self,
        now: Instant,
        from: SocketAddr,
        index: u32,
        answer: &[u8],
    ) -> Result<Arrival<'a>, Junk> {
        let asked = self.asked.get_mut(&from).filter(|asked| asked.index == index);
        let asked = asked.ok_or(Junk::NoChannel)?;
        let (peer, keys) = asked.hello.answered(answer).ok_or(Junk::Forged)?;
        let made = asked.made;
        let credential = asked.credential.clone();
        self.asked.remove(&from);
        if peer.session == self.session {
            return Err(Junk::Reflected);
        }
        let (incoming, outgoing) = directions(from, credential, peer, keys, made, now);
        if !self.open(from, outgoing) {
            return Err(Junk::NoChannel);
        }
        self.listen(index, incoming);
        Ok(Arrival::Answer(now - made))
    }

    fn listen(&mut self, index: u32, channel: Incoming) {
        self.incoming.insert(index, Box::new(channel));
        self.channels_gauge.set(self.incoming.len());
    }

    fn ephemeral(&mut self) -> Ephemeral {
        let mut bytes = Zeroizing::new([0; KEY_LEN]);
        self.random.fill_bytes(&mut *bytes);
        Ephemeral { bytes, is_simulated: self.is_simulated }
    }

    /// Draws an unused, unpredictable channel index.
    fn introduction(&mut self, now: Instant) -> Introduction {
        let index = loop {
            let index = self.random.next_u32();
            if !self.incoming.contains_key(&index) && self.asked.values().all(|asked| asked.index != index) {
                break index;
            }
        };
        let clock = self.clock.map_or(0, |clock| clock.reading(now));
        Introduction { index, session: self.session, clock }
    }

    /// Periodically drops the keys of expired channels.
    fn sweep(&mut self, now: Instant) {
        if now - self.swept < CHANNEL_LIFE / 8 {
            return;
        }
        self.swept = now;
        self.incoming.retain(|_, channel| now - channel.made < CHANNEL_LIFE);
        // An entry must stay while a half-open channel from an older process could replace it. After this time, all
        // such channels have expired.
        self.outgoing.retain(|_, channel| now - channel.opened < CHANNEL_LIFE);
        self.half_open.retain(|answered| self.incoming.contains_key(&answered.index));
        self.channels_gauge.set(self.incoming.len());
        self.half_open_gauge.set(self.half_open.len());
    }
}
