//! The serving side: deduplicates and admits requests, and hands them to a [`Service`].
//!
//! ```text
//!   UDP ──┬─> expired? duplicate? over budget? ──> admission queue ──> Service ──> Responder ──> outbox, link or TCP
//!   link ─┤
//!   TCP ──┘
//! ```
//! A server is one thread, on which [`Server::run`] runs the event loop. The service answers within the tick, or keeps
//! the [`Responder`] for later. Only slow client requests wait in the admission queue, unless they have a TCP
//! connection of their own. A *notice* is a reply of the transport itself, such as `Working` or `Overloaded`. A
//! *session* is the random id of a calling endpoint.
//!
//! Client requests and server requests have separate budgets, because the former wait for the latter. With a shared
//! budget, servers full of client requests would refuse each other's requests, and none would complete.

mod inbound;
mod link;
mod responder;
mod sessions;
mod tcp;

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_auth::{DatabaseLimit, Role};
use dkvs_metrics::{Budget, Level};
use dkvs_proto::frame::{Frame, IS_EXECUTING, Kind};
use dkvs_proto::message::{Answer, Request};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, timeout_at};

use self::inbound::Links;
use self::responder::Caller;
pub use self::responder::{Reach, Responder};
use self::sessions::{Admission, RequestName, Sessions};
use crate::admission::AdmissionQueue;
use crate::config::{EndpointConfig, client_stream_bytes};
use crate::counters::Counters;
use crate::dyn_socket::DynSocket;
use crate::event_loop::Shared;
use crate::link::local::{LocalCaller, LocalServer};
use crate::rpc::endpoint::Endpoint;
use crate::rpc::lease::{ExpiryClock, Lease};
use crate::seal::channels::Sender;
use crate::tcp::connections::StreamPermits;
use crate::udp::datagrams::Requests;

/// A caller may assume that a server is up for this long after sending an edit or a ping that the server answered. A
/// server that shuts down gracefully keeps refusing requests until then, because silence would leave their outcome
/// unknown.
pub const STOP_NOTICE: Duration = Duration::from_millis(500);

/// A request as it arrived.
#[derive(Debug)]
pub struct Arrived {
    /// The sender's address, to which the answer goes.
    pub from: SocketAddr,
    /// The rights of the sender. The service checks them.
    pub role: Role,
    /// The databases that the sender may use, or `None` for all. The service checks them too.
    pub limit: Option<DatabaseLimit>,
    /// The request.
    pub request: Request,
    /// The request's lease, which held when the request arrived. Check it again before changing data.
    pub lease: Lease,
}

/// Answers requests.
pub trait Service: 'static {
    /// Handles one request, and answers through `reply`, within the tick or later. Dropping `reply` forgets the
    /// request, so that a retransmission counts as a new one.
    fn handle(self: &Rc<Self>, arrived: Arrived, reply: Responder);

    /// The answer to a request that must run at most once, and arrives after [`Server::finish`] has begun. With `None`,
    /// the request is refused as overloaded, which a caller that has retransmitted it must treat as an unknown outcome.
    fn refusal_at_stop(&self, _request: &Request) -> Option<Answer> {
        None
    }
}

/// The limits for requests of one kind: those of clients, or those of servers.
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

/// A request that is decoded, and not admitted yet.
struct Taken {
    from: SocketAddr,
    sender: Sender,
    id: u64,
    expires: u64,
    request: Request,
    /// The length of the encoded body, in bytes.
    len: usize,
}

/// Serves requests on a port, and calls from it.
pub struct Server<V> {
    endpoint: Endpoint,
    service: Rc<V>,
    serving: Rc<Serving>,
}

/// The state of a server that its requests share.
struct Serving {
    shared: Arc<Shared>,
    sessions: RefCell<Sessions>,
    queue: RefCell<AdmissionQueue<(Arrived, Responder)>>,
    clock: ExpiryClock,
    clients: Budgets,
    servers: Budgets,
    streams: Rc<StreamPermits>,
    links: Links,
    /// The handle by which other threads open local links, and the receiver of those links until the server runs.
    local: (LocalServer, Cell<Option<mpsc::UnboundedReceiver<LocalCaller>>>),
    /// Unanswered requests, and answers that are being written to a TCP connection.
    open: Cell<usize>,
    /// TCP connections with an unanswered request.
    on_streams: Cell<usize>,
    is_closing: Cell<bool>,
    all_served: Notify,
}

