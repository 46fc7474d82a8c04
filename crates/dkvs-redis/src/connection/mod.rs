//! One connection: reads requests, runs them, and writes the replies.
//!
//! ```text
//!   socket ──> io ──> dispatch ──> pipeline ──> io ──> socket
//! ```
//! [`io`] moves the bytes, [`dispatch`] decides what a command does, and [`pipeline`] keeps the replies in order.
//! [`watch`] runs `WATCH`, [`transaction`] `EXEC`, and [`subscribe`] the commands of subscribers. The commands that
//! wait for data are in [`blocking`]. [`presence`] deals with clients that leave while a command waits, and
//! [`newcomers`] with those that come back. [`tracked`] writes the invalidations for clients that cache.

mod dispatch;

mod io;

mod pipeline;

mod held;

mod cached;

mod under_way;

mod subscribe;

mod tracked;

mod blocking;

mod transaction;

mod multi;

mod watch;

mod activity;

mod footprint;

mod outage;

mod presence;

mod newcomers;

mod long_replies;

mod pacing;

mod buffers;

pub(crate) mod transport;

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use bytes::BytesMut;
use dkvs_core::numbering::Numbering;
use dkvs_metrics::busy_keys::Sampler;
use dkvs_proto::message::refused::RefusalReason;
use dkvs_resp::{Decoder, ProtocolError};
use dkvs_tls::Stream;
use dkvs_transaction::failure::Failure;
use tokio::io::AsyncWriteExt;
use tokio_util::codec::Decoder as _;
use tokio_util::sync::CancellationToken;

use self::activity::Stopwatch;
use self::newcomers::Newcomer;
use self::presence::Presence;
use self::tracked::NO_COMMAND;
use self::under_way::UnderWay;
use crate::clients::Activity;
use crate::connection::buffers::{Backlog, Output};
use crate::connection::multi::Queue;
use crate::connection::transport::Transport;
use crate::front_end::FrontEnd;
use crate::request_budget::RequestPermit;
use crate::session::{Session, Watch};

/// The assumed length of a reply until the connection has seen some. It keeps the first pipeline shallow.
const VALUE_LEN_FIRST: usize = 256 * 1024;

pub(crate) struct Connection {
    stream: Stream<Transport>,
    decoder: Decoder,
    input: BytesMut,
    backlog: Backlog,
    output: Output,
    session: Session,
    /// The commands since `MULTI`.
    queue: Option<Queue>,
    /// The numbering, cached so that requests that arrive together see the same, and wait for it only once.
    numbering: Option<Result<Numbering, Failure>>,
    under_way: VecDeque<UnderWay>,
    stopwatch: Stopwatch,
    sampler: Sampler,
    /// Decaying maximum of recent reply lengths, which limits the pipeline's depth.
    value_len: usize,
    /// The memory reserved for a long request, and for the commands queued for `EXEC`.
    request_bytes: Option<Box<RequestPermit>>,
    /// Whether replies may wait in the kernel for a client that reads slowly.
    has_sent_much: bool,
    /// Whether a write command has succeeded in the current pipeline.
    has_written: bool,
    presence: Presence,
    newcomer: Newcomer,
    stop: CancellationToken,
}

/// Why a connection ends.
enum End {
    /// The client or the front end closed it.
    Closed,
    /// The front end stops, and all replies are written.
    Stopped,
    /// The client violated the protocol or a size limit.
    Protocol(ProtocolError),
    /// The client asked to close, or the front end sends it to another server. It still gets its earlier replies.
    Asked,
    /// The selected bundle is [down](outage). The client gets its earlier replies, but none for the commands in flight.
    Outage,
}

impl From<std::io::Error> for End {
    fn from(_: std::io::Error) -> Self {
        Self::Closed
    }
}

impl Connection {
    pub(crate) fn new(stream: Stream<Transport>, session: Session, stop: CancellationToken) -> Self {
        Self {
            stream,
            decoder: Decoder::default(),
            input: BytesMut::new(),
            backlog: Backlog::default(),
            output: Output::default(),
            request_bytes: None,
            stopwatch: Stopwatch::start(),
            sampler: Sampler::new(session.client.id),
            session,
            stop,
            queue: None,
            numbering: None,
            under_way: VecDeque::new(),
            value_len: VALUE_LEN_FIRST,
            has_sent_much: false,
            has_written: false,
            presence: Presence::new(),
            newcomer: Newcomer::default(),
        }
    }

