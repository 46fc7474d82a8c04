//! Calls on a TCP connection of their own. Connections are pooled, and a request is resent if its connection breaks.
//!
//! A request keeps its id and that of its endpoint on every connection, so the server deduplicates retries. It carries
//! a lease, as by UDP: after an outage, TCP may deliver a put that its caller gave up on minutes ago.
//!
//! TCP cannot tell a slow server from a frozen one, whose kernel still accepts connections and bytes. So a call with
//! failover probes the server by UDP.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkvs_proto::frame::{FrameHeader, Kind};
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::{Answered, Body, CallError, Copies, InFlight, Question, read_answer};
use crate::dyn_socket::DynStream;
use crate::event_loop::Shared;
use crate::seal::channels::ChannelInfo;
use crate::seal::stream::{self, SealedStream};
use crate::tcp::connections::SHIELD_MAX;
use crate::tcp::framing::{FramePrefix, malformed, read_answer_body, read_head, write_request_head};
use crate::tcp::pool::Purpose;
use crate::udp::datagrams::Datagrams;

/// The delay before asking again after `Working`, with which a server says that it is still executing the request.
pub(crate) const WORKING_PAUSE: Duration = Duration::from_millis(50);

/// A server counts as busy if a request has waited this long for a connection.
const BUSY_WAIT: Duration = Duration::from_millis(50);

/// How long a call retries to get a connection slot at a server. It is longer than the time for which a stalled
/// caller's connection is protected from eviction.
const SLOT_WAIT_MAX: Duration = SHIELD_MAX.saturating_mul(2);

/// Probes per silence timeout, so that a few lost ones do not end the call.
const PROBES_PER_SILENCE: u32 = 8;
const PROBE_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// A request is encoded in parts of this length. Otherwise a proposer would hold a whole encoded copy of a large
/// collection's pages for each owner.
const PART_LEN: usize = 2 << 20;

pub(crate) enum OnStream {
    Answered(Answered),
    /// The request had expired by the server's clock, or the server was restarted.
    Expired,
}

/// The fields that are the same in each transmission of a request.
struct RequestFrame<'a> {
    kind: Kind,
    id: u64,
    body: &'a Body,
}

impl InFlight {
    /// Runs the exchange in a task on the port's runtime.
    pub(super) async fn ask_by_stream(
        &self,
        question: Question,
        copies: &mut Copies,
    ) -> Result<OnStream, CallError> {
        let id = self.id.expect("the server has asked for a stream for this call");
        let shared = self.shared.clone();
        let to = self.to;
        let mut left = copies.clone();
        let runtime = shared.runtime.clone();
        let asking = runtime.spawn(async move {
            let Question { kind, may_start_late, failover_after, .. } = question;
            let frame = RequestFrame { kind, id, body: &question.body };
            let was_sent = AtomicBool::new(left.any());
            let asking = shared.ask_by_stream(to, frame, &question, &mut left, &was_sent);
            let silent = async {
                let silence = shared.until_silent(to, id, failover_after?).await;
                if !was_sent.load(Ordering::Relaxed) {
                    Some(CallError::Absent(silence))
                } else if may_start_late {
                    Some(CallError::Silent(silence))
                } else {
                    // The server may still start the request, so the caller must not fail over.
                    None
                }
            };
            let asked = tokio::select! {
                biased;
                () = shared.closed.cancelled() => Err(CallError::Closed),
                asked = asking => asked,
                () = shared.until_deadline(to, id, &question) => Err(CallError::TimedOut),
                Some(error) = silent => Err(error),
            };
            (asked, left)
        });
        // The task is cancelled only if its runtime shuts down.
        let Ok((asked, left)) = AbortOnDropHandle::new(asking).await else { return Err(CallError::Closed) };
        *copies = left;
        asked
    }
}

impl Shared {
    /// Waits until a call's deadline, including all its extensions.
    async fn until_deadline(&self, to: SocketAddr, id: u64, question: &Question) {
        if question.extension.is_none() {
            return sleep_until(question.options.deadline).await;
        }
        while let Some(next) =
            self.with(|Datagrams { peers, channels, outbox, .. }| peers.renew(to, id, channels, outbox))
        {
            sleep_until(next).await;
        }
    }

