//! The event loop, which receives and sends all datagrams of a port.
//!
//! ```text
//!                ┌────────────── one tick ──────────────┐
//!   datagrams ──>│ answers ──> calls ──> callers resume │
//!                │ requests ──> server ──> answers      │──> one send for each destination
//!                └──────────────────────────────────────┘
//! ```
//! A tick receives the datagrams that have arrived, yields to the tasks that they woke, and sends those tasks'
//! messages. One task runs the loop: the server itself, or a task that a client spawns. Callers never touch the socket
//! or a timer, so calls work on any thread and executor.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use dkvs_metrics::Budget;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::config::EndpointConfig;
use crate::counters::Counters;
use crate::dyn_socket::{BoxedSocket, DynStream};
use crate::seal::stream::SealedStream;
use crate::tcp::pool::{IdleStreams, StreamPermits};
use crate::udp::datagrams::{Datagrams, Leaving, Requests, Taken};
use crate::udp::path_mtu::exceeds_mtu;

/// Interval between checks of the calls in flight. Timeouts and retransmissions are late by up to this.
pub const TIMER_INTERVAL: Duration = Duration::from_millis(20);

/// A check of the calls waits up to this long for the socket to drain, because their answers may be waiting there.
const TIMER_LATE_MAX: Duration = Duration::from_millis(100);

/// A tick stops receiving after this long, so that answers are sent and other tasks' timers and connections are served.
const TICK_MAX: Duration = Duration::from_millis(1);

/// The most receive buffers that one tick reads. `TICK_MAX` is not enough, because simulated time stands still within a
/// tick.
///
/// A buffer may hold a single message. With a low limit, a port that has fallen behind would keep sending as many small
/// datagrams as it receives, and never catch up.
const BUFFERS_MAX: usize = 128;

/// The state of a port, shared by all its handles.
pub(crate) struct Shared {
    pub(crate) socket: Box<dyn BoxedSocket>,
    pub(crate) config: EndpointConfig,
    pub(crate) counters: Arc<Counters>,
    pub(crate) datagrams: Mutex<Datagrams>,
    pub(crate) stream_permits: StreamPermits,
    pub(crate) idle_streams: IdleStreams<SealedStream<DynStream>>,
    /// Limits the answers that are being read from TCP connections.
    pub(crate) answer_bytes: Budget,
    /// Signals that the port is closed. A `watch` would wake waiters in random order, and make simulations
    /// irreproducible.
    pub(crate) closed: CancellationToken,
    /// The addresses of the servers in this process.
    pub(crate) local: OnceLock<Vec<SocketAddr>>,
    /// Runs the links, and the calls that go by TCP.
    pub(crate) runtime: Handle,
}

