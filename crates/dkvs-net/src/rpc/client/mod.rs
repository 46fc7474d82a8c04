//! Calls: a request is sent, by datagram or by stream, until something ends the call.
//!
//! A request that does not fit a datagram is announced by one without its body. The answer shows that the
//! server is there, tells its clock, and says whether it has room. So a long request goes only to a server
//! that can take it, and expires there.
//!
//! After a sign of life, a call waits until its deadline. One [with failover](Calling::with_failover) also ends if the
//! server falls silent later, as far as that is safe.
//!
//! [`Endpoint::call`] waits for nothing but `peers`, the table of calls in flight. The task that takes the
//! port's turns keeps that table, and the exchange on a stream is a task of the same runtime.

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
    /// Whether the request may have been executed, or may still be, under an id that it had before: by a
    /// process of the server that has ended since, it seems.
    pub maybe_done_before: bool,
    /// Whether the server asks for fewer requests at a time.
    pub is_busy: bool,
}

/// Why a call has no answer. The variants differ in the effects that the request may have had.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// This endpoint has no room for another call. Nothing was sent.
    #[error("too many requests are under way already")]
    Full,
    /// The server has too much to do, or the request came too late to be begun. Nothing was done, unless
    /// the request had been sent more than once: then an earlier copy may have been executed, by a server
    /// that has restarted since.
    #[error("overloaded")]
    Overloaded {
        /// Whether it had been sent more than once, or only its long answer was missing.
        repeated: bool,
        /// Whether the server asks for fewer requests at a time.
        is_busy: bool,
    },
    /// The request is longer than any message may be. Nothing was sent.
    #[error("the request has {len} bytes; at most {BODY_LEN_MAX} can be sent")]
    TooLong {
        /// Bytes of the request.
        len: usize,
    },
    /// The request was executed, and the caller does not want an answer that needs a stream.
    #[error("the answer does not fit a datagram")]
    LongAnswer,
    /// The server's name has no address yet. Nothing was done.
    #[error("{0}")]
    NoAddress(Arc<io::Error>),
    /// The server answers by datagram, but no connection to it could be opened. Nothing was done, unless the
    /// request had been sent by datagram, and only its answer needs a connection.
    #[error("answers by UDP but not by TCP port {port}: is a firewall in between?")]
    NoStream {
        /// Where it should listen.
        port: u16,
        /// Whether the request had been sent.
        was_sent: bool,
    },
    /// No sign of life from the server, which has not got the whole request. Nothing was done.
    #[error("it was silent for {} ms", .0.as_millis())]
    Absent(Duration),
    /// The endpoint was closed. The request may have been executed.
    #[error("the endpoint is closed")]
    Closed,
    /// No sign of life from the server within the caller's patience. The request may have been begun, and
    /// a request that was begun may take effect even later; it will not be begun any more, unless it is
    /// idempotent and the call had [failover](Calling::with_failover).
    #[error("it was silent for {} ms", .0.as_millis())]
    Silent(Duration),
    /// The server was restarted, and may have passed the request on before. Another server may still begin
    /// it.
    #[error("the server was restarted")]
    Restarted,
    /// No answer by the deadline. The request may have been begun, or may still be.
    #[error("timed out")]
    TimedOut,
    /// The connection broke. The request may have been begun, or may still be.
    #[error("closed the connection ({0})")]
    Broken(Arc<io::Error>),
    /// The connection broke, and no process listens there any more. The request may have
    /// been begun; it will not be from now on.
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

    /// Whether the request may be begun from now on. If so, giving it to another server may have it executed
    /// twice, and the second time after other writes.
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

/// How long a caller waits. A server does not begin a request after its caller gave it up.
#[derive(Clone, Debug)]
pub struct CallOptions {
    /// The answer must be here by then.
    pub deadline: Instant,
    /// Give up earlier if the server shows no sign of having got the request for this long.
    pub silence: Option<Duration>,
    /// The request on whose behalf the call is made: the call's is not to be begun after that has expired.
    pub within: Option<Lease>,
    /// Whether the server may pass the request on. Then its restart ends the call, as a restart does not end
    /// a request that was passed on.
    pub passed_on: bool,
    /// Whether the call ends with [`CallError::LongAnswer`] instead of fetching an answer by stream.
    pub is_short_only: bool,
}

impl CallOptions {
    /// Waits until `deadline`, also for a silent server.
    #[must_use]
    pub fn until(deadline: Instant) -> Self {
        Self { deadline, silence: None, within: None, passed_on: false, is_short_only: false }
    }
}

/// The copies of one request that have left. The caller may not know whether they were executed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Copies {
    /// Sent by datagram so often.
    by_datagram: u32,
    /// Sent whole on a connection that has brought no answer.
    pub(crate) unanswered_on_stream: bool,
    /// An earlier process of the server may have executed one.
    elsewhere: bool,
    /// The server has executed one, and its answer did not fit a datagram.
    was_executed: bool,
    /// The server has said to one that it is busy, or all connections to it were in use for long.
    is_busy: bool,
}

impl Copies {
    pub(crate) fn any(&self) -> bool {
        self.by_datagram > 0 || self.unanswered_on_stream
    }

    /// The server had no room for the request. That speaks for its present process.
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

    /// No connection to a server that answers by datagram.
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
    /// Asks `to`, by datagram if the request fits one and by stream otherwise, and waits for the answer.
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

    /// As [`Endpoint::call`], for a request that is not idempotent and may be refused.
    pub fn ask(&self, to: SocketAddr, request: &Request, options: CallOptions) -> Calling<S> {
        let (kind, body) = request.encode();
        let is_idempotent = request.is_idempotent();
        self.begin(to, Question { is_idempotent, ..Question::new(kind, body.into(), options) })
    }

    /// As [`Endpoint::ask`], for a request in its bytes: several servers can be sent the same.
    pub fn ask_encoded(&self, to: SocketAddr, kind: Kind, body: Bytes, options: CallOptions) -> Calling<S> {
        self.begin(to, Question::new(kind, body, options))
    }

    /// Asks `to` by stream: for a request whose answer is known to be long.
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

/// A request, and how long its caller waits.
#[derive(Clone, Debug)]
struct Question {
    kind: Kind,
    body: Bytes,
    options: CallOptions,
    /// Whether a datagram without the body asks for a stream first. It is set when a request does not fit.
    is_announced: bool,
    /// Whether the request is known to do no harm if it is executed twice, or late.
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
/// Most calls take one datagram each way, so this future has room for no more. The rest of a longer call is a
/// future of its own.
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
    /// Says whether the caller could ask another server. If so, [`CallOptions::silence`] also holds after a sign of life,
    /// and while the call is on a stream. For a put it holds only until the whole request has left, because the server
    /// may then begin it up to the deadline.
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

/// A place in the table of calls, until dropped. As a future, it ends when the call does.
pub(crate) struct InFlight<S: Socket> {
    pub(crate) shared: Arc<Shared<S>>,
    pub(crate) to: SocketAddr,
    /// `None` while the table does not have the call: before it begins, and after its answer.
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
    /// Sends a question, or announces it. Returns false if the table has no room.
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

    /// Goes on with a call that has ended once without an answer. Asks until there is an answer, or a reason
    /// to give up.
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
                        // The server was restarted just now. The next hello tells its clock.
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
                // The server has to be asked under another id.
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

    /// Goes on by stream with a request that has left by datagram. It keeps its id, so it is executed once. But a
    /// datagram may still arrive, so no error can promise that the request will not be begun.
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
