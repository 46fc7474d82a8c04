//! The turns in which the datagrams of a port come and go.
//!
//! ```text
//!                ┌────────────── one turn ──────────────┐
//!   datagrams ──>│ answers ──> calls ──> callers go on  │
//!                │ requests ──> server ──> answers      │──> one send for each destination
//!                └──────────────────────────────────────┘
//! ```
//! A turn takes the datagrams that have arrived, lets the tasks run that they have woken, and sends the
//! messages of these tasks. One task takes the turns: the server itself, or a task that a client starts.
//! Callers never touch the socket or a timer, so calls work on every thread and executor.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::config::EndpointConfig;
use crate::counters::Counters;
use crate::lock;
use crate::seal::stream::SealedStream;
use crate::socket::Socket;
use crate::tcp::pool::{IdleStreams, StreamPermits};
use crate::udp::datagrams::{Datagrams, Leaving, Requests, Taken};
use crate::udp::path_mtu::exceeds_mtu;
use dkvs_metrics::Budget;

/// Time between two looks at the calls in flight. Deadlines and repetitions are late by up to this.
const TICK: Duration = Duration::from_millis(20);

/// While the socket is never empty, the next look at the calls waits for this long at most. Their answers may
/// be among the datagrams.
const TICK_LATE_MAX: Duration = Duration::from_millis(100);

/// Work after which a turn ends, so that answers leave. The rest of the datagrams waits for the next turn.
/// Timers and streams of other tasks wait no longer either.
const TICK_MAX: Duration = Duration::from_millis(1);

/// Buffers of datagrams that one turn takes at most. Simulated time stands still within a turn.
///
/// A buffer may hold a single message. With few buffers, a port that has fallen behind would keep sending as many
/// small datagrams as it takes, and never catch up.
const BUFFERS_MAX: usize = 128;

/// The parts of a port, which all its handles share.
pub(crate) struct Shared<S: Socket> {
    pub(crate) socket: S,
    pub(crate) config: EndpointConfig,
    pub(crate) counters: Arc<Counters>,
    pub(crate) datagrams: Mutex<Datagrams>,
    pub(crate) stream_permits: StreamPermits,
    pub(crate) idle_streams: IdleStreams<SealedStream<S::Stream>>,
    /// Room for the answers that are read from streams.
    pub(crate) answer_bytes: Budget,
    /// Not a `watch`, which wakes those that wait in a random order: the simulator could not repeat a run.
    pub(crate) closed: CancellationToken,
    /// Where calls by stream run.
    pub(crate) runtime: Handle,
}

impl<S: Socket> Shared<S> {
    /// Works with the calls and the outbox, then wakes the callers whose calls have ended, and the task that
    /// sends if it waits.
    pub(crate) fn with<A>(&self, work: impl FnOnce(&mut Datagrams) -> A) -> A {
        let (done, woken, idle) = {
            let mut datagrams = lock(&self.datagrams);
            let done = work(&mut datagrams);
            let idle = if datagrams.outbox.is_empty() { None } else { datagrams.idle.take() };
            (done, datagrams.peers.take_woken(), idle)
        };
        woken.into_iter().for_each(Waker::wake);
        idle.into_iter().for_each(Waker::wake);
        done
    }

    pub(crate) fn abort(&self) {
        self.closed.cancel();
        let idle = self.with(|Datagrams { peers, outbox, idle, .. }| {
            peers.close();
            outbox.close();
            idle.take()
        });
        idle.into_iter().for_each(Waker::wake);
    }