impl Shared {
    /// Runs `work` under the lock. Then wakes the callers whose calls ended, and the event loop if it has to send.
    pub(crate) fn with<A>(&self, work: impl FnOnce(&mut Datagrams) -> A) -> A {
        let (done, woken, idle) = {
            let mut datagrams = self.datagrams.lock();
            let done = work(&mut datagrams);
            (done, datagrams.peers.take_woken(), datagrams.take_waker())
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

    /// Runs until the port is closed, and closes the port if dropped earlier.
    ///
    /// `requested` is called with the requests of each datagram. `all_taken` is called after the last datagram, once
    /// per tick, with a flag for whether the socket was drained. If it returns true, it has work left, and the next
    /// tick starts without waiting.
    pub(crate) async fn run_event_loop(
        &self,
        mut requested: impl FnMut(Instant, &Requests<'_>),
        mut all_taken: impl FnMut(Instant, bool) -> bool,
    ) {
        let _closing = Closing(self);
        let mut check_at = Instant::now() + TIMER_INTERVAL;
        let mut timer = pin!(sleep_until(check_at));
        let mut waited = Instant::now();
        let mut has_work = false;
        let mut was_idle = false;
        loop {
            // An idle port disarms its timer, so that a lone exchange, such as a ping, does not wake the thread again.
            // A busy port keeps its timer, since arming one costs a system call.
            if was_idle && !self.datagrams.lock().peers.has_calls() {
                was_idle = false;
                let due = timer.deadline();
                timer.set(sleep_until(due));
            }
            let has_waited = !has_work && self.something_to_do(timer.as_mut()).await;
            if self.closed.is_cancelled() {
                return;
            }
            let began = Instant::now();
            let is_emptied = self.receive(began, &mut requested);
            has_work = all_taken(began, is_emptied);
            let due = timer.deadline();
            if began >= due && (is_emptied || began >= due + TIMER_LATE_MAX) {
                if began >= check_at {
                    self.check_timers(began);
                    check_at = began + TIMER_INTERVAL;
                }
                let sooner = self.with(|Datagrams { peers, .. }| peers.check_lateness(began));
                let next = sooner.map_or(check_at, |sooner| sooner.min(check_at));
                // A new timer is armed only once it is polled, which happens only while calls are in flight. `reset`
                // would arm it at once, and wake an idle thread.
                timer.set(sleep_until(next));
                // The timer was overdue by a whole period, so the loop must have slept through it without calls.
                was_idle = began - due >= next - began;
            }
            if has_waited {
                waited = began;
            }
            // Tokio polls timers and sockets when no task is ready, so a loop that never waits must yield to it. With
            // work left, the loop also needs Tokio to notice new datagrams.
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

    fn check_timers(&self, now: Instant) {
        let repeated =
            self.with(|Datagrams { peers, channels, outbox, .. }| peers.check_timers(now, channels, outbox));
        self.counters.retransmitted.fetch_add(repeated, Ordering::Relaxed);
    }

    /// Waits for a datagram, a message to send, the port to close or, if calls are in flight, `timer`. Returns whether
    /// it had to wait.
    async fn something_to_do(&self, mut timer: Pin<&mut Sleep>) -> bool {
        let mut readable = pin!(self.socket.readable());
        let mut has_waited = false;
        std::future::poll_fn(|cx| {
            let ready = self.poll_work(cx, readable.as_mut(), timer.as_mut());
            has_waited |= ready.is_pending();
            ready
        })
        .await;
        self.datagrams.lock().idle = None;
        has_waited
    }

    fn poll_work(
        &self,
        cx: &mut Context<'_>,
        readable: Pin<&mut impl Future<Output = io::Result<()>>>,
        timer: Pin<&mut Sleep>,
    ) -> Poll<()> {
        let has_calls = {
            let datagrams = &mut *self.datagrams.lock();
            if datagrams.has_work() || datagrams.outbox.is_closed() {
                return Poll::Ready(());
            }
            datagrams.idle = Some(cx.waker().clone());
            datagrams.is_timed = datagrams.peers.has_calls();
            datagrams.is_timed
        };
        if let Poll::Ready(readable) = readable.poll(cx) {
            if let Err(error) = readable {
                tracing::debug!(%error, "cannot receive datagrams");
            }
            return Poll::Ready(());
        }
        if has_calls { timer.poll(cx) } else { Poll::Pending }
    }

    /// Receives datagrams up to a tick's limits. Returns whether it drained the socket.
    fn receive(&self, began: Instant, requested: &mut impl FnMut(Instant, &Requests<'_>)) -> bool {
        let mut now = began;
        {
            let Datagrams { channels, has_queued, .. } = &mut *self.datagrams.lock();
            *has_queued = false;
            channels.begin_tick();
        }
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

    /// Sends everything in the outbox.
    pub(crate) fn flush(&self) {
        let now = Instant::now();
        loop {
            let next = self.datagrams.lock().next(now);
            match next {
                None => return,
                Some(Leaving::Hello(to, local, hello)) => {
                    // The machine may have lost that local address, so a failed handshake is retried from any address.
                    if !self.send(local, to, &hello, hello.len()) && local.is_some() {
                        self.send(None, to, &hello, hello.len());
                    }
                }
                Some(Leaving::Messages(to, mut batch, sealer, oldest)) => {
                    if let Some(sealer) = sealer {
                        let local = sealer.local;
                        batch.send(sealer, oldest, |bytes, len| {
                            self.send(local, to, bytes, len);
                        });
                    } else {
                        Counters::count(&self.counters.unsent);
                    }
                    self.datagrams.lock().outbox.recycle(batch);
                }
            }
        }
    }

    /// Sends datagrams without blocking, or drops them. Returns whether the socket took them.
    fn send(&self, local: Option<IpAddr>, to: SocketAddr, bytes: &[u8], segment_len: usize) -> bool {
        let datagrams = bytes.len().div_ceil(segment_len.max(1));
        self.counters.sent.fetch_add(datagrams as u64, Ordering::Relaxed);
        let Err(error) = self.socket.send_from(local, to, bytes, segment_len) else { return true };
        Counters::count(&self.counters.unsent);
        tracing::debug!(%to, %error, "cannot send datagrams");
        if exceeds_mtu(&error) {
            self.datagrams.lock().outbox.paths.lower(to.ip(), segment_len);
        }
        false
    }
}

/// Closes the port when the event loop ends, because no other task receives answers or enforces deadlines.
struct Closing<'a>(&'a Shared);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Yields to all tasks that are ready now. Unlike `yield_now`, it does not make Tokio poll the kernel for events.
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