    /// Probes a server until it has been silent for `silence_max`. Returns the length of the silence.
    async fn until_silent(&self, to: SocketAddr, id: u64, silence_max: Duration) -> Duration {
        let interval = (silence_max / PROBES_PER_SILENCE).max(PROBE_INTERVAL_MIN);
        loop {
            sleep(interval).await;
            let silence = self.with(|Datagrams { peers, channels, outbox, .. }| {
                peers.probe(to, id, interval, channels, outbox)
            });
            if silence >= silence_max {
                return silence;
            }
        }
    }

    /// Retries on a new connection if one breaks, which the request's id makes safe. Sets `was_sent` before the last
    /// bytes of the request are flushed.
    async fn ask_by_stream(
        self: &Arc<Self>,
        to: SocketAddr,
        frame: RequestFrame<'_>,
        Question { options, extension, .. }: &Question,
        copies: &mut Copies,
        was_sent: &AtomicBool,
    ) -> Result<OnStream, CallError> {
        let of_client = if copies.was_executed { Purpose::LongAnswer } else { Purpose::LongRequest };
        let purpose = if frame.kind == Kind::ClientRequest { of_client } else { Purpose::Other };
        let start = Instant::now();
        let permits = self.stream_permits.of(to, purpose, &self.config);
        let total = &self.stream_permits.total;
        let both = async { (permits.take(1).await, total.take(1).await) };
        let latest = extension.map_or(options.deadline, |extension| extension.limit.max(options.deadline));
        let permit = timeout_at(halfway(latest), both).await;
        copies.is_busy |= start.elapsed() >= BUSY_WAIT;
        let _permit = permit.map_err(|_| copies.refused())?;
        let deadline =
            self.with(|Datagrams { peers, .. }| peers.take_stream(to, frame.id)).unwrap_or(options.deadline);
        let mut has_new_one_broken = false;
        let slot_deadline = halfway(deadline).min(Instant::now() + SLOT_WAIT_MAX);
        loop {
            // The server has just answered by UDP, so there should be a *channel*: the result of a handshake, with the
            // server's session and clock.
            let channel = self.with(|Datagrams { channels, .. }| channels.info(to, Instant::now()));
            let Some(channel) = channel else { return Ok(OnStream::Expired) };
            let kept = self.idle_streams.take(to);
            let is_new = kept.is_none();
            let stream = match kept {
                Some(stream) => Ok(stream),
                None => {
                    // Idle connections count against the limit too, so they must fit in the unused permits.
                    self.idle_streams.trim(total.limit() - total.taken());
                    let connected = self.connect(to, deadline).await;
                    let connected = connected.map_err(|error| copies.not_connected(to, error))?;
                    let hello = self.with(|Datagrams { channels, .. }| channels.hello_by_stream(0));
                    stream::connect(connected, hello).await.inspect(|_| self.close_when_old(to))
                }
            };
            let exchanged = match stream {
                Ok(stream) if stream.session != channel.session && is_new => {
                    // The server has restarted. A handshake by UDP must come first.
                    self.with(|Datagrams { outbox, .. }| outbox.greet(to));
                    return Ok(OnStream::Expired);
                }
                // Drop a pooled connection to another process of the server.
                Ok(stream) if stream.session != channel.session => continue,
                Ok(mut stream) => {
                    let exchanged = self.exchange(to, &mut stream, channel, &frame, copies, was_sent).await;
                    exchanged.map(|exchanged| (stream, exchanged))
                }
                // A server without a free slot closes new connections before their handshake.
                Err(_) if !copies.unanswered_on_stream && Instant::now() < slot_deadline => {
                    copies.is_busy = true;
                    sleep(WORKING_PAUSE).await;
                    continue;
                }
                Err(error) => Err(error),
            };
            match exchanged {
                Ok((stream, (kind, body))) => {
                    if !stream.is_worn(self.config.stream_key_limits) {
                        self.idle_streams.keep(to, stream);
                    }
                    if kind == Kind::Expired {
                        return Ok(OnStream::Expired);
                    }
                    if kind == Kind::Overloaded {
                        return Err(copies.refused());
                    }
                    return Ok(OnStream::Answered(copies.answered(read_answer(kind, &body)?)));
                }
                // A retry could reach a restarted server, which would execute the request again. `passed_on` forbids
                // that.
                Err(error) if options.passed_on && copies.unanswered_on_stream => {
                    return Err(CallError::Broken(Arc::new(error)));
                }
                // Give up at the second new connection that breaks. Pooled ones do not count: they may have broken
                // while idle.
                Err(error) if is_new && has_new_one_broken => {
                    // If the request was never sent in full, the server closed the connection to reclaim its memory.
                    let is_refused = !copies.any();
                    return Err(if is_refused {
                        copies.refused()
                    } else {
                        CallError::Broken(Arc::new(error))
                    });
                }
                Err(_) => has_new_one_broken |= is_new,
            }
        }
    }