    /// Takes one turn after the other until the port is closed: waits until there is something to do, hands
    /// the requests of each datagram to `requested`, lets the tasks run that this has woken, and sends their
    /// messages. Closes the port if dropped earlier.
    ///
    /// `all_taken` is called once in a turn, after `requested`, and learns whether the socket is empty. It returns whether
    /// it has work left. Then the next turn does not wait.
    pub(crate) async fn run_event_loop(
        &self,
        mut requested: impl FnMut(Instant, &Requests<'_>),
        mut all_taken: impl FnMut(Instant, bool) -> bool,
    ) {
        let _closing = Closing(self);
        let mut tick = pin!(sleep_until(Instant::now() + TICK));
        let (mut waited, mut has_work) = (Instant::now(), false);
        loop {
            let has_waited = !has_work && self.something_to_do(tick.as_mut()).await;
            if self.closed.is_cancelled() {
                return;
            }
            let began = Instant::now();
            let is_emptied = self.receive(began, &mut requested);
            has_work = all_taken(began, is_emptied);
            let due = tick.deadline();
            if began >= due && (is_emptied || began >= due + TICK_LATE_MAX) {
                let repeated = self
                    .with(|Datagrams { peers, channels, outbox, .. }| peers.tick(began, channels, outbox));
                self.counters.retransmitted.fetch_add(repeated, Ordering::Relaxed);
                tick.as_mut().reset(began + TICK);
            }
            if has_waited {
                waited = began;
            }
            // Tokio looks at timers and streams when no task is ready. A server that always has work must
            // leave it such moments. With work left, Tokio must also notice new datagrams.
            if began - waited < TICK_MAX && !has_work {
                others_first().await;
            } else {
                waited = began;
                yield_now().await;
            }
            self.flush();
            let took = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
            self.counters.longest_tick_us.fetch_max(took, Ordering::Relaxed);
            self.counters.ticks_us.record(took);
        }
    }

    /// Waits until there is a datagram or something to send, until the port is closed or, if there are calls,
    /// until `tick`. Returns whether it had to wait.
    async fn something_to_do(&self, mut tick: Pin<&mut Sleep>) -> bool {
        let (mut readable, mut has_waited) = (pin!(self.socket.readable()), false);
        std::future::poll_fn(|cx| {
            let ready = self.poll_work(cx, readable.as_mut(), tick.as_mut());
            has_waited |= ready.is_pending();
            ready
        })
        .await;
        lock(&self.datagrams).idle = None;
        has_waited
    }

    fn poll_work(
        &self,
        cx: &mut Context<'_>,
        readable: Pin<&mut impl Future<Output = io::Result<()>>>,
        tick: Pin<&mut Sleep>,
    ) -> Poll<()> {
        let has_calls = {
            let Datagrams { peers, outbox, idle, .. } = &mut *lock(&self.datagrams);
            if !outbox.is_empty() || outbox.is_closed() {
                return Poll::Ready(());
            }
            *idle = Some(cx.waker().clone());
            peers.has_calls()
        };
        if let Poll::Ready(readable) = readable.poll(cx) {
            if let Err(error) = readable {
                tracing::debug!(%error, "cannot receive datagrams");
            }
            return Poll::Ready(());
        }
        if has_calls { tick.poll(cx) } else { Poll::Pending }
    }

    /// Takes datagrams that have arrived, for as long as a turn may last. Returns whether it took all.
    fn receive(&self, began: Instant, requested: &mut impl FnMut(Instant, &Requests<'_>)) -> bool {
        let mut now = began;
        lock(&self.datagrams).channels.begin_tick();
        for _ in 0..BUFFERS_MAX {
            match self
                .socket
                .try_recv_at(&mut |from, local, it| self.received(now, from, local, it, requested))
            {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return true,
                Err(error) => tracing::debug!(%error, "cannot receive datagrams"),
            }
            now = Instant::now();
            if now - began >= TICK_MAX {
                break;
            }
        }
        false
    }

    fn received(
        &self,
        now: Instant,
        from: SocketAddr,
        local: Option<IpAddr>,
        datagram: &mut [u8],
        requested: &mut impl FnMut(Instant, &Requests<'_>),
    ) {
        Counters::count(&self.counters.received);
        let len = datagram.len();
        match self.with(|datagrams| datagrams.received(now, from, local, datagram, &self.counters)) {
            Ok(Taken::Requests(requests)) => requests.iter().for_each(|requests| requested(now, requests)),
            Ok(Taken::Hello(answer)) => {
                Counters::count(&self.counters.greeted);
                self.send(local, from, &answer, answer.len());
            }
            Err(error) => {
                tracing::debug!(%from, %error, len, "a datagram is not valid");
                Counters::count(&self.counters.junk);
            }
        }
    }

    /// Sends all messages that wait.
    pub(crate) fn flush(&self) {
        let now = Instant::now();
        loop {
            let next = lock(&self.datagrams).next(now);
            match next {
                None => return,
                Some(Leaving::Hello(to, local, hello)) => {
                    // The machine may have lost that address.
                    if !self.send(local, to, &hello, hello.len()) && local.is_some() {
                        self.send(None, to, &hello, hello.len());
                    }
                }
                Some(Leaving::Messages(to, mut run, sealer, oldest)) => {
                    if let Some(sealer) = sealer {
                        let local = sealer.local;
                        run.send(sealer, oldest, |bytes, len| {
                            self.send(local, to, bytes, len);
                        });
                    } else {
                        Counters::count(&self.counters.unsent);
                    }
                    lock(&self.datagrams).outbox.recycle(run);
                }
            }
        }
    }

    /// Sends datagrams now, or loses them. Returns whether the socket took them.
    fn send(&self, local: Option<IpAddr>, to: SocketAddr, bytes: &[u8], segment_len: usize) -> bool {
        let datagrams = bytes.len().div_ceil(segment_len.max(1));
        self.counters.sent.fetch_add(datagrams as u64, Ordering::Relaxed);
        let Err(error) = self.socket.send_from(local, to, bytes, segment_len) else { return true };
        Counters::count(&self.counters.unsent);
        tracing::debug!(%to, %error, "cannot send datagrams");
        if exceeds_mtu(&error) {
            lock(&self.datagrams).outbox.paths.lower(to.ip(), segment_len);
        }
        false
    }
}

/// Closes the port when the task that takes the turns ends: no other task hears answers or keeps deadlines.
struct Closing<'a, S: Socket>(&'a Shared<S>);

impl<S: Socket> Drop for Closing<'_, S> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Lets all tasks run that are ready now. Unlike `yield_now`, it does not have Tokio ask the system for
/// events.
pub async fn others_first() {
    let mut has_yielded = false;
    std::future::poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
