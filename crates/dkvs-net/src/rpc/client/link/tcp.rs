//! The task of a link on TCP: connects, then writes requests and reads answers until the link ends.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use dkvs_proto::frame::{Frame, Kind, write_head_of};
use dkvs_proto::message::Answer;
use tokio::time::{Instant, timeout};

use super::{Gone, Leaving, LinkId};
use crate::config::KeyLimits;
use crate::dyn_socket::DynStream;
use crate::event_loop::{Shared, others_first};
use crate::link::local::{Reply, Said};
use crate::link::wire::{LINK_INDEX, PROGRESS_LEN_MIN, Wire};
use crate::rpc::lease::{KnownClock, expires};
use crate::seal::channels::ChannelInfo;
use crate::seal::stream;
use crate::tcp::framing::malformed;
use crate::udp::datagrams::Datagrams;

/// The time for the connection, its handshake and the first ping.
const OPENING_MAX: Duration = Duration::from_secs(3);

/// How often a *retired* link, which takes no new calls because its keys are due for replacement, checks whether its
/// calls have ended.
const RETIRED_POLL: Duration = Duration::from_millis(2);

struct ClientLinkTask<'a> {
    shared: &'a Shared,
    id: LinkId,
    session: u64,
    /// The latest estimate of the server's clock.
    clock: KnownClock,
    wire: Wire<DynStream>,
    is_open: bool,
    /// How many bytes of the incomplete *record*, a batch of messages, had arrived at the last sign of life.
    heard_len: usize,
}

impl From<Gone> for io::Error {
    fn from(Gone: Gone) -> Self {
        Self::other("the link was closed")
    }
}

impl Shared {
    /// Notes a call that is too long for a datagram, to a server that accepts links, and opens one in the background if
    /// it is time.
    pub(in crate::rpc::client) fn want_link(self: &Arc<Self>, to: SocketAddr) {
        // Links are long-lived, so they leave half of the descriptors to other connections.
        let total = &self.stream_permits.total;
        if total.taken() >= total.limit() / 2 {
            return;
        }
        let Some(permit) = total.try_take(1) else { return };
        let begun = self.with(|Datagrams { peers, channels, .. }| {
            let now = Instant::now();
            let channel = channels.info(to, now)?;
            let state = &mut peers.peers.get_mut(&to)?.link;
            let is_due = state.note_long_call(now);
            if !is_due {
                return None;
            }
            Some((state.begin(to, Some(channel.session)), channel))
        });
        let Some((id, channel)) = begun else { return };
        self.idle_streams.trim(total.limit() - total.taken());
        let shared = self.clone();
        self.runtime.spawn(async move {
            if let Some(Err(error)) = shared.closed.run_until_cancelled(shared.run_link(id, channel)).await {
                tracing::debug!(%to, %error, "a link has ended");
                shared.idle_streams.close(to);
            }
            shared.with(|Datagrams { peers, .. }| peers.link_ended(id));
            drop(permit);
        });
    }

    async fn run_link(&self, id: LinkId, ChannelInfo { session, clock, .. }: ChannelInfo) -> io::Result<()> {
        let opening = async {
            let connected = self.socket.connect(id.to).await?;
            let hello = self.with(|Datagrams { channels, .. }| channels.hello_by_stream(LINK_INDEX));
            let stream = stream::connect(connected, hello).await?;
            if stream.session != session {
                return Err(io::Error::other("the server has restarted"));
            }
            let (stream, keys) = stream.into_parts();
            let mut task = ClientLinkTask {
                shared: self,
                id,
                session,
                clock,
                wire: Wire::new(stream, keys),
                is_open: false,
                heard_len: 0,
            };
            while !task.is_open {
                poll_fn(|cx| task.poll_io(cx)).await?;
            }
            Ok(task)
        };
        let mut task = timeout(OPENING_MAX, opening).await??;
        let KeyLimits { age_max, bytes_max } = self.config.stream_key_limits;
        timeout(age_max, task.carry(bytes_max)).await.unwrap_or(Ok(()))?;
        // The next long call opens a link with new keys. A call that outlasts this link moves to a connection of its
        // own.
        timeout(age_max / 3, task.retire()).await.unwrap_or(Ok(()))
    }
}

impl ClientLinkTask<'_> {
    /// Carries calls until the link has transferred `bytes_max` bytes.
    async fn carry(&mut self, bytes_max: u64) -> io::Result<()> {
        while self.wire.carried < bytes_max {
            poll_fn(|cx| self.poll_io(cx)).await?;
            // Yielding lets callers use their answers while these are still in the CPU's cache.
            others_first().await;
        }
        Ok(())
    }

    /// Carries only the calls that are under way, until they have ended.
    async fn retire(&mut self) -> io::Result<()> {
        let shared = self.shared;
        let id = self.id;
        let last = shared.with(|Datagrams { peers, .. }| peers.retire(id))?;
        while Some(shared.with(|Datagrams { peers, .. }| peers.oldest(id.to))) <= last {
            timeout(RETIRED_POLL, self.carry(u64::MAX)).await.unwrap_or(Ok(()))?;
        }
        Ok(())
    }

    /// Writes all that the kernel accepts, and reads once. Ready if bytes have arrived.
    fn poll_io(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            let is_flushed = self.wire.poll_flush(cx)?.is_ready();
            let (leaving, oldest, channel) = self.shared.with(|Datagrams { peers, channels, .. }| {
                let LinkId { to, .. } = self.id;
                (
                    peers.next_record(self.id, is_flushed, cx),
                    peers.oldest(to),
                    channels.info(to, Instant::now()),
                )
            });
            let Some(leaving) = leaving? else { break };
            self.clock = channel
                .filter(|channel| channel.session == self.session)
                .map_or(self.clock, |channel| channel.clock);
            let clock = self.clock;
            let now = Instant::now();
            self.wire.seal(oldest, |into| {
                for Leaving { kind, id, until, body, .. } in leaving {
                    write_head_of(kind, id, expires(clock, until, now), body.len(), into);
                    body.write(into);
                }
            });
        }
        self.poll_receive(cx)
    }

    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut replies = Vec::new();
        let mut is_whole = false;
        let mut reading = None;
        let received = self.wire.poll_receive(cx, |_, frames| {
            is_whole = true;
            for frame in frames {
                if frame.kind == Kind::Expired {
                    reading = frame.body.first_chunk().map(|reading| u64::from_be_bytes(*reading));
                }
                replies.push(Reply { id: frame.id, is_busy: false, said: decode(frame)? });
            }
            Ok(())
        });
        let partial_len = self.wire.partial_len();
        if is_whole || partial_len >= self.heard_len + PROGRESS_LEN_MIN {
            self.heard_len = partial_len;
            self.is_open |= is_whole;
            self.shared.with(|Datagrams { peers, channels, .. }| {
                if let Some(reading) = reading {
                    channels.told(self.id.to, self.session, reading, Instant::now());
                }
                peers.heard_on_link(self.id, replies, is_whole)
            })?;
        }
        received
    }
}

/// Decodes an answer straight from the link's buffer. A malformed one stays encoded, and fails only its own call.
fn decode(&Frame { kind, body, .. }: &Frame<'_>) -> io::Result<Said> {
    match Answer::decode(kind, body) {
        Some(Ok(answer)) => Ok(Said::Answer(Box::new(answer))),
        None if kind.is_request() => Err(malformed("a request in place of an answer")),
        Some(Err(_)) | None => Ok(Said::Encoded(kind, Bytes::copy_from_slice(body))),
    }
}
