//! The serving side: deduplicates and admits requests, and hands them to a [`Service`].
//!
//! ```text
//!   UDP ─┬─> expired? duplicate? over budget? ──> admission queue ──> Service ──> Responder ──> outbox or TCP
//!   TCP ─┘
//! ```
//! A server is one thread, on which [`Server::run`] runs the event loop. The service answers within the tick, or keeps
//! the [`Responder`] for later. Only slow client requests that came by UDP wait in the admission queue.
//!
//! Client requests and server requests have separate budgets, because the former wait for the latter. With a shared
//! budget, servers full of client requests would refuse each other's requests, and none would complete.

mod sessions;
mod tcp;

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use dkvs_auth::Role;
use dkvs_metrics::{Budget, Level, Permit};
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

/// Clients get an eighth as much as `stream_bytes_max`, because the coordinator holds copies of each long request while
/// it calls the replicas.
const CLIENTS_PART: usize = 8;

/// A server is busy if client requests use more than a third of their budget. Server requests do not count: they pile
/// up behind one slow disk, which a quorum does not need.
const BUSY_PART: usize = 3;

/// With more TCP requests in progress, a server is busy for long requests: its own calls then queue for connections.
const BUSY_STREAMS: usize = 64;

/// A request as it arrived.
#[derive(Debug)]
pub struct Arrived {
    /// The sender's address, to which the answer goes.
    pub from: SocketAddr,
    /// The rights of the sender. The service checks them.
    pub role: Role,
    /// The request.
    pub request: Request,
    /// It held when the request arrived. Check it again before changing data.
    pub lease: Lease,
}

/// Answers requests.
pub trait Service: 'static {
    /// Handles one request, and answers through `reply`, within the tick or later. Dropping `reply` forgets the
    /// request, so that a retransmission counts as a new one.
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

/// Where an answer goes.
enum Caller {
    Datagram(SocketAddr),
    Stream(oneshot::Sender<(Kind, Bytes)>),
}

/// The part of a server that a [`Responder`] uses.
trait Answering {
    fn send(&self, to: SocketAddr, id: u64, answer: &Answer);
    fn send_encoded(&self, to: SocketAddr, kind: Kind, id: u64, body: &[u8]);
    /// Ends a request. Without an answer to remember, a retransmission is executed again.
    fn ended(&self, session: u64, id: u64, answer: Option<(Kind, Bytes)>);
    fn served(&self);
}

/// The right to answer one request, once.
pub struct Responder {
    server: Rc<dyn Answering>,
    caller: Option<Caller>,
    session: u64,
    id: u64,
    /// Whether [`Sessions`] tracks the request, so that retransmissions get `Working`.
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
    /// Sends the answer. Retransmissions of a put get the same answer from now on.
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
    /// Unanswered requests, and answers that are being written to a TCP connection.
    open: Cell<usize>,
    /// TCP connections with an unanswered request.
    on_streams: Cell<usize>,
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
    /// A server that is idle until [`Server::run`]. `service` gets the endpoint for calls to other servers. `seed`
    /// determines the session, the lease clock and the jitter, and must be unpredictable.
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

    /// Runs the event loop and serves TCP connections until the port is closed. Closes the port if dropped earlier.
    /// Must be called within a `LocalSet`.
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

    /// Snapshots of the gauges of the server and its endpoint.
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

    /// Drains the server: refuses new requests, and waits until the open ones are answered, or until `deadline`. The
    /// event loop must keep running meanwhile.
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

    /// Flushes the outbox, and closes the port.
    pub fn close(&self) {
        self.endpoint.shared.flush();
        self.close_now();
    }

    /// Closes the port, and drops the messages in the outbox.
    pub fn close_now(&self) {
        self.endpoint.abort();
    }
}

/// Clears the admission queue when the event loop ends. Its requests would keep the server's state and port alive.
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

    /// Starts this tick's share of the admission queue. Returns whether requests are left.
    fn begin_waiting<V: Service>(&self, now: Instant, is_emptied: bool, service: &Rc<V>) -> bool {
        self.queue.borrow_mut().tick(now, is_emptied);
        for (arrived, reply) in std::iter::from_fn(|| self.queue.borrow_mut().next()) {
            service.handle(arrived, reply);
        }
        !self.queue.borrow().is_empty()
    }

    /// Answers the announcement of a long request.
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

    /// Hands a request to the service, unless it is expired, a duplicate or over budget.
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
                // Stay silent: `Overloaded` promises that a put will never start. The server cannot remember this one,
                // so a duplicate still in flight may start once there is capacity.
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
        // TCP has its own limits, and bypasses the admission queue.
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

    /// Refuses an expired request. The answer carries the server's clock, in case the caller's estimate is poor.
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
