//! Requests that arrive: puts run at most once, and the service answers now or later.
//!
//! ```text
//!   datagram ─┬─> expired? repeated? room? ──> line ──> Service ──> Reply ──> outbox, or the stream
//!   stream ───┘
//! ```
//! A server is one thread. [`Server::run`] takes its turns; the service handles a request within the turn, or
//! keeps the [`Responder`] for later. Clients' requests and servers' requests have separate budgets: a client's
//! request waits for requests to other servers. If the two kinds shared their room, servers full of clients'
//! requests would refuse each other the requests that these wait for, and none would end.

mod sessions;
mod tcp;

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use dkvs_proto::frame::{Frame, Kind};
use dkvs_proto::message::{Answer, Request};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};

use self::sessions::{Admission, Sessions};
use crate::admission::AdmissionQueue;
use crate::config::EndpointConfig;
use crate::counters::Counters;
use crate::event_loop::Shared;
use crate::rpc::endpoint::Endpoint;
use crate::rpc::lease::{ExpiryClock, Lease};
use crate::seal::channels::Sender;
use crate::socket::Socket;
use crate::tcp::connections::StreamPlaces;
use crate::udp::datagrams::{Datagrams, Requests};
use crate::udp::outbox::Pushed;
use dkvs_auth::Role;
use dkvs_metrics::{Budget, Level, Permit};

/// Clients' long requests may take this part of the room for long requests: for each of them the server asks
/// others, and holds copies.
const CLIENTS_PART: usize = 8;

/// A server is busy if clients' requests take this part of their places. Servers' requests do not count: they pile up at
/// one slow disk, which a quorum does not need.
const BUSY_PART: usize = 3;

/// With more requests on streams, a server is busy for long requests. Its own requests then wait for connections.
const BUSY_STREAMS: usize = 64;

/// A request as it arrived.
#[derive(Debug)]
pub struct Arrived {
    /// The address that it came from, and to which the answer goes.
    pub from: SocketAddr,
    /// The rights of the sender. The service checks them.
    pub role: Role,
    /// The request.
    pub request: Request,
    /// Until when it may be begun. It held when the request arrived: check it again before changing data.
    pub lease: Lease,
}

/// Answers requests.
pub trait Service: 'static {
    /// Takes one request. The answer goes through `reply`, within the turn or later. Dropping `reply` forgets
    /// the request: a repetition is then taken as a new one.
    fn handle(self: &Rc<Self>, arrived: Arrived, reply: Responder);
}

/// The limits for requests of one kind: those of clients, or those of servers.
#[derive(Debug)]
struct Budgets {
    requests: Budget,
    /// Bytes of requests and answers that travel by TCP.
    stream_bytes: Budget,
}

impl Budgets {
    fn new(requests_max: usize, stream_bytes_max: usize) -> Self {
        Self { requests: Budget::new(requests_max), stream_bytes: Budget::new(stream_bytes_max.max(1)) }
    }
}

/// The caller that waits for an answer, and its lane.
enum Caller {
    Datagram(SocketAddr),
    Stream(oneshot::Sender<(Kind, Bytes)>),
}

/// The part of a server that a [`Responder`] uses.
trait Answering {
    fn send(&self, to: SocketAddr, id: u64, answer: &Answer);
    fn send_encoded(&self, to: SocketAddr, kind: Kind, id: u64, body: &[u8]);
    /// A request has ended. Without an answer to remember, a repetition is executed.
    fn ended(&self, session: u64, id: u64, answer: Option<(Kind, Bytes)>);
    fn served(&self);
}

/// The right to answer one request, once.
pub struct Responder {
    server: Rc<dyn Answering>,
    caller: Option<Caller>,
    session: u64,
    id: u64,
    /// Whether repetitions are told that the request is being worked on.
    is_known: bool,
    is_put: bool,
    _permit: Permit,
}

impl std::fmt::Debug for Responder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Responder for {:x}/{}", self.session, self.id)
    }
}

