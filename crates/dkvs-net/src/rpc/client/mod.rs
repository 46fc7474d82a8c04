//! The calling side: sends a request by UDP or TCP, and retries until the call ends.
//!
//! A request that does not fit a datagram goes on the *link* to its server, a connection that many calls share. Without
//! a link, or if it is too long for one, it is first announced by a frame without a body, and then takes a connection
//! of its own. The reply to the announcement shows that the server is up and has capacity.
//!
//! A *notice* is a reply of the transport itself, such as `Working` or `Busy`. Any answer or notice about a request is
//! a *sign of life*. After one, a call waits until its deadline. A call [with failover](Calling::with_failover) also
//! ends if the server falls silent later, where that is safe. In a call [with an extension](Calling::with_extension),
//! each sign of life moves the deadline.
//!
//! [`Endpoint::call`] does no I/O itself. The event loop drives the calls in flight, and each link and each exchange by
//! TCP is a task on the same runtime.

mod call;
pub(crate) mod distance;
mod error;
pub(crate) mod in_flight;
mod lateness;
mod link;
mod link_state;
mod options;
mod peer;
mod round_trip;
pub(crate) mod tcp;

use std::borrow::Cow;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use dkvs_proto::codec::CodecError;
use dkvs_proto::frame::Kind;
use dkvs_proto::limits::BODY_LEN_MAX;
use dkvs_proto::message::{Answer, Request};
use futures::future::BoxFuture;
use tokio::time::Instant;

pub use self::call::STALL_GRACE;
use self::call::{End, Ended, Lane};
pub use self::error::CallError;
pub use self::options::{CallOptions, Extension};
use self::tcp::OnStream;
use crate::event_loop::Shared;
use crate::link::local::Said;
use crate::rpc::endpoint::Endpoint;
use crate::udp::datagrams::Datagrams;

/// Initial capacity for a request's body in bytes, so that most need no reallocation.
const USUAL_LEN: usize = 384;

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

/// The transmissions of one request so far. They decide what an error can promise about its effects.
#[derive(Clone, Default)]
pub(crate) struct Copies {
    /// The number of transmissions by UDP, or on a link that has not broken.
    whole: u32,
    /// Some transmission was sent in full on a TCP connection, and got no answer.
    pub(crate) unanswered_on_stream: bool,
    /// An earlier process of the server may have executed some transmission.
    elsewhere: bool,
    /// The server has executed the request, and its answer did not fit a datagram.
    was_executed: bool,
    /// Some transmission was answered with `Busy`, or the call waited long for a connection.
    is_busy: bool,
}

impl Copies {
    pub(crate) fn any(&self) -> bool {
        self.whole > 0 || self.unanswered_on_stream
    }