impl<V> Clone for Server<V> {
    fn clone(&self) -> Self {
        Self { endpoint: self.endpoint.clone(), service: self.service.clone(), serving: self.serving.clone() }
    }
}

impl<V: Service> Server<V> {
    /// A server that is idle until [`Server::run`]. `service` gets the endpoint for calls to other servers. `seed`
    /// determines the session, the lease clock and the jitter, and must be unpredictable.
    pub fn new(
        socket: impl Into<DynSocket>,
        config: EndpointConfig,
        seed: u64,
        service: impl FnOnce(Endpoint) -> Rc<V>,
    ) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let clock = ExpiryClock::new(random.next_u64());
        let endpoint = Endpoint::new(socket.into(), config, random.next_u64(), Some(clock));
        let config = &endpoint.shared.config;
        let (local, callers) = mpsc::unbounded_channel();
        let serving = Serving {
            shared: endpoint.shared.clone(),
            sessions: RefCell::new(Sessions::new(config.sessions_max)),
            queue: RefCell::new(AdmissionQueue::new()),
            clock,
            clients: Budgets::new(config.requests_max, client_stream_bytes(config.stream_bytes_max)),
            servers: Budgets::new(config.requests_max, config.stream_bytes_max),
            streams: StreamPermits::new(config.streams_max, config.stream_idle_max),
            links: Links::default(),
            local: (LocalServer(local), Cell::new(Some(callers))),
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
        if let Some(callers) = serving.local.1.take() {
            tokio::task::spawn_local(link::local::accept(callers, serving.clone(), service.clone()));
        }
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

    /// A handle by which other threads of the process can call this server.
    #[must_use]
    pub fn local(&self) -> LocalServer {
        self.serving.local.0.clone()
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
struct Clearing<'a>(&'a Serving);

impl Drop for Clearing<'_> {
    fn drop(&mut self) {
        self.0.queue.replace(AdmissionQueue::new());
    }
}

impl Serving {
    fn received<V: Service>(self: &Rc<Self>, now: Instant, requests: &Requests<'_>, service: &Rc<V>) {
        let Requests { from, sender, oldest, frames } = requests;
        self.sessions.borrow_mut().seen(sender.session, *oldest, now);
        for frame in frames {
            let link = if frame.kind == Kind::LinkedRequest { self.links.of(*sender) } else { None };
            if frame.body.is_empty() {
                self.announced(now, *from, sender.session, frame);
            } else if link.as_ref().is_some_and(|link| link.has_answer(frame.id, *oldest)) {
                // The long answer is already on its way, on the caller's link.
                self.notice(frame.id, Kind::Working, Bytes::new(), Caller::Datagram(*from, None));
            } else {
                self.take_frame(now, *from, *sender, frame, Caller::Datagram(*from, link), service);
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

    /// Answers a frame without a body: the announcement of a request that comes by TCP, or a later probe for it, which
    /// extends its lease.
    fn announced(&self, now: Instant, from: SocketAddr, session: u64, frame: &Frame<'_>) {
        let caller = Caller::Datagram(from, None);
        if !self.clock.lease(frame.expires, now).holds_at(now) {
            return self.expired(now, frame.id, caller);
        }
        if self.sessions.borrow().extend(session, frame.id, frame.expires, now) {
            self.notice(frame.id, Kind::UseStream, Bytes::from_static(IS_EXECUTING), caller);
        } else if self.is_closing.get() || self.budgets(frame.kind).stream_bytes.is_used_up() {
            self.overloaded(frame.id, caller);
        } else {
            self.use_stream(frame.id, caller);
        }
    }

    fn take_frame<V: Service>(
        self: &Rc<Self>,
        now: Instant,
        from: SocketAddr,
        sender: Sender,
        &Frame { kind, id, expires, body }: &Frame<'_>,
        caller: Caller,
        service: &Rc<V>,
    ) {
        match Request::decode(kind, body) {
            Some(Ok(request)) => {
                self.take(
                    now,
                    Taken { from, sender, id, expires, request, len: body.len() },
                    caller,
                    service,
                );
            }
            Some(Err(_)) | None => Counters::count(&self.shared.counters.junk),
        }
    }

    /// Hands a request to the service, unless it is expired, a duplicate or over budget.
    fn take<V: Service>(self: &Rc<Self>, now: Instant, taken: Taken, mut caller: Caller, service: &Rc<V>) {
        let Taken { from, sender: Sender { session, role, limit }, id, expires, request, len } = taken;
        // A local link never repeats a request, so its answers need not be kept.
        let is_at_most_once = !request.is_idempotent() && !caller.is_local();
        // Only requests that may wait are deduplicated. A retransmission of any other is simply executed again.
        let is_tracked = request.takes_time();
        let lease = if is_tracked {
            let lease = self.clock.extensible_lease(expires, now);
            let admission = self.sessions.borrow_mut().admit(
                RequestName { machine: from.ip(), session, id },
                expires,
                &lease,
                is_at_most_once,
                now,
            );
            match admission {
                Admission::Execute => {}
                Admission::Expired => return self.expired(now, id, caller),
                Admission::Working => return self.notice(id, Kind::Working, Bytes::new(), caller),
                Admission::Answered(kind, body) => return self.notice(id, kind, body, caller),
                Admission::Over => return,
                // A link delivers no duplicates, so there the refusal is safe.
                Admission::Full if matches!(caller, Caller::Link(_)) => return self.overloaded(id, caller),
                // Stay silent: `Overloaded` promises that a put will never start. The server cannot remember this one,
                // so a duplicate still in flight may start once there is capacity.
                Admission::Full => return Counters::count(&self.shared.counters.overloaded),
            }
            lease
        } else {
            let lease = self.clock.lease(expires, now);
            if !lease.holds_at(now) {
                return self.expired(now, id, caller);
            }
            lease
        };
        // A stopping server lets the service say that nothing was done. It cannot promise that if it has forgotten this
        // session's earlier requests.
        if self.is_closing.get()
            && is_at_most_once
            && !self.may_repeat(session)
            && let Some(refusal) = service.refusal_at_stop(&request)
        {
            let (kind, body) = refusal.encode();
            let body = Bytes::from(body);
            self.ended(session, id, Some((kind, body.clone())));
            return self.notice(id, kind, body, caller);
        }
        let budgets = self.budgets(request.kind());
        // Connections of single calls have their own limits, and bypass the admission queue.
        let waits =
            is_tracked && request.kind() == Kind::ClientRequest && !matches!(caller, Caller::Stream(_));
        let is_refused = self.is_closing.get()
            || waits && !self.queue.borrow().has_capacity()
            || !caller.hold(&budgets.stream_bytes, len);
        let permit = if is_refused { None } else { budgets.requests.try_take(1) };
        let Some(permit) = permit else {
            if is_tracked {
                // The caller treats a refused put as not done, so its retransmissions must be refused too.
                let kept = if is_at_most_once { Some((Kind::Overloaded, Bytes::new())) } else { None };
                self.ended(session, id, kept);
            }
            return self.overloaded(id, caller);
        };
        self.begun();
        let server = self.clone();
        let reply =
            Responder { server, caller: Some(caller), session, id, is_tracked, is_at_most_once, permit };
        let arrived = Arrived { from, role, limit, request, lease };
        if waits {
            self.queue.borrow_mut().push((arrived, reply));
        } else {
            service.handle(arrived, reply);
        }
    }

    /// Has the event loop start the requests that a link has added to the admission queue.
    fn wake_for_queue(&self) {
        if !self.queue.borrow().is_empty() {
            self.shared.with(|datagrams| datagrams.has_queued = true);
        }
    }

    /// Refuses an expired request. The answer carries the server's clock, in case the caller's estimate is poor.
    fn expired(&self, now: Instant, id: u64, caller: Caller) {
        Counters::count(&self.shared.counters.expired);
        let clock = self.clock.reading(now).to_be_bytes();
        self.notice(id, Kind::Expired, Bytes::copy_from_slice(&clock), caller);
    }

    fn overloaded(&self, id: u64, caller: Caller) {
        Counters::count(&self.shared.counters.overloaded);
        self.notice(id, Kind::Overloaded, Bytes::new(), caller);
    }

    fn begun(&self) {
        self.open.set(self.open.get() + 1);
    }

    fn budgets(&self, kind: Kind) -> &Budgets {
        if matches!(kind, Kind::ClientRequest | Kind::LinkedRequest) { &self.clients } else { &self.servers }
    }
}