impl Responder {
    /// Answers. From now on, a repetition of a put gets the same answer.
    pub fn send(mut self, answer: &Answer) {
        let Some(caller) = self.caller.take() else { return };
        if let (Caller::Datagram(to), false) = (&caller, self.is_put) {
            return self.server.send(*to, self.id, answer);
        }
        let (kind, body) = answer.encode();
        let body = Bytes::from(body);
        if self.is_put {
            self.is_known = false;
            self.server.ended(self.session, self.id, Some((kind, body.clone())));
        }
        match caller {
            Caller::Datagram(to) => self.server.send_encoded(to, kind, self.id, &body),
            // The connection may have ended meanwhile.
            Caller::Stream(answered) => drop(answered.send((kind, body))),
        }
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if self.is_known {
            self.server.ended(self.session, self.id, None);
        }
        self.server.served();
    }
}

/// Serves requests on a port, and calls from it.
pub struct Server<S: Socket, V> {
    endpoint: Endpoint<S>,
    service: Rc<V>,
    serving: Rc<Serving<S>>,
}

/// The state of a server that its requests share.
struct Serving<S: Socket> {
    shared: Arc<Shared<S>>,
    sessions: RefCell<Sessions>,
    queue: RefCell<AdmissionQueue<(Arrived, Responder)>>,
    clock: ExpiryClock,
    clients: Budgets,
    servers: Budgets,
    streams: Rc<StreamPlaces>,
    /// Requests that have no answer yet, and answers that are being written to a stream.
    open: Cell<usize>,
    /// Streams whose requests have no answer yet.
    on_streams: Cell<usize>,
    /// Takes no new requests.
    is_closing: Cell<bool>,
    all_served: Notify,
}

impl<S: Socket, V> Clone for Server<S, V> {
    fn clone(&self) -> Self {
        Self { endpoint: self.endpoint.clone(), service: self.service.clone(), serving: self.serving.clone() }
    }
}

impl<S: Socket, V> std::fmt::Debug for Server<S, V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Server({})", self.endpoint.local_addr())
    }
}

impl<S: Socket, V: Service> Server<S, V> {
    /// A server that does nothing until [`Server::run`]. `service` gets the endpoint from which it may call
    /// others. `seed` is where its session, its clock and its jitter come from: it must not be guessable by
    /// strangers.
    pub fn new(
        socket: S,
        config: EndpointConfig,
        seed: u64,
        service: impl FnOnce(Endpoint<S>) -> Rc<V>,
    ) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let clock = ExpiryClock::new(random.next_u64());
        let endpoint = Endpoint::new(socket, config, random.next_u64(), Some(clock));
        let config = &endpoint.shared.config;
        let serving = Serving {
            shared: endpoint.shared.clone(),
            sessions: RefCell::new(Sessions::new(config.sessions_max)),
            queue: RefCell::new(AdmissionQueue::new()),
            clock,
            clients: Budgets::new(config.requests_max, config.stream_bytes_max / CLIENTS_PART),
            servers: Budgets::new(config.requests_max, config.stream_bytes_max),
            streams: StreamPlaces::new(config.streams_max, config.stream_idle_max),
            open: Cell::new(0),
            on_streams: Cell::new(0),
            is_closing: Cell::new(false),
            all_served: Notify::new(),
        };
        Self { service: service(endpoint.clone()), serving: Rc::new(serving), endpoint }
    }

    /// Takes one turn after the other until the port is closed, and serves streams beside. Closes the port if
    /// dropped earlier. Must be called within a `LocalSet`.
    pub async fn run(&self) {
        let Self { serving, service, .. } = self;
        tokio::task::spawn_local(tcp::accept(serving.clone(), service.clone()));
        let shared = &serving.shared;
        let requested = |now, requests: &Requests<'_>| serving.received(now, requests, service);
        let _clearing = Clearing(serving);
        shared
            .run_event_loop(requested, |now, is_emptied| serving.begin_waiting(now, is_emptied, service))
            .await;
    }

    /// The address of the port.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.endpoint.local_addr()
    }

    /// The service that answers requests.
    #[must_use]
    pub fn service(&self) -> &Rc<V> {
        &self.service
    }

    /// How full everything here is that has a limit, and was at most.
    #[must_use]
    pub fn levels(&self) -> Vec<Level> {
        let Serving { clients, servers, streams, sessions, .. } = &*self.serving;
        let sessions = sessions.borrow();
        let mut levels = self.endpoint.levels();
        levels.extend([
            clients.requests.level("client_requests"),
            self.serving.queue.borrow().gauge.level("waiting_requests"),
            servers.requests.level("other_requests"),
            clients.stream_bytes.level("client_bytes"),
            servers.stream_bytes.level("server_bytes"),
            streams.gauge.level("streams"),
            sessions.sessions_gauge.level("sessions"),
            sessions.answers_gauge.level("answers"),
            sessions.answers_of_one_gauge.level("answers_of_one_session"),
        ]);
        levels
    }

    /// Takes no new requests, and waits until those that it has are answered, or until `deadline`. The turns
    /// must go on meanwhile.
    pub async fn finish(&self, deadline: Instant) {
        self.serving.is_closing.set(true);
        let all_served = async {
            while self.serving.open.get() > 0 {
                self.serving.all_served.notified().await;
            }
        };
        // Requests that have no answer by then get none.
        let _ = timeout_at(deadline, all_served).await;
    }

    /// Sends the messages that wait, and closes the port.
    pub fn close(&self) {
        self.endpoint.shared.flush();
        self.close_now();
    }

    /// Closes the port. Messages that wait to be sent are lost.
    pub fn close_now(&self) {
        self.endpoint.abort();
    }
}

