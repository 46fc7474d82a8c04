//! A connection's socket I/O and its memory accounting.
//!
//! Many clients send a whole pipeline before they read a reply, so blocking on a write could deadlock. A connection
//! that cannot write therefore keeps reading into its [`Backlog`](crate::connection::buffers::Backlog), and runs those
//! requests once the earlier replies are sent.

use std::future::poll_fn;
use std::io::ErrorKind;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use dkvs_resp::Decoder;
use dkvs_transaction::reply_budget::STALL_MAX;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::buffers::Output;
use super::transport::{GONE_CHECK_INTERVAL, is_read_closed};
use super::{Connection, End};
use crate::clients::Activity;
use crate::session::Session;

/// Bytes to read at once.
const READ_LEN: usize = 16 * 1024;
/// Bytes to read at once during a long request.
const READ_LEN_LONG: usize = 1024 * 1024;
/// Requests up to this length are not charged to the request budget.
const SHORT_LEN: usize = 64 * 1024;

/// An idle connection keeps at most this much output buffer, because there may be thousands of them.
const KEPT_LEN: usize = 1024;

/// The output is flushed once it holds this many bytes.
pub(super) const WRITE_LEN: usize = 256 * 1024;

/// Replies of up to this length reach even a client that is not reading, within [`LINGER`].
const SENT_AT_ONCE_LEN: usize = 16 * 1024;
const LINGER: Duration = Duration::from_millis(250);

/// A client that reads nothing for this long while its backlog is full is deadlocked in its own send, and is
/// disconnected.
const DEADLOCK_MAX: Duration = Duration::from_secs(5);

/// An event on a connection that is blocked on writing.
enum BlockedWriteEvent {
    /// All replies are sent.
    Sent,
    /// The client has read or sent some bytes.
    Moved,
    /// The client has closed its sending side.
    InputEnded,
}

impl Connection {
    /// Waits for more bytes, or for a message to deliver. An idle connection has no buffers.
    pub(super) async fn read(&mut self) -> Result<(), End> {
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        self.output.shrink(KEPT_LEN);
        let has_begun = self.decoder.has_begun() || !self.input.is_empty();
        self.session.client.enter(if has_begun { Activity::Stalled } else { Activity::Idle });
        let is_pipeline_over = !has_begun && self.backlog.len() == 0;
        self.has_written &= !is_pipeline_over;
        self.presence.note_answered();
        let len = self.take_capacity().await?;
        if let Some(chunk) = self.backlog.pop() {
            self.input.extend_from_slice(&chunk);
            self.session.client.enter(Activity::Busy);
            // A long backlog must not starve other connections.
            tokio::task::yield_now().await;
            return Ok(());
        }
        let Self { stream, input, session, stop, .. } = self;
        let has_message = async {
            match &session.subscriber {
                Some(subscriber) => subscriber.has_message().await,
                None => std::future::pending().await,
            }
        };
        let read = poll_fn(|cx| {
            input.reserve(len);
            let read = pin!(stream.read_buf(input)).poll(cx);
            if read.is_pending() && input.is_empty() {
                *input = BytesMut::new();
            }
            read
        });
        let is_open = tokio::select! {
            biased;
            () = stop.cancelled() => return Err(End::Stopped),
            read = read => read? > 0,
            () = has_message => true,
            () = session.client.invalidations.until_any(), if session.takes_pushes() || session.has_monitored => true,
        };
        self.session.client.enter(Activity::Busy);
        self.presence.note_arrival();
        if is_open { Ok(()) } else { Err(End::Closed) }
    }

    /// Closes the sending side, and discards requests while replies may still be on their way. A closed socket would
    /// answer a request with a reset, and drop those replies. The front end's grace period bounds the wait.
    pub(super) async fn linger(&mut self) {
        let idle_since = self.session.client.about.lock().changed;
        if self.stream.shutdown().await.is_err() {
            return;
        }
        let mut nowhere = sink();
        let discard = copy(&mut self.stream, &mut nowhere);
        // An error means that the client has gone.
        if self.has_sent_much {
            let _ = discard.await;
        } else {
            let _ = timeout_at(idle_since + LINGER, discard).await;
        }
    }

    /// Discards the rest of a request that is too big. Most clients send all of it before they read, so they would
    /// never see the error if the socket were closed now.
    pub(super) async fn discard_input(&mut self) {
        self.session.client.enter(Activity::Stalled);
        self.input = BytesMut::new();
        self.decoder = Decoder::default();
        self.queue = None;
        self.request_bytes = None;
        if self.stream.shutdown().await.is_ok() {
            // An error means that the client has gone.
            let _ = self.stop.run_until_cancelled(copy(&mut self.stream, &mut sink())).await;
        }
    }

    /// Returns when the client has closed its sending side, or the front end stops.
    pub(super) async fn until_gone(&mut self) {
        self.stop.clone().run_until_cancelled(self.until_closed()).await;
    }

