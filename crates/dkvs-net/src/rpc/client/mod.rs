//! The calling side: sends a request by UDP or TCP, and retries until the call ends.
//!
//! A request that does not fit a datagram is first announced by a frame without a body. The reply shows that the server
//! is up and has capacity, and the handshake before it gives the server's clock. So a long request goes only to a
//! server that can take it, and carries a lease like any other.
//!
//! After a sign of life, a call waits until its deadline. A call [with failover](Calling::with_failover) also ends if
//! the server falls silent later, where that is safe.
//!
//! [`Endpoint::call`] does no I/O itself. The event loop drives the calls in flight, and each exchange by TCP is a task
//! on the same runtime.

pub(crate) mod in_flight;
pub(crate) mod tcp;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use dkvs_proto::codec::CodecError;
use dkvs_proto::frame::{Frame, Kind};
use dkvs_proto::limits::BODY_LEN_MAX;
use dkvs_proto::message::{Answer, Request};
use futures::future::BoxFuture;
use tokio::time::Instant;

use self::in_flight::{End, Ended, Heard};
use self::tcp::OnStream;
use crate::event_loop::Shared;
use crate::rpc::endpoint::Endpoint;
use crate::rpc::lease::Lease;
use crate::socket::Socket;
use crate::udp::datagrams::Datagrams;

/// An answer, and whether its request may have been executed twice.
#[derive(Clone, Debug)]
pub struct Answered {
    /// The answer.
    pub answer: Answer,
    /// Whether a previous process of the server may have executed the request, or may still, under an earlier id.
    pub maybe_done_before: bool,
    /// Backpressure: the server asks for fewer concurrent requests.
    pub is_busy: bool,
}

/// Why a call has no answer. The variants differ in the effects that the request may have had.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// This endpoint has too many calls in flight. Nothing was sent.
    #[error("too many requests are under way already")]
    Full,
    /// The server is overloaded, or the request's lease had expired. Nothing was done, unless `repeated`: then an
    /// earlier transmission may have been executed, for example before the server restarted.
    #[error("overloaded")]
    Overloaded {
        /// Whether the request was sent more than once, or was executed and only its long answer is missing.
        repeated: bool,
        /// Backpressure: the server asks for fewer concurrent requests.
        is_busy: bool,
    },
    /// The request is longer than any message may be. Nothing was sent.
    #[error("the request has {len} bytes; at most {BODY_LEN_MAX} can be sent")]
    TooLong {
        /// The request's length in bytes.
        len: usize,
    },
    /// The request was executed, but its answer needs TCP, and [`CallOptions::is_short_only`] is set.
    #[error("the answer does not fit a datagram")]
    LongAnswer,
    /// The server's name has no address yet. Nothing was done.
    #[error("{0}")]
    NoAddress(Arc<io::Error>),
    /// The server answers by UDP, but no TCP connection could be opened. Nothing was done, unless the request had been
    /// sent by UDP and only its answer needed TCP.
    #[error("answers by UDP but not by TCP port {port}: is a firewall in between?")]
    NoStream {
        /// The port that was tried.
        port: u16,
        /// Whether the request had been sent.
        was_sent: bool,
    },
    /// The server was silent, and the whole request was never sent. Nothing was done.
    #[error("it was silent for {} ms", .0.as_millis())]
    Absent(Duration),
    /// The endpoint was closed. The request may have been executed.
    #[error("the endpoint is closed")]
    Closed,
    /// The server was silent for [`CallOptions::silence`]. The request may have started, and may then still take
    /// effect. It will not start from now on, unless it is idempotent and the call had
    /// [failover](Calling::with_failover).
    #[error("it was silent for {} ms", .0.as_millis())]
    Silent(Duration),
    /// The server has restarted, and may have forwarded the request before. Another server may still start it.
    #[error("the server was restarted")]
    Restarted,
    /// No answer by the deadline. The request may have started, or may still start.
    #[error("timed out")]
    TimedOut,
    /// The connection broke. The request may have started, or may still start.
    #[error("closed the connection ({0})")]
    Broken(Arc<io::Error>),
    /// The connection broke, and no process listens there now. The request may have started, but will not from now on.
    #[error("closed the connection, and has ended")]
    Ended,
    /// The answer could not be read. The request may have been executed.
    #[error("the answer is malformed: {0}")]
    Malformed(CodecError),
}