/// Clears the line when the turns end. Its requests would keep the server's state and its port alive.
struct Clearing<'a, S: Socket>(&'a Serving<S>);

impl<S: Socket> Drop for Clearing<'_, S> {
    fn drop(&mut self) {
        self.0.queue.replace(AdmissionQueue::new());
    }
}

impl<S: Socket> Serving<S> {
    fn received<V: Service>(self: &Rc<Self>, now: Instant, requests: &Requests<'_>, service: &Rc<V>) {
        let Requests { from, sender, oldest, frames } = requests;
        self.sessions.borrow_mut().seen(sender.session, *oldest, now);
        for frame in frames {
            if frame.body.is_empty() {
                self.announced(now, *from, frame);
            } else {
                self.take(now, *from, *sender, frame, Caller::Datagram(*from), service);
            }
        }
    }

    /// Begins this turn's part of the line. Returns whether requests are left.
    fn begin_waiting<V: Service>(&self, now: Instant, is_emptied: bool, service: &Rc<V>) -> bool {
        self.queue.borrow_mut().tick(now, is_emptied);
        for (arrived, reply) in std::iter::from_fn(|| self.queue.borrow_mut().next()) {
            service.handle(arrived, reply);
        }
        !self.queue.borrow().is_empty()
    }

    /// A caller announces a long request.
    fn announced(&self, now: Instant, from: SocketAddr, frame: &Frame<'_>) {
        if !self.clock.lease(frame.expires, now).holds_at(now) {
            return self.expired(now, frame.id, Caller::Datagram(from));
        }
        let is_full = self.is_closing.get() || self.budgets(frame.kind).stream_bytes.is_used_up();
        if is_full {
            Counters::count(&self.shared.counters.overloaded);
        }
        let kind = if is_full { Kind::Overloaded } else { Kind::UseStream };
        self.send_encoded(from, kind, frame.id, &[]);
    }

