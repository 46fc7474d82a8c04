//! From datagrams to messages and back, without a socket. A *channel* holds the keys for one peer. It comes from a
//! handshake, which begins with a hello.
//!
//! ```text
//!   datagram ──> channels ──> answers ──> calls in flight
//!                       └───> requests ──> the server
//!   outbox ──> channels ──> datagrams
//! ```

use std::net::{IpAddr, SocketAddr};
use std::task::Waker;

use dkvs_proto::datagram::read_contents;
use dkvs_proto::frame::{Frame, Kind};
use tokio::time::Instant;

use crate::counters::Counters;
use crate::rpc::client::distance::Bound;
use crate::rpc::client::in_flight::Peers;
use crate::seal::channels::{Arrival, Channels, Junk, Sealer, Sender};
use crate::udp::outbox::{DatagramBatch, Outbox};

/// A port's UDP state: channels, calls in flight, and the messages to send at the end of the tick.
pub(crate) struct Datagrams {
    pub(crate) channels: Channels,
    pub(crate) peers: Peers,
    pub(crate) outbox: Outbox,
    /// Whether a link has added to the admission queue since the last tick.
    pub(crate) has_queued: bool,
    /// Wakes the event loop while it waits.
    pub(crate) idle: Option<Waker>,
    /// Whether the waiting event loop has its timer armed.
    pub(crate) is_timed: bool,
}

/// The requests of one datagram.
pub(crate) struct Requests<'a> {
    pub(crate) from: SocketAddr,
    pub(crate) sender: Sender,
    /// The lowest id that the sender still waits for.
    pub(crate) oldest: u64,
    pub(crate) frames: Vec<Frame<'a>>,
}

/// What the event loop sends at the end of a tick.
pub(crate) enum Leaving {
    /// A hello. It is sent from the local address of the channel that it renews, so that the peer can keep calling us
    /// there.
    Hello(SocketAddr, Option<IpAddr>, Vec<u8>),
    /// All datagrams to one address, with the sealer that encrypts them (`None` if there is no channel), and the oldest
    /// id that still awaits an answer.
    Messages(SocketAddr, DatagramBatch, Option<Sealer>, u64),
}

impl Datagrams {
    /// Whether the event loop has to run a tick.
    pub(crate) fn has_work(&self) -> bool {
        self.has_queued || !self.outbox.is_empty()
    }

    /// Takes the waker of the event loop, if the loop has to run a tick, or to start its timer for a call on a link.
    pub(crate) fn take_waker(&mut self) -> Option<Waker> {
        let is_needed = self.has_work() || !self.is_timed && self.peers.has_calls();
        self.idle.take_if(|_| is_needed)
    }

    /// Handles a datagram. Returns its requests, or the answer to a hello.
    pub(crate) fn received<'a>(
        &mut self,
        now: Instant,
        from: SocketAddr,
        local: Option<IpAddr>,
        datagram: &'a mut [u8],
        counters: &Counters,
    ) -> Result<Taken<'a>, Junk> {
        let (sender, contents) = match self.channels.received(now, from, datagram)? {
            Arrival::Hello(answer) => return Ok(Taken::Hello(answer)),
            Arrival::Answer(took) => {
                self.peers.measured(from, Bound::Handshake(took));
                // The channel stays half open until the server gets a datagram on it.
                self.outbox.show_up(from);
                self.joined(now, from, local);
                return Ok(Taken::Requests(None));
            }
            Arrival::Sealed { sender, contents, is_new_channel } => {
                if is_new_channel {
                    self.joined(now, from, local);
                }
                (sender, contents)
            }
        };
        let Self { channels, peers, .. } = self;
        let (oldest, mut frames) = read_contents(contents)?;
        frames.retain(|frame| {
            if frame.kind.is_request() {
                return true;
            }
            if let (Kind::Expired, Some(clock)) = (frame.kind, frame.body.first_chunk()) {
                channels.told(from, sender.session, u64::from_be_bytes(*clock), now);
            }
            if !peers.heard(now, from, frame) {
                Counters::count(&counters.junk);
            }
            false
        });
        let requests = Requests { from, sender, oldest, frames };
        Ok(Taken::Requests(Some(requests).filter(|requests| !requests.frames.is_empty())))
    }

    /// Handles a new channel with the process at this address.
    fn joined(&mut self, now: Instant, to: SocketAddr, local: Option<IpAddr>) {
        self.channels.set_local(to, local);
        if let Some(channel) = self.channels.info(to, now) {
            self.peers.joined(now, to, channel, &mut self.outbox);
        }
    }

    /// The next hello or batch of datagrams to send.
    pub(crate) fn next(&mut self, now: Instant) -> Option<Leaving> {
        let Self { channels, peers, outbox, .. } = self;
        if let Some(to) = outbox.next_greeted() {
            return Some(Leaving::Hello(to, channels.local(to), channels.hello(to, now)));
        }
        let (to, batch) = outbox.pop()?;
        let sealer = channels.sealer(to, batch.datagrams(), now);
        Some(Leaving::Messages(to, batch, sealer, peers.oldest(to)))
    }
}

/// What a received datagram leaves for the event loop to do.
pub(crate) enum Taken<'a> {
    /// The answer to send back.
    Hello(Vec<u8>),
    Requests(Option<Requests<'a>>),
}