    /// The error for a refusal by the server. The refusal holds only for its current process.
    pub(crate) fn refused(&self) -> CallError {
        CallError::Overloaded {
            repeated: self.whole > 1 || self.unanswered_on_stream || self.elsewhere || self.was_executed,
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

impl Endpoint {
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

    /// Like [`Endpoint::call`], but also reports backpressure and whether the request may have been executed before.
    pub fn ask(&self, to: SocketAddr, request: &Request, options: CallOptions) -> Calling {
        self.begin(to, self.shared.question(to, Cow::Borrowed(request), options))
    }

    /// Like [`Endpoint::ask`], but saves a clone if the request is long, or goes to a server of this process.
    pub fn ask_owned(&self, to: SocketAddr, request: Request, options: CallOptions) -> Calling {
        self.begin(to, self.shared.question(to, Cow::Owned(request), options))
    }

    /// Calls `to` by TCP, for a request whose answer is known to be long.
    ///
    /// # Errors
    /// Fails like [`Endpoint::call`].
    pub async fn call_by_stream(
        &self,
        to: SocketAddr,
        request: &Request,
        options: CallOptions,
    ) -> Result<Answer, CallError> {
        let question =
            Question { wants_stream: true, ..self.shared.question(to, Cow::Borrowed(request), options) };
        self.begin(to, question).await.map(|answered| answered.answer)
    }

    fn begin(&self, to: SocketAddr, question: Question) -> Calling {
        let call = InFlight { shared: self.shared.clone(), to, id: None };
        Calling { question, stage: Stage::Short(call) }
    }
}

impl Shared {
    fn question(&self, to: SocketAddr, request: Cow<'_, Request>, options: CallOptions) -> Question {
        let kind = request.kind();
        let is_idempotent = request.is_idempotent();
        let is_local = self.local.get().is_some_and(|local| local.contains(&to));
        let mut short = Vec::with_capacity(if is_local { 0 } else { USUAL_LEN });
        let body = if !is_local && request.encode_within(&mut short, self.config.datagram_len_max) {
            Body::Encoded(short.into())
        } else {
            Body::Message { len: request.encoded_len(), request: Arc::new(request.into_owned()) }
        };
        Question {
            kind,
            body,
            options,
            wants_stream: false,
            wants_link: false,
            is_parked: false,
            is_idempotent,
            may_start_late: is_idempotent,
            failover_after: None,
            extension: None,
        }
    }
}

/// A request and its options.
#[derive(Clone)]
struct Question {
    kind: Kind,
    body: Body,
    options: CallOptions,
    /// Whether the request uses a connection of its own, whatever its length.
    wants_stream: bool,
    /// Whether even a short request uses the link.
    wants_link: bool,
    is_parked: bool,
    /// Whether the request is known to be harmless if executed twice, or late.
    is_idempotent: bool,
    /// Whether it is harmless if the request starts after its caller has given up.
    may_start_late: bool,
    /// How long a silence ends the call, even after a sign of life.
    failover_after: Option<Duration>,
    extension: Option<Extension>,
}

/// The body of a request.
#[derive(Clone)]
enum Body {
    Encoded(Bytes),
    /// A request that is not encoded yet, so that a long value is copied once, into a link's buffer, or never on a
    /// local link.
    Message {
        request: Arc<Request>,
        len: usize,
    },
}

impl Body {
    fn len(&self) -> usize {
        match self {
            Self::Encoded(body) => body.len(),
            Self::Message { len, .. } => *len,
        }
    }

    fn write(&self, into: &mut Vec<u8>) {
        match self {
            Self::Encoded(body) => into.extend_from_slice(body),
            Self::Message { request, .. } => _ = request.encode_within(into, usize::MAX),
        }
    }

    fn encoded(&self) -> Bytes {
        if let Self::Encoded(body) = self {
            return body.clone();
        }
        let mut body = Vec::with_capacity(self.len());
        self.write(&mut body);
        body.into()
    }
}

/// A call, as a future. The call begins when the future is first polled, and is abandoned when it is dropped.
///
/// Most calls take one datagram each way, so this future holds only that state. The slow path is boxed.
#[must_use = "a call begins when it is awaited"]
pub struct Calling {
    question: Question,
    stage: Stage,
}

enum Stage {
    Short(InFlight),
    Long(BoxFuture<'static, Result<Answered, CallError>>),
}

impl Calling {
    /// Says whether the caller could ask another server. If so, [`CallOptions::silence`] also applies after a sign of
    /// life, and while the call is on TCP. For a put it applies only until the whole request is sent, because the
    /// server may then start it at any time up to the deadline.
    pub fn with_failover(mut self, has_alternative: bool) -> Self {
        self.question.failover_after = if has_alternative { self.question.options.silence } else { None };
        self
    }

    /// Says that the caller itself keeps a request that it has given up from taking effect. It may then
    /// [fail over](Self::with_failover) as from an idempotent one.
    pub fn fenced(mut self) -> Self {
        self.question.may_start_late = true;
        self
    }

    /// Waits beyond [`CallOptions::deadline`] for a server that is slow, but keeps acknowledging the request.
    pub fn with_extension(mut self, extension: Option<Extension>) -> Self {
        self.question.extension = extension;
        self
    }

    /// Sends even a short request on the link, and opens one if there is none. TCP has congestion control, which a
    /// stream of requests over a wide-area network needs. The server is probed rarely meanwhile.
    pub fn over_link(mut self, wants_link: bool) -> Self {
        self.question.wants_link = wants_link;
        self
    }

    /// Says that the server may [park](crate::Responder::park) the request for a long time, as in a long poll. The
    /// request is then retransmitted rarely, measures no round trip, and does not hold back the acknowledgement of
    /// later answers.
    pub fn parked(mut self, is_parked: bool) -> Self {
        self.question.is_parked = is_parked;
        self
    }

    /// Whether the answer is later than usual for this server, so that a hedged request may pay off. The task is woken
    /// when that happens. Only an idempotent request [with a failover](Self::with_failover) can be late.
    #[must_use]
    pub fn is_late(&self) -> bool {
        let Stage::Short(InFlight { shared, to, id: Some(id) }) = &self.stage else { return false };
        shared.with(|Datagrams { peers, .. }| peers.is_late(*to, *id))
    }
}

impl Future for Calling {
    type Output = Result<Answered, CallError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { question, stage, .. } = &mut *self;
        stage.poll(question, cx)
    }
}

impl Stage {
    fn poll(&mut self, question: &Question, cx: &mut Context<'_>) -> Poll<Result<Answered, CallError>> {
        let call = match self {
            Self::Short(call) => call,
            Self::Long(rest) => return rest.as_mut().poll(cx),
        };
        if call.id.is_none() {
            if question.body.len() > BODY_LEN_MAX {
                return Poll::Ready(Err(CallError::TooLong { len: question.body.len() }));
            }
            let has_begun = call.begin(question, Some(cx.waker()));
            if question.wants_link {
                call.shared.want_link(call.to);
            }
            return if has_begun { Poll::Pending } else { Poll::Ready(Err(CallError::Full)) };
        }
        let ended = ready!(Pin::new(&mut *call).poll(cx));
        if let End::Answered(said) = ended.end {
            let answered = |answer| Answered { answer, maybe_done_before: false, is_busy: ended.is_busy };
            return Poll::Ready(answer_in(said).map(answered));
        }
        // Without an answer the call moves to the slow path, which takes over its handle.
        let idle = InFlight { shared: call.shared.clone(), to: call.to, id: None };
        let begun = std::mem::replace(call, idle);
        *self = Self::Long(Box::pin(begun.go_on(ended, question.clone())));
        self.poll(question, cx)
    }
}

/// A handle to a call in flight, which is removed on drop. As a future, it completes when the call ends.
pub(crate) struct InFlight {
    pub(crate) shared: Arc<Shared>,
    pub(crate) to: SocketAddr,
    /// The request's id. `None` before the call begins, and after its answer.
    pub(crate) id: Option<u64>,
}

impl Future for InFlight {
    type Output = Ended;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Ended> {
        let id = self.id.expect("a call is awaited after it has begun");
        let ended = ready!(self.shared.with(|Datagrams { peers, .. }| peers.poll(self.to, id, cx)));
        // `Peers::poll` has removed an answered call, so there is nothing left to forget.
        if let End::Answered(_) = ended.end {
            self.id = None;
        }
        Poll::Ready(ended)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.forget();
    }
}

impl InFlight {
    /// Sends the request or its announcement. Returns false if too many calls are in flight.
    fn begin(&mut self, question: &Question, waker: Option<&Waker>) -> bool {
        let begin = |Datagrams { peers, channels, outbox, .. }: &mut _| {
            peers.begin(self.to, question, waker, channels, outbox)
        };
        self.id = self.shared.with(begin);
        self.id.is_some()
    }

    /// Removes the call. Returns its last deadline.
    fn forget(&mut self) -> Option<Instant> {
        let id = self.id.take()?;
        self.shared.with(|Datagrams { peers, .. }| peers.forget(self.to, id)).map(|call| call.deadline)
    }

    /// The slow path, for a call whose first attempt ended without an answer: switches to TCP, retries, or fails.
    async fn go_on(mut self, mut ended: Ended, mut question: Question) -> Result<Answered, CallError> {
        let mut copies = Copies::default();
        let mut has_expired = false;
        loop {
            let Ended { end, lane, times_sent, is_busy, deadline } = ended;
            question.options.deadline = deadline;
            let was_sent = lane != Lane::Announced && times_sent > 0;
            copies.is_busy |= is_busy;
            match (lane, &end) {
                // An announcement has no body, so it does not count as a transmission of the request.
                (Lane::Announced, _) => {}
                (Lane::Link, End::LinkBroken) => {
                    // The idle connections have probably broken too, and the link's task may not have closed them yet.
                    self.shared.idle_streams.close(self.to);
                    copies.unanswered_on_stream |= was_sent;
                }
                (Lane::Datagram | Lane::Link, _) => copies.whole += times_sent,
            }
            let needs_stream = match end {
                End::Answered(said) => return Ok(copies.answered(answer_in(said)?)),
                End::Overloaded => return Err(copies.refused()),
                End::UseStream => {
                    self.shared.want_link(self.to);
                    if question.options.is_short_only && was_sent {
                        return Err(CallError::LongAnswer);
                    }
                    copies.was_executed |= was_sent;
                    true
                }
                End::TooLong => return self.change_lanes(question, copies).await,
                End::Closed => return Err(CallError::Closed),
                End::Silent(waited) if !copies.any() => return Err(CallError::Absent(waited)),
                End::Silent(waited) => return Err(CallError::Silent(waited)),
                End::TimedOut(waited) if !copies.any() => return Err(CallError::Absent(waited)),
                End::TimedOut(_) => return Err(CallError::TimedOut),
                // The arms that yield false retry the request under a new id.
                End::Restarted | End::LinkBroken if !was_sent => false,
                End::LinkBroken if question.is_idempotent => false,
                End::Restarted if question.options.passed_on => return Err(CallError::Restarted),
                End::LinkBroken if question.options.passed_on => {
                    return Err(CallError::Broken(Arc::new(io::ErrorKind::ConnectionReset.into())));
                }
                End::Restarted => {
                    copies.elsewhere = true;
                    false
                }
                End::LinkBroken => return self.change_lanes(question, copies).await,
            };
            if needs_stream {
                match self.ask_by_stream(question.clone(), &mut copies).await? {
                    OnStream::Answered(answered) => return Ok(answered),
                    // The server has just restarted. The next handshake gives its new clock.
                    OnStream::Expired if !has_expired => has_expired = true,
                    OnStream::Expired => return Err(copies.refused()),
                }
            }
            question.options.deadline = self.forget().unwrap_or(deadline);
            if !self.begin(&question, None) {
                return Err(if copies.any() { copies.refused() } else { CallError::Full });
            }
            ended = (&mut self).await;
        }
    }

    /// Moves a request that was already sent to a connection of its own. It keeps its id, so it is executed once. The
    /// first transmission may still arrive, so no error can promise that the request will not start, unless the
    /// server's process has ended.
    async fn change_lanes(&self, question: Question, mut copies: Copies) -> Result<Answered, CallError> {
        let reason = match self.ask_by_stream(question, &mut copies).await {
            Ok(OnStream::Answered(answered)) => return Ok(answered),
            Err(error) if error.may_begin_later() || matches!(error, CallError::Ended) => return Err(error),
            Err(error) => error.to_string(),
            Ok(OnStream::Expired) => "the request has expired".into(),
        };
        Err(CallError::Broken(Arc::new(io::Error::other(reason))))
    }
}

fn answer_in(said: Said) -> Result<Answer, CallError> {
    match said {
        Said::Answer(answer) => Ok(*answer),
        Said::Encoded(kind, body) => read_answer(kind, &body),
    }
}

pub(crate) fn read_answer(kind: Kind, body: &[u8]) -> Result<Answer, CallError> {
    let not_an_answer = || CodecError::Malformed(format!("{kind:?} is not an answer"));
    Answer::decode(kind, body).unwrap_or_else(|| Err(not_an_answer())).map_err(CallError::Malformed)
}
