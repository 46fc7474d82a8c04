//! Sends an answer back to its caller, on the lane that fits it: a datagram, a link or a TCP connection. The
//! transport's own replies, such as `Working` or `Busy`, are called *notices*.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use dkvs_metrics::{Budget, Permit};
use dkvs_proto::frame::{ACCEPTS_LINKS, Kind};
use dkvs_proto::limits::{COPIES_LEN_MAX, LINK_BODY_LEN_MAX};
use dkvs_proto::message::Answer;
use tokio::sync::oneshot;

use super::Serving;
use super::inbound::{Inbound, OnLink};
use crate::counters::Counters;
use crate::link::local::{Reply, Said};
use crate::udp::datagrams::Datagrams;
use crate::udp::outbox::Pushed;

/// A server is busy if client requests use more than a third of their budget. Server requests do not count: they pile
/// up behind one slow disk, which a quorum does not need.
const BUSY_PART: usize = 3;

/// Above this many TCP requests in progress, a server reports `Busy` for long requests, because its own calls then
/// queue for connections.
const BUSY_STREAMS: usize = 64;

/// The right to answer one request, once.
pub struct Responder {
    pub(super) server: Rc<Serving>,
    pub(super) caller: Option<Caller>,
    pub(super) session: u64,
    pub(super) id: u64,
    /// Whether the request is registered for deduplication, so that retransmissions get `Working`.
    pub(super) is_tracked: bool,
    pub(super) is_at_most_once: bool,
    /// The request's place in the budget of requests in progress.
    pub(super) permit: Permit,
}

/// How long an answer can be without another round trip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The answer has to fit a datagram.
    Datagram,
    /// The answer may have up to [`LINK_BODY_LEN_MAX`] bytes, but then waits behind other long answers.
    Link,
    /// The answer stays in this process, where its length costs nothing.
    Process,
}

/// Where an answer goes.
pub(super) enum Caller {
    /// The source of a datagram, with the link for a long answer if the caller has offered one.
    Datagram(SocketAddr, Option<Rc<Inbound>>),
    Link(OnLink),
    Stream(oneshot::Sender<(Kind, Bytes)>),
}

impl Responder {
    /// Sends the answer. Retransmissions of a put get the same answer from now on.
    pub fn send(self, answer: &Answer) {
        self.send_either(Cow::Borrowed(answer));
    }

    /// Like [`Responder::send`], but saves a clone if the answer is sent on a link.
    pub fn send_owned(self, answer: Answer) {
        self.send_either(Cow::Owned(answer));
    }

    /// Parks a request that may wait for a long time: it no longer counts against the budget of requests. The service
    /// must limit parked requests itself.
    pub fn park(&mut self) {
        self.permit.release();
    }

    /// Sends `Working` as a sign of life, if the request came in a datagram. This is for requests whose retransmissions
    /// reach the service.
    pub fn acknowledge(&self) {
        if let Some(from) = self.datagram_source() {
            self.server.notice(self.id, Kind::Working, Bytes::new(), Caller::Datagram(from, None));
        }
    }

    /// The session id of the caller's endpoint, which is the same on all lanes.
    #[must_use]
    pub fn session(&self) -> u64 {
        self.session
    }

    /// How long the answer can be without another round trip.
    #[must_use]
    pub fn reach(&self) -> Reach {
        match &self.caller {
            Some(Caller::Link(on)) if on.is_short_only => Reach::Datagram,
            Some(caller) if caller.is_local() => Reach::Process,
            Some(Caller::Datagram(_, Some(_)) | Caller::Link(_) | Caller::Stream(_)) => Reach::Link,
            Some(Caller::Datagram(_, None)) | None => Reach::Datagram,
        }
    }

    /// The caller's address, if the request came as a datagram. A TCP connection has an arbitrary source port instead.
    #[must_use]
    pub fn datagram_source(&self) -> Option<SocketAddr> {
        if let Some(Caller::Datagram(from, _)) = &self.caller { Some(*from) } else { None }
    }

    /// Whether the request may have been executed before, because the server was short of memory, and dropped what it
    /// knew of this caller's earlier requests.
    #[must_use]
    pub fn may_be_repeated(&self) -> bool {
        self.is_at_most_once && self.server.may_repeat(self.session)
    }

    fn send_either(mut self, answer: Cow<'_, Answer>) {
        let Some(caller) = self.caller.take() else { return };
        if !self.is_at_most_once {
            return self.server.answer(self.id, answer, caller);
        }
        let (kind, body) = answer.encode();
        let body = Bytes::from(body);
        // The request ends here with its answer, so `drop` must not end it again.
        self.is_tracked = false;
        self.server.ended(self.session, self.id, Some((kind, body.clone())));
        self.server.notice(self.id, kind, body, caller);
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if self.is_tracked {
            self.server.ended(self.session, self.id, None);
        }
        self.server.served();
    }
}

impl Caller {
    pub(super) fn is_local(&self) -> bool {
        matches!(self, Self::Link(on) if on.link.is_local)
    }

    /// Charges a link's request to the budget until it is answered. Returns whether it fits.
    pub(super) fn hold(&mut self, budget: &Budget, len: usize) -> bool {
        match self {
            Self::Link(on) => on.hold(budget, len),
            Self::Datagram(..) | Self::Stream(_) => true,
        }
    }
}