impl CallError {
    /// Whether the request certainly had no effect and will have none.
    #[must_use]
    pub fn nothing_was_done(&self) -> bool {
        match self {
            Self::Full
            | Self::Overloaded { repeated: false, .. }
            | Self::TooLong { .. }
            | Self::NoAddress(_)
            | Self::NoStream { was_sent: false, .. }
            | Self::Absent(_) => true,
            Self::Overloaded { repeated: true, .. }
            | Self::NoStream { was_sent: true, .. }
            | Self::LongAnswer
            | Self::Ended
            | Self::Restarted
            | Self::Closed
            | Self::Silent(_)
            | Self::TimedOut
            | Self::Broken(_)
            | Self::Malformed(_) => false,
        }
    }

    /// Whether the request may still start. If so, a retry on another server may execute it twice, the second time
    /// after other writes.
    #[must_use]
    pub fn may_begin_later(&self) -> bool {
        match self {
            Self::Closed | Self::Restarted | Self::TimedOut | Self::Broken(_) => true,
            Self::Full
            | Self::Overloaded { .. }
            | Self::LongAnswer
            | Self::TooLong { .. }
            | Self::NoAddress(_)
            | Self::NoStream { .. }
            | Self::Absent(_)
            | Self::Silent(_)
            | Self::Ended
            | Self::Malformed(_) => false,
        }
    }
}

/// The timeouts and options of one call. A server does not start a request after its caller has given up.
#[derive(Clone, Debug)]
pub struct CallOptions {
    /// When the call times out.
    pub deadline: Instant,
    /// Gives up earlier if the server has not acknowledged the request within this time.
    pub silence: Option<Duration>,
    /// The lease of the request on whose behalf this call is made. The call's own lease does not outlast it.
    pub within: Option<Lease>,
    /// Whether the server may forward the request. If so, its restart ends the call without a retry, because the
    /// forwarded request survives the restart.
    pub passed_on: bool,
    /// Fails with [`CallError::LongAnswer`] instead of fetching a long answer by TCP.
    pub is_short_only: bool,
}

impl CallOptions {
    /// Waits until `deadline`, even for a silent server.
    #[must_use]
    pub fn until(deadline: Instant) -> Self {
        Self { deadline, silence: None, within: None, passed_on: false, is_short_only: false }
    }
}

/// The transmissions of one request so far. They decide what an error can promise about its effects.
#[derive(Clone, Debug, Default)]
pub(crate) struct Copies {
    /// Transmissions by UDP.
    by_datagram: u32,
    /// One was sent in full on a TCP connection, and got no answer.
    pub(crate) unanswered_on_stream: bool,
    /// An earlier process of the server may have executed one.
    elsewhere: bool,
    /// The server has executed one, and its answer did not fit a datagram.
    was_executed: bool,
    /// Some transmission was answered with `Busy`, or the call waited long for a connection.
    is_busy: bool,
}

impl Copies {
    pub(crate) fn any(&self) -> bool {
        self.by_datagram > 0 || self.unanswered_on_stream
    }

    /// The error for a refusal by the server. The refusal holds only for its current process.
    pub(crate) fn refused(&self) -> CallError {
        CallError::Overloaded {
            repeated: self.by_datagram > 1 || self.unanswered_on_stream || self.was_executed,
            is_busy: self.is_busy,
        }
    }

    pub(crate) fn answered(&self, answer: Answer) -> Answered {
        Answered {
            answer,
            maybe_done_before: self.elsewhere || self.unanswered_on_stream,
            is_busy: self.is_busy,
        }
    }

    /// The error for a failed TCP connect to a server that answers by UDP.
    pub(crate) fn not_connected(&self, to: SocketAddr, error: io::Error) -> CallError {
        if !self.unanswered_on_stream {
            CallError::NoStream { port: to.port(), was_sent: self.any() }
        } else if error.kind() == io::ErrorKind::ConnectionRefused {
            CallError::Ended
        } else {
            CallError::Broken(Arc::new(error))
        }
    }
}

impl<S: Socket> Endpoint<S> {
    /// Sends a request by UDP if it fits a datagram and by TCP otherwise, and waits for the answer.
    ///
    /// # Errors
    /// [`CallError`] says whether the request may have been executed. Dropping the future abandons the call.
    pub async fn call(
        &self,
        to: SocketAddr,
        request: &Request,
        options: CallOptions,
    ) -> Result<Answer, CallError> {
        self.ask(to, request, options).await.map(|answered| answered.answer)
    }