    /// Serves the client until either side closes. After `stop`, it still answers the requests that have arrived.
    pub(crate) async fn run(&mut self) {
        let end = loop {
            // Boxed, to keep the task of an idle connection small.
            if let Err(end) = Box::pin(self.run_arrived()).await {
                break end;
            }
            if let Err(end) = self.read().await {
                break end;
            }
        };
        let is_written = match end {
            End::Closed => return,
            End::Stopped => return Box::pin(self.linger()).await,
            End::Protocol(error) => Box::pin(self.refuse(&error)).await,
            End::Outage => return Box::pin(self.hang_up()).await,
            End::Asked => Box::pin(self.finish()).await.is_ok(),
        };
        if is_written {
            let _ = self.stream.shutdown().await;
        }
    }

    async fn hang_up(&mut self) {
        self.session.front_end().note_outage();
        if self.write().await.is_ok() {
            self.session.client.enter(Activity::Idle);
            self.linger().await;
        }
    }

    /// Answers with the error after all other replies.
    async fn refuse(&mut self, error: &ProtocolError) -> bool {
        tracing::debug!(client = %self.session.client.address, %error, "closing a connection");
        let is_limit = matches!(error, ProtocolError::TooBig(_)) && !self.session.must_authenticate();
        if is_limit {
            tracing::warn!(client = %self.session.client.address, %error, "closing a Redis connection at a limit");
            self.session.front_end().note_refusal("(request)", RefusalReason::Limit);
        }
        if self.flush_pipeline().await.is_err() {
            return false;
        }
        self.output.push(&Failure::other(error).into(), self.session.version);
        let is_written = self.write().await.is_ok();
        if is_written && is_limit {
            self.discard_input().await;
        }
        is_written
    }

    /// Runs all requests that have arrived, and writes their replies.
    async fn run_arrived(&mut self) -> Result<(), End> {
        let mut has_run = false;
        self.numbering = None;
        // The replies to all earlier requests have been written, and with them the error of a failed `WATCH`.
        if let Some(Watch::Failed { is_error_sent }) = self.session.watch.as_deref_mut() {
            *is_error_sent = true;
        }
        loop {
            self.decoder.set_strangers(self.session.must_authenticate());
            match self.decoder.decode(&mut self.input) {
                Ok(Some(arguments)) => self.begin(arguments).await?,
                Ok(None) => break,
                Err(error) => return Err(End::Protocol(error)),
            }
            has_run = true;
            if self.session.is_ending {
                return Err(End::Asked);
            }
        }
        self.flush_pipeline().await?;
        if has_run && self.queue.is_none() {
            // Releasing the memory makes this client's next long request queue behind those of other clients.
            self.request_bytes = None;
        }
        if self.session.subscriber.is_some() {
            self.deliver().await?;
        }
        if self.has_invalidations() {
            Box::pin(self.deliver_invalidations(NO_COMMAND)).await?;
        }
        self.delay_handshake().await;
        self.write().await?;
        Ok(())
    }
}

/// Serves a client until it leaves or its `closed` token is cancelled.
pub(crate) async fn serve(stream: Transport, session: Session, stop: CancellationToken) {
    let client = session.client.clone();
    let front_end: Arc<FrontEnd> = session.caller.front_end.clone();
    let _open = front_end.config.metrics.connected();
    let serving = async {
        client.enter(Activity::Stalled);
        match dkvs_tls::open(stream, front_end.config.tls.as_ref()).await {
            Ok(stream) => Connection::new(stream, session, stop).run().await,
            Err(error) => {
                tracing::debug!(client = %client.address, %error, "no encryption with a Redis client");
            }
        }
    };
    // The future is pinned, because passing it by value would store it twice.
    let _ = client.closed.run_until_cancelled(pin!(serving)).await;
    front_end.clients.remove(client.id);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Thousands of connections may be idle, and each has such a task.
    #[test]
    fn the_task_of_a_connection_is_small() {
        const LEN_MAX: usize = 2_048;
        fn len<A, B, C, F: Future>(_: impl Fn(A, B, C) -> F) -> usize {
            size_of::<F>()
        }
        assert!(len(serve) <= LEN_MAX, "it has {} bytes", len(serve));
    }
}