    /// Hands a request to the service, or answers it without one.
    fn take<V: Service>(
        self: &Rc<Self>,
        now: Instant,
        from: SocketAddr,
        Sender { session, role }: Sender,
        frame: &Frame<'_>,
        caller: Caller,
        service: &Rc<V>,
    ) {
        let Some(Ok(request)) = Request::decode(frame.kind, frame.body) else {
            return Counters::count(&self.shared.counters.junk);
        };
        let (is_put, is_known) = (!request.is_idempotent(), request.takes_time());
        let lease = if is_known {
            let lease = self.clock.extensible_lease(frame.expires, now);
            let name = (from.ip(), session, frame.id);
            let admission = self.sessions.borrow_mut().admit(name, frame.expires, &lease, is_put, now);
            match admission {
                Admission::Execute => {}
                Admission::Expired => return self.expired(now, frame.id, caller),
                Admission::Working => return self.notice(frame.id, Kind::Working, &Bytes::new(), caller),
                Admission::Answered(kind, body) => return self.notice(frame.id, kind, &body, caller),
                Admission::Over => return,
                // "Overloaded" promises that a put will never be begun. The server cannot promise that of a
                // put that is not remembered: when there is room again, a copy that is still under way will
                // be begun.
                Admission::Full => return Counters::count(&self.shared.counters.overloaded),
            }
            lease
        } else {
            let lease = self.clock.lease(frame.expires, now);
            if !lease.holds_at(now) {
                return self.expired(now, frame.id, caller);
            }
            lease
        };
        // Streams have limits of their own.
        let waits = is_known && frame.kind == Kind::ClientRequest && matches!(caller, Caller::Datagram(_));
        let is_refused = self.is_closing.get() || waits && !self.queue.borrow().has_capacity();
        let permit = if is_refused { None } else { self.budgets(frame.kind).requests.try_take(1) };
        let Some(permit) = permit else {
            Counters::count(&self.shared.counters.overloaded);
            if is_known {
                let refusal = is_put.then_some((Kind::Overloaded, Bytes::new()));
                self.ended(session, frame.id, refusal);
            }
            return self.notice(frame.id, Kind::Overloaded, &Bytes::new(), caller);
        };
        self.begun();
        let server: Rc<dyn Answering> = self.clone();
        let reply = Responder {
            server,
            caller: Some(caller),
            session,
            id: frame.id,
            is_known,
            is_put,
            _permit: permit,
        };
        let arrived = Arrived { from, role, request, lease };
        if waits {
            self.queue.borrow_mut().push((arrived, reply));
        } else {
            service.handle(arrived, reply);
        }
    }

    /// A request came too late to be begun, by this server's clock. Its sender may not know that clock well
    /// enough, so the answer tells it.
    fn expired(&self, now: Instant, id: u64, caller: Caller) {
        Counters::count(&self.shared.counters.expired);
        let clock = self.clock.reading(now).to_be_bytes();
        self.notice(id, Kind::Expired, &Bytes::copy_from_slice(&clock), caller);
    }

    fn notice(&self, id: u64, kind: Kind, body: &Bytes, caller: Caller) {
        match caller {
            Caller::Datagram(to) => self.send_encoded(to, kind, id, body),
            // The connection may have ended meanwhile.
            Caller::Stream(answered) => drop(answered.send((kind, body.clone()))),
        }
    }

    fn begun(&self) {
        self.open.set(self.open.get() + 1);
    }

    fn budgets(&self, kind: Kind) -> &Budgets {
        if kind == Kind::ClientRequest { &self.clients } else { &self.servers }
    }

    /// Whether the receiver of such an answer should slow down.
    fn is_busy(&self, answer: Kind) -> bool {
        self.queue.borrow().is_busy()
            || self.clients.requests.taken() > self.clients.requests.limit() / BUSY_PART
            || answer == Kind::UseStream && self.on_streams.get() > BUSY_STREAMS
    }

    fn push(&self, to: SocketAddr, kind: Kind, id: u64, write_body: impl FnOnce(&mut Vec<u8>)) {
        let pushed = self.shared.with(|Datagrams { outbox, .. }| {
            if self.is_busy(kind) {
                Counters::count(&self.shared.counters.busy);
                outbox.push_answer(to, Kind::Busy, id, |_| {});
            }
            match outbox.push_answer(to, kind, id, write_body) {
                Pushed::TooLong => outbox.push_answer(to, Kind::UseStream, id, |_| {}),
                pushed @ (Pushed::Queued | Pushed::Lost) => pushed,
            }
        });
        if pushed != Pushed::Queued {
            Counters::count(&self.shared.counters.unsent);
        }
    }
}

impl<S: Socket> Answering for Serving<S> {
    fn send(&self, to: SocketAddr, id: u64, answer: &Answer) {
        self.push(to, answer.kind(), id, |into| answer.encode_into(into));
    }

    fn send_encoded(&self, to: SocketAddr, kind: Kind, id: u64, body: &[u8]) {
        self.push(to, kind, id, |into| into.extend_from_slice(body));
    }

    fn ended(&self, session: u64, id: u64, answer: Option<(Kind, Bytes)>) {
        self.sessions.borrow_mut().ended(session, id, answer);
    }

    fn served(&self) {
        let open = self.open.get() - 1;
        self.open.set(open);
        if open == 0 && self.is_closing.get() {
            self.all_served.notify_one();
        }
    }
}