    /// As [`Endpoint::call`], but also reports backpressure and whether the request may have been executed before.
    pub fn ask(&self, to: SocketAddr, request: &Request, options: CallOptions) -> Calling<S> {
        let (kind, body) = request.encode();
        let is_idempotent = request.is_idempotent();
        self.begin(to, Question { is_idempotent, ..Question::new(kind, body.into(), options) })
    }

    /// As [`Endpoint::ask`], for an encoded request, so that several servers can share one encoding.
    pub fn ask_encoded(&self, to: SocketAddr, kind: Kind, body: Bytes, options: CallOptions) -> Calling<S> {
        self.begin(to, Question::new(kind, body, options))
    }

    /// Calls `to` by TCP, for a request whose answer is known to be long.
    ///
    /// # Errors
    /// As [`Endpoint::call`].
    pub async fn call_by_stream(
        &self,
        to: SocketAddr,
        request: &Request,
        options: CallOptions,
    ) -> Result<Answer, CallError> {
        let (kind, body) = request.encode();
        let question = Question { is_announced: true, ..Question::new(kind, body.into(), options) };
        self.begin(to, question).await.map(|answered| answered.answer)
    }

    fn begin(&self, to: SocketAddr, question: Question) -> Calling<S> {
        let call = InFlight { shared: self.shared.clone(), to, id: None };
        Calling { question, stage: Stage::Short(call) }
    }
}

/// An encoded request and its options.
#[derive(Clone, Debug)]
struct Question {
    kind: Kind,
    body: Bytes,
    options: CallOptions,
    /// Whether a frame without a body announces the request, which then goes by TCP.
    is_announced: bool,
    /// Whether the request is known to be harmless if executed twice, or late.
    is_idempotent: bool,
    /// The silence that ends the call even after a sign of life.
    failover_after: Option<Duration>,
}

impl Question {
    fn new(kind: Kind, body: Bytes, options: CallOptions) -> Self {
        Self { kind, body, options, is_announced: false, is_idempotent: false, failover_after: None }
    }
}

/// A call, as a future. The call begins when the future is first polled, and is abandoned when it is dropped.
///
/// Most calls take one datagram each way, so this future holds only that state. The slow path is boxed.
#[must_use = "a call begins when it is awaited"]
pub struct Calling<S: Socket> {
    question: Question,
    stage: Stage<S>,
}

enum Stage<S: Socket> {
    Short(InFlight<S>),
    Long(BoxFuture<'static, Result<Answered, CallError>>),
}

impl<S: Socket> Calling<S> {
    /// Says whether the caller could ask another server. If so, [`CallOptions::silence`] also applies after a sign of
    /// life, and while the call is on TCP. For a put it applies only until the whole request is sent, because the
    /// server may then start it at any time up to the deadline.
    pub fn with_failover(mut self, has_alternative: bool) -> Self {
        self.question.failover_after = self.question.options.silence.filter(|_| has_alternative);
        self
    }
}

impl<S: Socket> std::fmt::Debug for Calling<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Calling({:?})", self.question.kind)
    }
}

impl<S: Socket> Future for Calling<S> {
    type Output = Result<Answered, CallError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { question, stage } = &mut *self;
        let call = match stage {
            Stage::Short(call) => call,
            Stage::Long(rest) => return rest.as_mut().poll(cx),
        };
        if call.id.is_none() {
            if question.body.len() > BODY_LEN_MAX {
                return Poll::Ready(Err(CallError::TooLong { len: question.body.len() }));
            }
            let has_begun = call.begin(question, Some(cx.waker()));
            return if has_begun { Poll::Pending } else { Poll::Ready(Err(CallError::Full)) };
        }
        let ended = ready!(Pin::new(&mut *call).poll(cx));
        if let End::Heard(Heard::Answer(kind, body)) = ended.end {
            let answered = |answer| Answered { answer, maybe_done_before: false, is_busy: ended.is_busy };
            return Poll::Ready(read_answer(kind, &body).map(answered));
        }
        let idle = InFlight { shared: call.shared.clone(), to: call.to, id: None };
        let begun = std::mem::replace(call, idle);
        *stage = Stage::Long(Box::pin(begun.go_on(ended, question.clone())));
        self.poll(cx)
    }
}

/// A handle to a call in flight, which is removed on drop. As a future, it completes when the call ends.
pub(crate) struct InFlight<S: Socket> {
    pub(crate) shared: Arc<Shared<S>>,
    pub(crate) to: SocketAddr,
    /// `None` before the call begins, and after its answer.
    pub(crate) id: Option<u64>,
}