    /// Returns when the client has closed its sending side. Requests that arrive meanwhile join the backlog, up to its
    /// limit.
    pub(super) async fn until_closed(&mut self) {
        if self.presence.has_left() {
            return;
        }
        let Self { stream, backlog, session, .. } = self;
        let budget = &session.front_end().budget;
        // Requests that are merely read ahead must leave memory for replies.
        while backlog.len() < READ_LEN_LONG && budget.taken() < budget.limit() / 2 {
            if matches!(poll_fn(|cx| backlog.poll_fill(stream, budget, cx)).await, Ok(0) | Err(_)) {
                return;
            }
        }
        while matches!(is_read_closed(dkvs_tls::transport(stream)), Ok(false)) {
            sleep(GONE_CHECK_INTERVAL).await;
        }
    }

    /// Adjusts the memory that is reserved in the request budget to the incoming request. Returns how many bytes to
    /// read.
    async fn take_capacity(&mut self) -> Result<usize, End> {
        let queued = self.queue.as_ref().map_or(0, |queue| queue.len);
        let needed = self.decoder.needed() + queued;
        if needed <= SHORT_LEN {
            self.presence.note_requests(needed + READ_LEN);
            self.request_bytes = None;
            return Ok(READ_LEN);
        }
        let covering = self.session.front_end().request_bytes.cover(
            &mut self.request_bytes,
            self.session.caller.db,
            needed,
        );
        // Boxed, to keep the task of an idle connection small.
        let covered = Box::pin(self.stop.run_until_cancelled(covering)).await;
        covered.ok_or(End::Stopped)?.map_err(End::Protocol)?;
        Ok(self.decoder.needed().clamp(READ_LEN, READ_LEN_LONG))
    }

    /// Sends the replies. If the client has reset the connection they are dropped, and its last requests still run.
    pub(super) async fn write(&mut self) -> std::io::Result<()> {
        self.presence.note_progress();
        if self.output.len() == 0 {
            return Ok(());
        }
        self.has_sent_much |= self.output.len() > SENT_AT_ONCE_LEN;
        let sent = match poll_fn(|cx| Poll::Ready(self.output.poll_send(&mut self.stream, cx))).await {
            Poll::Ready(sent) => sent,
            // Boxed, to keep the task of an idle connection small.
            Poll::Pending => Box::pin(self.write_and_read_ahead()).await,
        };
        match sent {
            Err(error) if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => {
                self.output = Output::default();
                self.session.client.enter(Activity::Busy);
                self.note_reset();
                Ok(())
            }
            sent => sent,
        }
    }

    /// Waits for the client to read its replies. Evicts it if it stalls while the budget is overdrawn.
    async fn write_and_read_ahead(&mut self) -> std::io::Result<()> {
        // A client that has not authenticated gets no memory for reading ahead.
        let mut is_reading = !self.session.must_authenticate();
        let Self { stream, output, backlog, session: Session { client, caller, .. }, .. } = self;
        let budget = &caller.front_end.budget;
        let _charge = budget.charge(output.len());
        client.enter(Activity::Stalled);
        let may_be_evicted = !client.about.lock().has_no_evict;
        let mut moved_at = Instant::now();
        loop {
            // One client's backlog may take at most half of the shared budget.
            let wants_more = is_reading && backlog.len() < budget.limit() / 2;
            let is_exhausted = budget.is_overdrawn();
            let is_backlog_full = is_reading && !wants_more;
            let unsent = output.len();
            let progress = poll_fn(|cx| {
                if let Poll::Ready(sent) = output.poll_send(stream, cx) {
                    return Poll::Ready(sent.map(|()| BlockedWriteEvent::Sent));
                }
                let read = if wants_more && !is_exhausted {
                    backlog.poll_fill(stream, budget, cx)
                } else {
                    Poll::Pending
                };
                match read {
                    // The client may have half-closed, and still be reading.
                    Poll::Ready(Ok(0) | Err(_)) => Poll::Ready(Ok(BlockedWriteEvent::InputEnded)),
                    Poll::Pending if output.len() == unsent => Poll::Pending,
                    Poll::Ready(Ok(_)) | Poll::Pending => Poll::Ready(Ok(BlockedWriteEvent::Moved)),
                }
            });
            let evicted = async {
                sleep_until(moved_at + STALL_MAX).await;
                budget.until_overdrawn(true).await;
            };
            let progress = tokio::select! {
                biased;
                progress = progress => progress?,
                () = budget.until_overdrawn(false), if wants_more && is_exhausted => continue,
                () = sleep_until(moved_at + DEADLOCK_MAX), if is_backlog_full => {
                    caller.front_end.config.metrics.evicted();
                    tracing::warn!(
                        client = %client.address,
                        read_ahead_mib = backlog.len() >> 20,
                        "a Redis client sends a longer pipeline than the server can read ahead, and reads no reply, so \
                         its connection is closed: send shorter pipelines, or give the server more memory"
                    );
                    return Err(ErrorKind::TimedOut.into());
                }
                () = evicted, if may_be_evicted => {
                    caller.front_end.config.metrics.evicted();
                    tracing::warn!(
                        client = %client.address,
                        "a Redis client does not read its replies, so its connection is closed: others need the memory"
                    );
                    return Err(ErrorKind::TimedOut.into());
                }
            };
            match progress {
                BlockedWriteEvent::Sent => break,
                BlockedWriteEvent::Moved => {
                    moved_at = Instant::now();
                    client.enter(Activity::Stalled);
                }
                BlockedWriteEvent::InputEnded => is_reading = false,
            }
        }
        client.enter(Activity::Busy);
        Ok(())
    }
}