impl Serving {
    /// Whether an answer of this kind should carry backpressure.
    fn is_busy(&self, answer: Kind) -> bool {
        // Callers keep using a busy server, but a closing one wants them to fail over.
        if self.is_closing.get() {
            return false;
        }
        let is_busy = self.queue.borrow().is_busy()
            || self.clients.requests.taken() > self.clients.requests.limit() / BUSY_PART
            || answer == Kind::UseStream && self.on_streams.get() > BUSY_STREAMS;
        if is_busy {
            Counters::count(&self.shared.counters.busy);
        }
        is_busy
    }

    /// Queues an answer or a notice for a datagram. `write_body` gets the longest length that fits. Returns false if
    /// the body is too long.
    fn push(
        &self,
        to: SocketAddr,
        kind: Kind,
        id: u64,
        write_body: impl FnOnce(&mut Vec<u8>, usize) -> bool,
    ) -> bool {
        let pushed = self.shared.with(|Datagrams { outbox, .. }| {
            if self.is_busy(kind) {
                outbox.push_answer(to, Kind::Busy, id, |_| true);
            }
            let len_max = outbox.answer_len_max(to);
            outbox.push_answer(to, kind, id, |into| write_body(into, len_max))
        });
        if pushed == Pushed::Lost {
            Counters::count(&self.shared.counters.unsent);
        }
        pushed != Pushed::TooLong
    }

    /// Queues an answer or a notice on a link. `permit` covers it until it is sent.
    fn push_on(&self, link: &Inbound, id: u64, len: usize, said: Said, permit: Option<Permit>) {
        if link.push(len, Reply { id, is_busy: self.is_busy(Kind::ClientAnswer), said }, permit) {
            self.begun();
        }
    }

    pub(super) fn use_stream(&self, id: u64, caller: Caller) {
        self.notice(id, Kind::UseStream, Bytes::from_static(ACCEPTS_LINKS), caller);
    }

    /// Sends the long answer to a datagram request on the caller's link. If there is no capacity now, the caller
    /// retransmits.
    fn answer_long(&self, id: u64, answer: Cow<'_, Answer>, to: SocketAddr, link: Option<Rc<Inbound>>) {
        let len = answer.encoded_len();
        let caller = Caller::Datagram(to, None);
        let Some(link) = link.filter(|link| !link.is_closed() && len <= LINK_BODY_LEN_MAX) else {
            return self.use_stream(id, caller);
        };
        let budget = &self.clients.stream_bytes;
        let permit = if link.has_capacity(budget) { budget.try_take(len.min(budget.limit())) } else { None };
        match permit {
            Some(permit) => {
                link.keep_answered(id);
                self.push_on(&link, id, len, Said::Answer(Box::new(answer.into_owned())), Some(permit));
            }
            None => {
                self.streams.close_stalled();
                self.notice(id, Kind::Working, Bytes::new(), caller);
            }
        }
    }

    fn answer(&self, id: u64, answer: Cow<'_, Answer>, caller: Caller) {
        match caller {
            Caller::Datagram(to, link) => {
                if !self.push(to, answer.kind(), id, |into, len_max| answer.encode_within(into, len_max)) {
                    self.answer_long(id, answer, to, link);
                }
            }
            Caller::Link(on) => {
                // Within the process an answer is never encoded, so its length does not matter.
                let is_free = on.link.is_local && !on.is_short_only;
                let len = if is_free { 0 } else { answer.encoded_len() };
                if len > if on.is_short_only { COPIES_LEN_MAX } else { LINK_BODY_LEN_MAX } {
                    return self.use_stream(id, Caller::Link(on));
                }
                let budget = &self.clients.stream_bytes;
                // `COPIES_LEN_MAX` is about what fits a datagram. Only longer answers to clients are charged to the
                // budget.
                let is_long = len > COPIES_LEN_MAX;
                let charged =
                    if is_long && answer.kind() == Kind::ClientAnswer { len.min(budget.limit()) } else { 0 };
                let Some(permit) = budget.try_take(charged) else {
                    self.streams.close_stalled();
                    return self.overloaded(id, Caller::Link(on));
                };
                self.push_on(&on.link, id, len, Said::Answer(Box::new(answer.into_owned())), Some(permit));
            }
            Caller::Stream(_) => {
                let mut body = Vec::with_capacity(answer.encoded_len());
                answer.encode_into(&mut body);
                self.notice(id, answer.kind(), body.into(), caller);
            }
        }
    }

    /// Sends a notice, or an encoded answer.
    pub(super) fn notice(&self, id: u64, kind: Kind, body: Bytes, caller: Caller) {
        match caller {
            Caller::Datagram(to, _) => {
                let write = |into: &mut Vec<u8>, _| {
                    into.extend_from_slice(&body);
                    true
                };
                if !self.push(to, kind, id, write) {
                    self.use_stream(id, Caller::Datagram(to, None));
                }
            }
            Caller::Link(_) if body.len() > LINK_BODY_LEN_MAX => self.use_stream(id, caller),
            Caller::Link(on) => self.push_on(&on.link, id, body.len(), Said::Encoded(kind, body), None),
            // The connection may have ended meanwhile.
            Caller::Stream(answered) => drop(answered.send((kind, body))),
        }
    }

    /// Ends a request. Without an answer to remember, a retransmission is executed again.
    pub(super) fn ended(&self, session: u64, id: u64, answer: Option<(Kind, Bytes)>) {
        self.sessions.borrow_mut().ended(session, id, answer);
    }

    pub(super) fn may_repeat(&self, session: u64) -> bool {
        self.sessions.borrow().may_repeat(session)
    }

    pub(super) fn served(&self) {
        let open = self.open.get() - 1;
        self.open.set(open);
        if open == 0 && self.is_closing.get() {
            self.all_served.notify_one();
        }
    }
}