    /// Closes a new connection if it is idle when its keys get too old.
    fn close_when_old(self: &Arc<Self>, to: SocketAddr) {
        let shared = Arc::downgrade(self);
        let limits = self.config.stream_key_limits;
        self.runtime.spawn(async move {
            sleep(limits.age_max).await;
            if let Some(shared) = shared.upgrade() {
                shared.idle_streams.close_worn(to, |stream| stream.is_worn(limits));
            }
        });
    }

    pub(super) async fn connect(&self, to: SocketAddr, deadline: Instant) -> io::Result<DynStream> {
        // The server has just answered by UDP, so a slow connect means a firewall. Leave time for another server.
        let connected = timeout_at(halfway(deadline), self.socket.connect(to)).await;
        connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Sends one request and reads the reply that ends it. An error means that the connection is unusable.
    async fn exchange(
        &self,
        to: SocketAddr,
        stream: &mut SealedStream<DynStream>,
        channel: ChannelInfo,
        frame: &RequestFrame<'_>,
        copies: &mut Copies,
        was_sent: &AtomicBool,
    ) -> io::Result<(Kind, Bytes)> {
        loop {
            let (expires, oldest) = self.with(|Datagrams { peers, .. }| {
                (peers.expires(to, frame.id, channel.clock, Instant::now()), peers.oldest(to))
            });
            // After an error here the request is incomplete, and no server executes a partial request.
            let header = FrameHeader { kind: frame.kind, id: frame.id, body_len: frame.body.len() };
            write_request_head(stream, FramePrefix { frame: header, expires, oldest }).await?;
            write_body(stream, frame.body).await?;
            let before = std::mem::replace(&mut copies.unanswered_on_stream, true);
            was_sent.store(true, Ordering::Relaxed);
            stream.flush().await?;
            let FramePrefix { frame: header, .. } = read_head(stream).await?;
            let _permit = self.answer_bytes.take(header.body_len).await;
            let body = read_answer_body(stream, header.body_len).await?;
            if header.id != frame.id {
                return Err(malformed("an answer to another request"));
            }
            copies.unanswered_on_stream = before;
            if header.kind != Kind::Working {
                return Ok((header.kind, body));
            }
            sleep(WORKING_PAUSE).await;
        }
    }
}

async fn write_body(stream: &mut SealedStream<DynStream>, body: &Body) -> io::Result<()> {
    let Body::Message { request, len } = body else { return stream.write_all(&body.encoded()).await };
    let mut part = Vec::with_capacity(PART_LEN.min(*len));
    for start in (0..*len).step_by(PART_LEN) {
        part.clear();
        request.encode_part(start..start + PART_LEN, &mut part);
        stream.write_all(&part).await?;
    }
    Ok(())
}

/// The midpoint between now and `deadline`.
fn halfway(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + deadline.saturating_duration_since(now) / 2
}