impl<S: Socket> Future for InFlight<S> {
    type Output = Ended;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Ended> {
        let id = self.id.expect("a call is awaited after it has begun");
        let ended = ready!(self.shared.with(|Datagrams { peers, .. }| peers.poll(self.to, id, cx)));
        if let End::Heard(Heard::Answer(..)) = ended.end {
            self.id = None;
        }
        Poll::Ready(ended)
    }
}

impl<S: Socket> Drop for InFlight<S> {
    fn drop(&mut self) {
        self.forget();
    }
}

impl<S: Socket> InFlight<S> {
    /// Sends the request or its announcement. Returns false if too many calls are in flight.
    fn begin(&mut self, question: &mut Question, waker: Option<&Waker>) -> bool {
        let begin = |Datagrams { peers, channels, outbox, .. }: &mut _| {
            let whole = Frame { kind: question.kind, id: 0, expires: 0, body: &question.body };
            question.is_announced |= !outbox.fits(self.to, &whole);
            peers.begin(self.to, question, waker, channels, outbox)
        };
        self.id = self.shared.with(begin);
        self.id.is_some()
    }

    fn forget(&mut self) {
        if let Some(id) = self.id.take() {
            drop(self.shared.with(|Datagrams { peers, .. }| peers.forget(self.to, id)));
        }
    }

    /// The slow path, for a call whose first attempt ended without an answer: switches to TCP, retries, or fails.
    async fn go_on(mut self, mut ended: Ended, mut question: Question) -> Result<Answered, CallError> {
        let mut copies = Copies::default();
        let mut has_expired = false;
        loop {
            let Ended { end, times_sent, is_busy } = ended;
            copies.is_busy |= is_busy;
            if !question.is_announced {
                copies.by_datagram += times_sent;
            }
            match end {
                End::Heard(Heard::Answer(kind, body)) => {
                    return Ok(copies.answered(read_answer(kind, &body)?));
                }
                End::Heard(Heard::Overloaded) => return Err(copies.refused()),
                End::Heard(Heard::UseStream) if question.options.is_short_only && !question.is_announced => {
                    return Err(CallError::LongAnswer);
                }
                End::Heard(Heard::UseStream) => {
                    copies.was_executed |= !question.is_announced;
                    match self.ask_by_stream(question.clone(), &mut copies).await? {
                        OnStream::Answered(answered) => return Ok(answered),
                        // The server has just restarted. The next handshake gives its new clock.
                        OnStream::Expired if !has_expired => has_expired = true,
                        OnStream::Expired => return Err(copies.refused()),
                    }
                }
                End::TooLong => return self.change_lanes(question, copies).await,
                End::Closed => return Err(CallError::Closed),
                End::Silent(waited) if !copies.any() => return Err(CallError::Absent(waited)),
                End::Silent(waited) => return Err(CallError::Silent(waited)),
                End::TimedOut(waited) if !copies.any() => return Err(CallError::Absent(waited)),
                End::TimedOut(_) => return Err(CallError::TimedOut),
                // Retry under a new id.
                End::Restarted if question.is_announced => {}
                End::Restarted if question.options.passed_on => return Err(CallError::Restarted),
                End::Restarted => copies.elsewhere = true,
            }
            self.forget();
            if !self.begin(&mut question, None) {
                return Err(if copies.any() { copies.refused() } else { CallError::Full });
            }
            ended = (&mut self).await;
        }
    }

    /// Moves a request that was already sent by UDP to TCP. It keeps its id, so it is executed once. A datagram may
    /// still arrive, so no error can promise that the request will not start.
    async fn change_lanes(&self, question: Question, mut copies: Copies) -> Result<Answered, CallError> {
        let reason = match self.ask_by_stream(question, &mut copies).await {
            Ok(OnStream::Answered(answered)) => return Ok(answered),
            Err(error) if error.may_begin_later() => return Err(error),
            Err(error) => error.to_string(),
            Ok(OnStream::Expired) => "the request has expired".into(),
        };
        Err(CallError::Broken(Arc::new(io::Error::other(reason))))
    }
}

pub(crate) fn read_answer(kind: Kind, body: &Bytes) -> Result<Answer, CallError> {
    let not_an_answer = || CodecError::Malformed(format!("{kind:?} is not an answer"));
    Answer::decode(kind, body).unwrap_or_else(|| Err(not_an_answer())).map_err(CallError::Malformed)
}
