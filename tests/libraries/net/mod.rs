//! Endpoints on real sockets, with network faults and misbehaving peers.

#![allow(clippy::unwrap_used)]

mod links;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::Future;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use bytes::Bytes;
use dkvs_auth::{Keys, Role, Secrets};
use dkvs_core::causal::record::OpId;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::Level;
use dkvs_net::scripted::{Heard, Message, Scripted};
use dkvs_net::{
    Answered, Arrived, CallError, CallOptions, Endpoint, EndpointConfig, Lease, Port, Responder, Server,
    Service, Socket,
};
use dkvs_proto::datagram::{DatagramKind, HEADER_LEN, Header, TAG_LEN};
use dkvs_proto::frame::{EXPIRY_LEN, FRAME_HEADER_LEN, Frame, FrameHeader, Kind, OLDEST_LEN};
use dkvs_proto::limits::LINK_BODY_LEN_MAX;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest, ScanEntry, ScanPage};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Failure, Put, PutBody, PutDone, Token};
use dkvs_proto::message::replica::{Ask, ReplicaAnswer, ReplicaRequest};
use dkvs_proto::message::{Answer, Durability, Refusal, Request};
use dkvs_testkit::faults::{Faults, FaultySocket};
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, timeout};

const PATIENCE: Duration = Duration::from_secs(30);

fn options() -> CallOptions {
    CallOptions::until(Instant::now() + PATIENCE)
}

fn put(sequence: u64, value: impl Into<Bytes>) -> Request {
    Request::Client(ClientRequest::Put(
        Put {
            ring: RingId::from_bits(1),
            key: "k".into(),
            body: PutBody::Value(value.into()),
            context: None,
            n: 1,
            w: 1,
            op: OpId { client: 1, sequence },
            timeout_ms: 1_000,
            forwarded: false,
            durability: Durability::default(),
            expires: None,
            sloppy: false,
            written: None,
        },
        Default::default(),
    ))
}

/// A request of one server to another.
fn replica_request(ask: Ask) -> Request {
    let (from, to) = (ServerIndex::new(0), ServerIndex::new(1));
    Request::Replica(ReplicaRequest { ring: RingId::from_bits(1), from, to, ask })
}

/// A replica request with a key so long that it goes by TCP.
fn long_fetch() -> Request {
    replica_request(Ask::Fetch { key: Bytes::from(vec![b'k'; 100_000]), known: EntryHash::ZERO })
}

fn scan(len_max: u32) -> Request {
    Request::Admin(AdminRequest::Scan { after: None, len_max })
}

/// Counts the requests that it executes. Answers a put with its value, and a scan or a get with as many bytes as it
/// asks for. Each answer waits for a permit.
struct Counting {
    executed: Mutex<Vec<u64>>,
    /// The lease expiries of replica requests; `None` for never.
    expiries: Mutex<Vec<Option<Instant>>>,
    started: AtomicUsize,
    permits: Semaphore,
}

impl Counting {
    fn new(permits: usize) -> Arc<Self> {
        let permits = Semaphore::new(permits);
        let (executed, expiries) = Default::default();
        Arc::new(Self { executed, expiries, started: AtomicUsize::new(0), permits })
    }

    fn executed(&self) -> Vec<u64> {
        let mut executed = self.executed.lock().unwrap().clone();
        executed.sort_unstable();
        executed
    }

    async fn has_started(&self, requests: usize) {
        while self.started.load(Ordering::SeqCst) < requests {
            tokio::task::yield_now().await;
        }
    }

    fn answer(&self, request: Request, lease: &Lease) -> Answer {
        match request {
            Request::Client(ClientRequest::Put(put, _)) => {
                self.executed.lock().unwrap().push(put.op.sequence);
                let PutBody::Value(value) = put.body else { panic!("puts of values only") };
                put_done(value)
            }
            Request::Admin(AdminRequest::Scan { len_max, .. }) => {
                let value = Bytes::from(vec![b'v'; len_max as usize]);
                let entry = ScanEntry { key: "k".into(), value, siblings: 1 };
                Answer::Admin(AdminAnswer::Page(ScanPage { entries: vec![entry], next: None }))
            }
            Request::Client(ClientRequest::Get(get, _)) => put_done(vec![b'v'; get.timeout_ms as usize]),
            Request::Replica(_) => {
                self.expiries.lock().unwrap().push(lease.until());
                Answer::Replica(ReplicaAnswer::Same)
            }
            other @ (Request::Client(_) | Request::Admin(_)) => panic!("{other:?}"),
        }
    }
}

/// The answer to a put, with this context.
fn put_done(context: impl Into<Bytes>) -> Answer {
    let context = Token(context.into());
    Answer::Client(ClientAnswer::Put(PutDone { acked: Vec::new(), context, stand_ins: Vec::new() }))
}

/// [`Counting`] on a server's thread.
struct Counter(Arc<Counting>);

impl Service for Counter {
    fn handle(self: &Rc<Self>, Arrived { request, lease, .. }: Arrived, reply: Responder) {
        let counting = self.0.clone();
        counting.started.fetch_add(1, Ordering::SeqCst);
        if let Ok(_permit) = counting.permits.try_acquire() {
            return reply.send(&counting.answer(request, &lease));
        }
        spawn_local(async move {
            let _permit = counting.permits.acquire().await.unwrap();
            reply.send(&counting.answer(request, &lease));
        });
    }
}

/// Work for a hosted server, done on its thread.
type Work = Box<dyn FnOnce(Server<Counter>) -> LocalBoxFuture<'static, ()> + Send>;

/// A server on a thread of its own. Dropping it is like a crash.
struct Hosted {
    endpoint: Endpoint,
    work: mpsc::UnboundedSender<Work>,
}

impl Hosted {
    async fn start(
        open: impl Future<Output = impl Socket> + Send + 'static,
        config: EndpointConfig,
        service: Arc<Counting>,
    ) -> Self {
        let (work, mut to_do) = mpsc::unbounded_channel::<Work>();
        let (started, starting) = oneshot::channel();
        thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            LocalSet::new().block_on(&runtime, async move {
                let server = Server::new(open.await, config, rand::random(), |endpoint| {
                    let _ = started.send(endpoint);
                    Rc::new(Counter(service))
                });
                let ticks = server.clone();
                spawn_local(async move { ticks.run().await });
                while let Some(work) = to_do.recv().await {
                    spawn_local(work(server.clone()));
                }
            });
        });
        Self { endpoint: starting.await.unwrap(), work }
    }

    fn local_addr(&self) -> SocketAddr {
        self.endpoint.local_addr()
    }

    /// Runs `work` on the server's thread.
    async fn with<A: Send + 'static, F: Future<Output = A> + 'static>(
        &self,
        work: impl FnOnce(Server<Counter>) -> F + Send + 'static,
    ) -> A {
        let (done, result) = oneshot::channel();
        let work: Work = Box::new(|server| Box::pin(async { drop(done.send(work(server).await)) }));
        assert!(self.work.send(work).is_ok(), "the server's thread has ended");
        timeout(PATIENCE, result).await.unwrap().unwrap()
    }

    async fn level(&self, name: &'static str) -> Level {
        let levels = self.with(|server| async move { server.levels() }).await;
        levels.into_iter().find(|level| level.name == name).unwrap()
    }
}

async fn port() -> Port {
    Port::bind("127.0.0.1:0".parse().unwrap()).unwrap()
}

async fn server(service: Arc<Counting>, config: EndpointConfig) -> Hosted {
    Hosted::start(port(), config, service).await
}

async fn caller() -> Endpoint {
    let port = Port::for_calls(&["127.0.0.1:1".parse().unwrap()]).unwrap();
    Endpoint::start(port, EndpointConfig::default(), rand::random())
}

/// Its one connection is too few for a link, which [`listener`] does not speak.
fn caller_without_links() -> Endpoint {
    let port = Port::for_calls(&["127.0.0.1:1".parse().unwrap()]).unwrap();
    Endpoint::start(port, EndpointConfig { outgoing_streams_max: 1, ..Default::default() }, rand::random())
}

/// Never retransmits.
fn without_repetitions() -> EndpointConfig {
    EndpointConfig { retransmit_min: PATIENCE, retransmit_max: PATIENCE, ..Default::default() }
}

/// A caller that never retransmits, however slow the machine is.
async fn caller_without_repetitions() -> Endpoint {
    let port = Port::for_calls(&["127.0.0.1:1".parse().unwrap()]).unwrap();
    Endpoint::start(port, without_repetitions(), rand::random())
}

/// A scripted server on a real socket.
struct Faked {
    socket: UdpSocket,
    process: Scripted,
    heard: VecDeque<(Message, SocketAddr)>,
}

impl Faked {
    async fn start(session: u64) -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        Self { socket, process: Scripted::new(Keys::open(), session), heard: VecDeque::new() }
    }

    fn address(&self) -> SocketAddr {
        self.socket.local_addr().unwrap()
    }

    /// Simulates a restart. Returns the old process, so that a test can send its late messages.
    fn restart(&mut self, session: u64) -> Scripted {
        self.heard.clear();
        std::mem::replace(&mut self.process, Scripted::new(Keys::open(), session))
    }

    /// The next message and its sender. Answers hellos meanwhile.
    async fn hears(&mut self) -> (Message, SocketAddr) {
        loop {
            if let Some(next) = self.heard.pop_front() {
                return next;
            }
            let mut buffer = vec![0; 2_048];
            let (len, from) = timeout(PATIENCE, self.socket.recv_from(&mut buffer)).await.unwrap().unwrap();
            match self.process.hears(from, &buffer[..len]) {
                Heard::Hello(answer) => drop(self.socket.send_to(&answer, from).await.unwrap()),
                Heard::Messages(messages) => self.heard.extend(messages.into_iter().map(|it| (it, from))),
                Heard::Answer | Heard::Nothing => {}
            }
        }
    }

    async fn says(&mut self, to: SocketAddr, kind: Kind, id: u64, body: &[u8]) {
        let datagram = self.process.says(to, 0, &[Frame::answer(kind, id, body)]).unwrap();
        self.socket.send_to(&datagram, to).await.unwrap();
    }
}

fn answered_value(answer: Result<Answer, CallError>) -> Bytes {
    match answer {
        Ok(Answer::Client(ClientAnswer::Put(done))) => done.context.0,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_call_gets_its_own_answer() {
    let service = Counting::new(100);
    let server = server(service.clone(), EndpointConfig::default()).await;
    let (caller, to) = (caller().await, server.local_addr());
    let calls: FuturesUnordered<_> = (0..1_000)
        .map(|i| {
            let caller = &caller;
            async move { (i, caller.call(to, &put(i, format!("value {i}")), options()).await) }
        })
        .collect();
    for (i, answer) in calls.collect::<Vec<_>>().await {
        assert_eq!(answered_value(answer), format!("value {i}"));
    }
    assert_eq!(service.executed(), Vec::from_iter(0..1_000));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn under_loss_and_duplication_everything_is_executed_exactly_once() {
    let faults = Faults { loss: 0.2, duplication: 0.5, ..Faults::default() };
    let service = Counting::new(100);
    let config = EndpointConfig::default();
    let socket = async move { FaultySocket::new(port().await, faults, 1) };
    let server = Hosted::start(socket, config.clone(), service.clone()).await;
    let socket = FaultySocket::new(Port::for_calls(&[server.local_addr()]).unwrap(), faults, 3);
    let caller = Endpoint::start(socket, config, 4);
    let to = server.local_addr();
    let calls: FuturesUnordered<_> = (0..500)
        .map(|i| {
            let caller = &caller;
            async move { caller.call(to, &put(i, "v"), options()).await }
        })
        .collect();
    let answers: Vec<_> = calls.collect().await;
    assert!(answers.iter().all(Result::is_ok), "{:?}", answers.iter().find(|answer| answer.is_err()));
    assert_eq!(service.executed(), Vec::from_iter(0..500));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_does_not_fit_a_datagram_takes_the_stream_both_ways_and_is_executed_once() {
    let service = Counting::new(100);
    let server = server(service.clone(), EndpointConfig::default()).await;
    let (caller, to) = (caller().await, server.local_addr());
    for (sequence, len) in [(0, 1_000), (1, 1_300), (2, 70_000), (3, 5 << 20), (4, 20 << 20)] {
        let value = Bytes::from(vec![b'x'; len]);
        let answer = caller.call(to, &put(sequence, value.clone()), options()).await;
        assert!(answered_value(answer) == value, "{len} bytes");
    }
    assert_eq!(service.executed(), [0, 1, 2, 3, 4]);
    // A short request with a long answer: sent by UDP, and redirected to TCP.
    for len in [1_000, 1_300, 1 << 20] {
        let Ok(Answer::Admin(AdminAnswer::Page(page))) = caller.call(to, &scan(len), options()).await else {
            panic!("no page of {len} bytes")
        };
        assert_eq!(page.entries[0].value.len(), len as usize);
    }
}

#[tokio::test]
async fn a_peer_that_works_is_waited_for_and_one_that_is_gone_is_not() {
    let service = Counting::new(0);
    let server = server(service.clone(), EndpointConfig::default()).await;
    let (caller, to) = (caller().await, server.local_addr());
    let silence = Some(Duration::from_millis(500));
    let options = CallOptions { silence, ..options() };
    let call = tokio::spawn({
        let caller = caller.clone();
        let options = options.clone();
        async move { caller.call(to, &put(1, "slow"), options).await }
    });
    // The caller has retransmitted, so it has been answered with `Working`.
    while caller.counters().retransmitted.load(Ordering::Relaxed) < 8 {
        tokio::task::yield_now().await;
    }
    assert_eq!(service.started.load(Ordering::SeqCst), 1);
    service.permits.add_permits(1);
    assert_eq!(answered_value(call.await.unwrap()), "slow");

    let nobody = port().await.local_addr();
    let absent = caller.call(nobody, &put(2, "v"), options.clone()).await.unwrap_err();
    assert!(matches!(absent, CallError::Absent(_)) && absent.nothing_was_done(), "{absent:?}");
    server.endpoint.abort();
    let gone = caller.call(to, &put(2, "v"), options).await.unwrap_err();
    assert!(matches!(gone, CallError::Silent(_)) && !gone.nothing_was_done(), "{gone:?}");
}

#[tokio::test]
async fn a_server_with_too_much_to_do_says_so_and_does_nothing() {
    let service = Counting::new(0);
    let server = server(service.clone(), EndpointConfig { requests_max: 1, ..Default::default() }).await;
    let (caller, to) = (caller_without_repetitions().await, server.local_addr());
    let first = tokio::spawn({
        let caller = caller.clone();
        async move { caller.call(to, &put(1, "first"), options()).await }
    });
    service.has_started(1).await;
    for request in [put(2, "second"), put(3, vec![0; 100_000])] {
        let refused = caller.call(to, &request, options()).await;
        assert!(matches!(refused, Err(CallError::Overloaded { repeated: false, .. })), "{refused:?}");
    }
    service.permits.add_permits(1);
    assert_eq!(answered_value(first.await.unwrap()), "first");
    assert_eq!(answered_value(caller.call(to, &put(2, "second"), options()).await), "second");
    assert_eq!(service.executed(), [1, 2]);
}

/// A bulk load of long values uses only TCP, and has more puts than a server can remember answers.
#[tokio::test]
async fn a_caller_by_stream_says_which_answers_it_has_had() {
    let service = Counting::new(100);
    let server = server(service.clone(), EndpointConfig::default()).await;
    let (caller, to) = (caller().await, server.local_addr());
    for number in 0..3 {
        caller.call_by_stream(to, &put(number, "v"), options()).await.unwrap();
    }
    let answers = server.level("answers").await;
    assert!(answers.peak <= 2, "{answers:?}");
}

/// Together, the callers pool more connections than the server has slots.
#[tokio::test]
async fn connections_that_are_kept_give_way_to_new_ones() {
    let service = Counting::new(100);
    let server = server(service.clone(), EndpointConfig { streams_max: 2, ..Default::default() }).await;
    let to = server.local_addr();
    let mut callers = Vec::new();
    for number in 0..4 {
        let caller = caller().await;
        let answer = caller.call_by_stream(to, &put(number, "v"), options()).await;
        assert!(answer.is_ok(), "caller {number}: {answer:?}");
        callers.push(caller);
    }
    for (number, caller) in (4..).zip(&callers) {
        let answer = caller.call_by_stream(to, &put(number, "v"), options()).await;
        assert!(answer.is_ok(), "caller {number}, whose connection may have been closed: {answer:?}");
    }
    assert_eq!(service.executed(), Vec::from_iter(0..8));
    let streams = server.level("streams").await;
    assert_eq!(streams.peak, 2, "{streams:?}");
}

#[tokio::test]
async fn a_call_waits_for_the_slots_that_stalled_callers_hold() {
    let service = Counting::new(100);
    let server = server(service.clone(), EndpointConfig { streams_max: 2, ..Default::default() }).await;
    let (to, caller) = (server.local_addr(), caller().await);
    let _stalled = [opened(to).await, opened(to).await];
    let answer = caller.call_by_stream(to, &put(1, "v"), options()).await;
    assert!(answer.is_ok(), "{answer:?}");
    assert_eq!(service.executed(), [1]);
}

/// A frame as encoded on a TCP connection.
fn on_stream(frame: &Frame<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame.write_head(&mut bytes);
    if frame.kind.is_request() {
        bytes.extend([0; OLDEST_LEN]);
    }
    bytes.extend_from_slice(frame.body);
    bytes
}

/// A sealed TCP connection from a scripted caller.
async fn opened(to: SocketAddr) -> impl AsyncRead + AsyncWrite + Unpin {
    let stream = TcpStream::connect(to).await.unwrap();
    Scripted::new(Keys::open(), 1).connect(stream).await.unwrap()
}

#[tokio::test]
async fn an_expired_request_is_sent_again_without_backoff_if_it_gets_a_longer_lease() {
    let (mut server, caller) = (Faked::start(1).await, caller_without_repetitions().await);
    let options = CallOptions { silence: Some(PATIENCE / 2), ..options() };
    let _call = tokio::spawn(caller.ask(server.address(), &put(1, "v"), options));
    let (first, from) = server.hears().await;
    server.says(from, Kind::Expired, first.id, &[0; 8]).await;
    let (second, _) = timeout(PATIENCE / 2, server.hears()).await.expect("it backs off");
    assert_eq!(second.id, first.id);
    assert!(second.expires > first.expires);

    server.says(from, Kind::Expired, first.id, &[0; 8]).await;
    let third = timeout(Duration::from_millis(200), server.hears()).await;
    assert!(third.is_err(), "a lease until the deadline cannot get longer");
}

/// After an outage, TCP may deliver a request that its caller gave up on minutes ago.
#[tokio::test]
async fn requests_expire_on_the_stream_lane_too() {
    let service = Counting::new(100);
    let server = server(service.clone(), EndpointConfig::default()).await;
    let (caller, to) = (caller().await, server.local_addr());
    let options = options();
    // The caller does not know the server's clock yet.
    caller.call(to, &long_fetch(), options.clone()).await.unwrap();
    let expiry = service.expiries.lock().unwrap().last().copied().unwrap();
    assert!(expiry.is_some_and(|expiry| expiry <= options.deadline), "{expiry:?}");

    let started = service.started.load(Ordering::SeqCst);
    for request in [long_fetch(), put(1, vec![0; 100_000])] {
        let (kind, body) = request.encode();
        let mut stream = opened(to).await;
        let expired = Frame { kind, id: 7, expires: 1, body: &body };
        stream.write_all(&on_stream(&expired)).await.unwrap();
        stream.flush().await.unwrap();
        let mut answer = vec![0; on_stream(&Frame::answer(Kind::Expired, 7, &[0; 8])).len()];
        timeout(PATIENCE, stream.read_exact(&mut answer)).await.unwrap().unwrap();
        assert_eq!(
            answer[..FRAME_HEADER_LEN],
            on_stream(&Frame::answer(Kind::Expired, 7, &[0; 8]))[..FRAME_HEADER_LEN]
        );
    }
    assert_eq!(service.started.load(Ordering::SeqCst), started, "it was not begun");
}

/// Binds a port that a server is about to release.
async fn free_again(address: SocketAddr) -> Port {
    let port = timeout(PATIENCE, async {
        loop {
            match Port::bind(address) {
                Ok(port) => break port,
                Err(_) => tokio::task::yield_now().await,
            }
        }
    });
    port.await.expect("the port is free again")
}

#[tokio::test]
async fn a_restarted_server_is_asked_for_its_new_clock() {
    let before = server(Counting::new(100), EndpointConfig::default()).await;
    let (caller, to) = (caller().await, before.local_addr());
    caller.call(to, &long_fetch(), options()).await.unwrap();
    drop(before);
    let service = Counting::new(100);
    let _after = Hosted::start(free_again(to), EndpointConfig::default(), service.clone()).await;
    let answer = caller.call(to, &long_fetch(), options()).await;
    assert!(matches!(answer, Ok(Answer::Replica(ReplicaAnswer::Same))), "{answer:?}");
    let expiries = service.expiries.lock().unwrap().clone();
    assert!(expiries.iter().all(Option::is_some), "{expiries:?}");
}

/// A server whose TCP side the test plays. It answers every datagram with `UseStream`.
async fn listener() -> (TcpListener, SocketAddr) {
    let (mut udp, listener) = loop {
        let udp = Faked::start(1).await;
        if let Ok(listener) = TcpListener::bind(udp.address()).await {
            break (udp, listener);
        }
    };
    let to = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (message, from) = udp.hears().await;
            udp.says(from, Kind::UseStream, message.id, &[]).await;
        }
    });
    (listener, to)
}

/// Accepts the next connection to [`listener`].
async fn accepted(listener: &TcpListener) -> impl AsyncRead + AsyncWrite + Unpin + use<> {
    let (stream, _) = listener.accept().await.unwrap();
    Scripted::new(Keys::open(), 1).accept(stream).await.unwrap()
}

/// A server executes a request, and restarts before it answers. The new process refuses the retry.
#[tokio::test]
async fn a_refusal_on_a_second_connection_speaks_for_the_second_process_alone() {
    let (listener, to) = listener().await;
    let refused = Answer::Client(ClientAnswer::Failed(Failure::Refused(Refusal::Overloaded)));
    let (kind, refusal) = refused.encode();
    // Answers this many requests on a connection, then reads one more and closes it.
    let serve = async |answered: usize| {
        let mut stream = accepted(&listener).await;
        for number in 0..=answered {
            let mut head = [0; FRAME_HEADER_LEN];
            if stream.read_exact(&mut head).await.is_err() {
                return;
            }
            let header = FrameHeader::parse(&head).unwrap();
            stream.read_exact(&mut vec![0; EXPIRY_LEN + OLDEST_LEN + header.body_len]).await.unwrap();
            if number < answered {
                stream.write_all(&on_stream(&Frame::answer(kind, header.id, &refusal))).await.unwrap();
                stream.flush().await.unwrap();
            }
        }
    };
    let caller = caller_without_links();
    let long = vec![0; 100_000];
    let asking = async {
        let mut maybe_done_before = Vec::new();
        for number in 0..2 {
            let answered = caller.ask(to, &put(number, long.clone()), options()).await.unwrap();
            assert_eq!(answered.answer, refused);
            maybe_done_before.push(answered.maybe_done_before);
        }
        drop(caller);
        maybe_done_before
    };
    let serving = async {
        serve(1).await;
        serve(1).await;
    };
    let (maybe_done_before, ()) = timeout(PATIENCE, futures::future::join(asking, serving)).await.unwrap();
    assert_eq!(maybe_done_before, [false, true]);
}

/// Scripted callers on one socket, one for each session.
struct Raw {
    socket: UdpSocket,
    to: SocketAddr,
    sessions: BTreeMap<u64, Scripted>,
}

impl Raw {
    async fn connected(server: &Hosted, sessions: impl IntoIterator<Item = u64>) -> Self {
        let (socket, to) = (UdpSocket::bind("127.0.0.1:0").await.unwrap(), server.local_addr());
        socket.connect(to).await.unwrap();
        let mut raw = Self { socket, to, sessions: BTreeMap::new() };
        for session in sessions {
            let mut caller = Scripted::new(Keys::open(), session);
            raw.socket.send(&caller.hello(to)).await.unwrap();
            assert_eq!(caller.hears(to, &raw.hears_bytes().await), Heard::Answer);
            raw.sessions.insert(session, caller);
        }
        raw
    }

    async fn send(&mut self, session: u64, id: u64, request: &Request) {
        let (kind, body) = request.encode();
        self.send_body(session, id, kind, &body).await;
    }

    async fn send_body(&mut self, session: u64, id: u64, kind: Kind, body: &[u8]) {
        let caller = self.sessions.get_mut(&session).unwrap();
        let datagram = caller.says(self.to, 0, &[Frame { kind, id, expires: 0, body }]).unwrap();
        self.socket.send(&datagram).await.unwrap();
    }

    async fn hears_bytes(&self) -> Vec<u8> {
        let mut buffer = vec![0; 2_048];
        let len = timeout(PATIENCE, self.socket.recv(&mut buffer)).await.unwrap().unwrap();
        buffer.truncate(len);
        buffer
    }

    /// The kind and the id of the next message to any session, apart from Busy.
    async fn hears(&mut self) -> (Kind, u64) {
        let datagram = self.hears_bytes().await;
        let heard = self.sessions.values_mut().map(|caller| caller.hears(self.to, &datagram));
        let messages = heard.filter_map(|heard| match heard {
            Heard::Messages(messages) => Some(messages),
            Heard::Hello(_) | Heard::Answer | Heard::Nothing => None,
        });
        let messages = messages.flatten().filter(|message| message.kind != Kind::Busy).collect::<Vec<_>>();
        let [Message { kind, id, .. }] = messages[..] else { panic!("{messages:?}") };
        (kind, id)
    }
}

#[tokio::test]
async fn what_was_refused_as_too_much_is_not_begun_when_there_is_capacity_again() {
    let service = Counting::new(0);
    let server = server(service.clone(), EndpointConfig { requests_max: 1, ..Default::default() }).await;
    let mut raw = Raw::connected(&server, [9]).await;
    raw.send(9, 1, &put(1, "first")).await;
    service.has_started(1).await;
    raw.send(9, 2, &put(2, "refused")).await;
    assert_eq!(raw.hears().await.0, Kind::Overloaded);
    service.permits.add_permits(10);
    assert_eq!(raw.hears().await.0, Kind::ClientAnswer);
    raw.send(9, 2, &put(2, "refused")).await;
    assert_eq!(raw.hears().await.0, Kind::Overloaded);
    assert_eq!(service.executed(), [1]);
}

#[tokio::test]
async fn a_put_that_cannot_be_remembered_is_not_said_to_have_no_effect() {
    let service = Counting::new(0);
    let server = server(service.clone(), EndpointConfig { sessions_max: 1, ..Default::default() }).await;
    let mut raw = Raw::connected(&server, [9, 10]).await;
    raw.send(9, 1, &put(1, "remembered")).await;
    service.has_started(1).await;
    raw.send(10, 1, &put(2, "ignored")).await;
    // An announcement is answered at once.
    raw.send_body(10, 2, Kind::ClientRequest, &[]).await;
    assert_eq!(raw.hears().await, (Kind::UseStream, 2), "nothing was said of the put that was ignored");
    service.permits.add_permits(10);
    assert_eq!(raw.hears().await.0, Kind::ClientAnswer);
    assert_eq!(service.executed(), [1]);
}

#[tokio::test]
async fn a_caller_with_too_many_calls_is_refused_one_more() {
    let service = Counting::new(0);
    let server = server(service, EndpointConfig::default()).await;
    let port = Port::for_calls(&[server.local_addr()]).unwrap();
    let config = EndpointConfig { calls_max: 1, ..Default::default() };
    let caller = Endpoint::start(port, config, 1);
    let to = server.local_addr();
    let request = put(1, "v");
    let mut first = Box::pin(caller.call(to, &request, options()));
    assert!(futures::poll!(&mut first).is_pending());
    assert!(matches!(caller.call(to, &put(2, "v"), options()).await, Err(CallError::Full)));
    drop(first);
    let soon = CallOptions::until(Instant::now() + Duration::from_millis(50));
    let answer = caller.call(to, &put(3, "v"), soon).await;
    assert!(matches!(answer, Err(CallError::TimedOut | CallError::Absent(_))), "there is room again");
}

/// A caller without a credential sends all kinds of datagrams to a server with secrets.
#[tokio::test]
async fn a_stranger_hears_nothing() {
    let service = Counting::new(100);
    let secrets = Secrets::new([1; 32]);
    let client = Keys::client(secrets.credential(Role::Write, "shop"));
    let keys = Keys::server(secrets, BTreeSet::new());
    let server = server(service.clone(), EndpointConfig { keys, ..Default::default() }).await;
    let to = server.local_addr();
    let config = EndpointConfig { keys: client.clone(), ..Default::default() };
    let caller = Endpoint::start(Port::for_calls(&[to]).unwrap(), config, rand::random());
    caller.call(to, &scan(1), options()).await.unwrap();

    let stranger = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let other_secret = Keys::client(Secrets::new([2; 32]).credential(Role::Write, "shop"));
    let mut datagrams = [Keys::open(), other_secret].map(|keys| Scripted::new(keys, 9).hello(to)).to_vec();
    let recorded = Scripted::new(client, 9).hello(to);
    datagrams.extend((0..recorded.len()).map(|len| recorded[..len].to_vec()));
    let request = put(1, "v").encode().1;
    for kind in [DatagramKind::Hello, DatagramKind::Answer, DatagramKind::Sealed] {
        for receiver in [0, 1, u32::MAX] {
            let header = Header { kind, receiver, counter: 7 }.to_bytes();
            datagrams.push([&header, &request[..], &[0; TAG_LEN]].concat());
        }
    }
    for datagram in &datagrams {
        stranger.send_to(datagram, to).await.unwrap();
    }
    let received = || server.endpoint.counters().junk.load(Ordering::Relaxed);
    // An empty datagram is not counted.
    while received() < datagrams.len() as u64 - 1 {
        tokio::task::yield_now().await;
    }
    caller.call(to, &scan(1), options()).await.unwrap();
    assert!(stranger.try_recv(&mut [0; 2_048]).is_err(), "the stranger was answered");
    assert!(service.executed().is_empty());
    // A replay of the whole hello is answered, but without amplification.
    stranger.send_to(&recorded, to).await.unwrap();
    let mut answer = vec![0; 2_048];
    let len = timeout(PATIENCE, stranger.recv(&mut answer)).await.unwrap().unwrap();
    assert!(len <= recorded.len(), "{len} bytes for {}", recorded.len());
}

#[tokio::test]
async fn a_channel_is_worth_nothing_at_another_address() {
    let service = Counting::new(100);
    let server = server(service.clone(), EndpointConfig::default()).await;
    let to = server.local_addr();
    let mut holder = Raw::connected(&server, [9]).await;
    let thief = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (kind, body) = put(1, "v").encode();
    let request = Frame { kind, id: 1, expires: 0, body: &body };
    let datagram = holder.sessions.get_mut(&9).unwrap().says(to, 0, &[request]).unwrap();
    thief.send_to(&datagram, to).await.unwrap();
    while server.endpoint.counters().junk.load(Ordering::Relaxed) == 0 {
        tokio::task::yield_now().await;
    }
    assert!(service.executed().is_empty());
    holder.socket.send(&datagram).await.unwrap();
    assert_eq!(holder.hears().await, (Kind::ClientAnswer, 1));
    assert!(thief.try_recv(&mut [0; 2_048]).is_err());
    assert_eq!(service.executed(), [1]);
}

/// An eavesdropper replays a whole conversation.
#[tokio::test]
async fn a_recorded_conversation_does_nothing_twice_now_or_after_a_restart() {
    let service = Counting::new(100);
    let before = server(service.clone(), EndpointConfig::default()).await;
    let (to, socket) = (before.local_addr(), UdpSocket::bind("127.0.0.1:0").await.unwrap());
    let mut caller = Scripted::new(Keys::open(), 9);
    let hello = caller.hello(to);
    let hears = async |caller: &mut Scripted| {
        let mut buffer = vec![0; 2_048];
        let len = timeout(PATIENCE, socket.recv(&mut buffer)).await.unwrap().unwrap();
        caller.hears(to, &buffer[..len])
    };
    socket.send_to(&hello, to).await.unwrap();
    assert_eq!(hears(&mut caller).await, Heard::Answer);
    let (kind, body) = put(1, "v").encode();
    let request = caller.says(to, 0, &[Frame { kind, id: 1, expires: 0, body: &body }]).unwrap();
    socket.send_to(&request, to).await.unwrap();
    assert!(matches!(hears(&mut caller).await, Heard::Messages(_)));

    let repeat = async |server: &Hosted| {
        for datagram in [&request, &hello, &request] {
            socket.send_to(datagram, to).await.unwrap();
        }
        while server.endpoint.counters().junk.load(Ordering::Relaxed) < 2 {
            tokio::task::yield_now().await;
        }
    };
    repeat(&before).await;
    drop(before);
    repeat(&Hosted::start(free_again(to), EndpointConfig::default(), service.clone()).await).await;
    assert_eq!(service.executed(), [1]);
}

/// The network delays a request until its caller has given up.
#[tokio::test]
async fn what_a_caller_gave_up_is_not_begun_any_more() {
    let service = Counting::new(100);
    let server = server(service.clone(), EndpointConfig::default()).await;
    let to_caller = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let to_server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    to_server.connect(server.local_addr()).await.unwrap();
    let (caller, to) = (caller().await, to_caller.local_addr().unwrap());
    let call = |number, silence: Option<Duration>| {
        let caller = caller.clone();
        let options = CallOptions { silence, ..options() };
        tokio::spawn(async move { caller.call(to, &put(number, "v"), options).await })
    };
    let (mut forth, mut back) = (vec![0; 2_048], vec![0; 2_048]);

    let mut passed = call(1, None);
    let mut from = None;
    let answer = loop {
        tokio::select! {
            answer = &mut passed => break answer.unwrap(),
            Ok((len, caller)) = to_caller.recv_from(&mut forth) => {
                from = Some(caller);
                to_server.send(&forth[..len]).await.unwrap();
            }
            Ok(len) = to_server.recv(&mut back) => {
                to_caller.send_to(&back[..len], from.unwrap()).await.unwrap();
            }
        }
    };
    assert_eq!(answered_value(answer), "v");

    let mut held = call(2, Some(Duration::from_millis(200)));
    let mut datagrams = Vec::new();
    let answer = loop {
        tokio::select! {
            answer = &mut held => break answer.unwrap(),
            Ok((len, _)) = to_caller.recv_from(&mut forth) => datagrams.push(forth[..len].to_vec()),
        }
    };
    assert!(matches!(answer, Err(CallError::Silent(_))), "{answer:?}");
    // The caller has also sent new hellos.
    datagrams.retain(|datagram| Header::parse(datagram).unwrap().kind == DatagramKind::Sealed);
    assert!(!datagrams.is_empty());
    while to_server.try_recv(&mut back).is_ok() {}
    for datagram in &datagrams {
        to_server.send(datagram).await.unwrap();
        let len = timeout(PATIENCE, to_server.recv(&mut back)).await.unwrap().unwrap();
        assert!(len > HEADER_LEN + TAG_LEN, "the server tells its clock");
    }
    assert_eq!(server.endpoint.counters().expired.load(Ordering::Relaxed), datagrams.len() as u64);
    assert_eq!(service.executed(), [1]);
}

/// The old process may have executed a request in flight, and the new one knows nothing of it.
#[tokio::test]
async fn a_restarted_server_gets_requests_under_new_ids() {
    let mut server = Faked::start(1).await;
    let (caller, to) = (caller().await, server.address());
    let ask = |sequence| {
        let caller = caller.clone();
        tokio::spawn(async move { caller.ask(to, &put(sequence, "v"), options()).await })
    };
    let answer = |value: &'static str| put_done(value).encode();
    let (call, (asked, from)) = (ask(1), server.hears().await);
    let (kind, body) = answer("first");
    server.says(from, kind, asked.id, &body).await;
    assert!(!call.await.unwrap().unwrap().maybe_done_before, "no other process has shown itself");

    let (call, (first, _)) = (ask(2), server.hears().await);
    let mut before = server.restart(2);
    let (second, _) = server.hears().await;
    assert_ne!(second.id, first.id);
    let (kind, body) = answer("of the process before");
    let late = before.says(from, 0, &[Frame::answer(kind, first.id, &body)]).unwrap();
    server.socket.send_to(&late, from).await.unwrap();
    let (kind, body) = answer("of this one");
    server.says(from, kind, second.id, &body).await;
    let Answered { answer, maybe_done_before, .. } = call.await.unwrap().unwrap();
    assert_eq!(answered_value(Ok(answer)), "of this one");
    assert!(maybe_done_before, "the process before may have executed it too");
}

/// The old process may have executed the request, but can no longer start it.
#[tokio::test]
async fn a_request_that_a_restarted_server_refuses_may_go_to_another_one() {
    let mut server = Faked::start(1).await;
    let (caller, to) = (caller().await, server.address());
    let call = tokio::spawn(async move { caller.call(to, &put(1, "v"), options()).await });
    server.hears().await;
    server.restart(2);
    let (asked, from) = server.hears().await;
    server.says(from, Kind::Overloaded, asked.id, &[]).await;
    let error = call.await.unwrap().unwrap_err();
    assert!(matches!(error, CallError::Overloaded { repeated: true, .. }), "{error:?}");
    assert!(!error.nothing_was_done() && !error.may_begin_later());
}

/// The old process may have forwarded the request, so another server may still start it.
#[tokio::test]
async fn a_request_that_may_have_been_passed_on_is_not_made_anew() {
    let mut server = Faked::start(1).await;
    let (caller, to) = (caller().await, server.address());
    let mut call = tokio::spawn(async move {
        caller.call(to, &put(1, "v"), CallOptions { passed_on: true, ..options() }).await
    });
    server.hears().await;
    server.restart(2);
    let error = tokio::select! {
        ended = &mut call => ended.unwrap().unwrap_err(),
        (message, _) = server.hears() => panic!("it was asked again: {message:?}"),
    };
    assert!(matches!(error, CallError::Restarted) && error.may_begin_later(), "{error:?}");
}

/// An attacker knows the caller's address and the request's id, and answers before the server does.
#[tokio::test]
async fn an_answer_from_a_stranger_is_not_believed() {
    let mut real = Faked::start(1).await;
    let stranger = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (caller, to) = (caller().await, real.address());
    let call = tokio::spawn({
        let caller = caller.clone();
        async move { caller.call(to, &put(1, "v"), options()).await }
    });
    let (asked, from) = real.hears().await;
    let answer = |value: &'static str| put_done(value).encode();
    let (kind, body) = answer("forged");
    let junk = caller.counters().junk.load(Ordering::Relaxed);
    let forged = real.process.says(from, 0, &[Frame::answer(kind, asked.id, &body)]).unwrap();
    stranger.send_to(&forged, from).await.unwrap();
    while caller.counters().junk.load(Ordering::Relaxed) == junk {
        tokio::task::yield_now().await;
    }
    let (kind, body) = answer("real");
    real.says(from, kind, asked.id, &body).await;
    assert_eq!(answered_value(call.await.unwrap()), "real");
}

#[tokio::test]
async fn junk_is_counted_and_the_service_goes_on() {
    let service = Counting::new(100);
    let server = server(service, EndpointConfig::default()).await;
    let stranger = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for len in [0, 1, 7, 31, 32, 100, 1_200, 60_000] {
        stranger.send_to(&vec![0xA5; len], server.local_addr()).await.unwrap();
        let mut stream = TcpStream::connect(server.local_addr()).await.unwrap();
        stream.write_all(&vec![0xA5; len]).await.unwrap();
    }
    let caller = caller().await;
    caller.call(server.local_addr(), &put(1, "v"), options()).await.unwrap();
    caller.call(server.local_addr(), &put(2, vec![0; 100_000]), options()).await.unwrap();
    assert_eq!(
        server.endpoint.counters().junk.load(Ordering::Relaxed),
        7,
        "an empty datagram has nothing in it to count"
    );
}

/// Found by the fuzz target `stream`.
#[tokio::test]
async fn a_notice_on_a_stream_is_not_answered_even_with_the_id_of_an_answered_put() {
    let server = server(Counting::new(9), EndpointConfig::default()).await;
    let (kind, put) = put(1, "v").encode();
    let asked = Frame { kind, id: 7, expires: 0, body: &put };
    let mut bytes = Vec::new();
    for frame in [asked, asked, Frame::answer(Kind::Working, 7, &[])] {
        bytes.extend(on_stream(&frame));
    }
    let mut stream = opened(server.local_addr()).await;
    stream.write_all(&bytes).await.unwrap();
    stream.flush().await.unwrap();
    let mut answers = Vec::new();
    timeout(PATIENCE, stream.read_to_end(&mut answers)).await.unwrap().unwrap();
    let (first, second) = answers.split_at(answers.len() / 2);
    assert_eq!(
        (first[0], first),
        (Kind::ClientAnswer as u8, second),
        "two requests, and nothing else, are answered"
    );
}

#[tokio::test]
async fn a_closed_endpoint_ends_its_calls_and_lets_go_of_its_port() {
    let server = server(Counting::new(0), EndpointConfig::default()).await;
    let to = server.local_addr();
    let caller = caller().await;
    let call = tokio::spawn({
        let caller = caller.clone();
        async move { caller.call(to, &put(1, "v"), options()).await }
    });
    while server.endpoint.counters().greeted.load(Ordering::Relaxed) == 0 {
        tokio::task::yield_now().await;
    }
    caller.abort();
    assert!(matches!(call.await.unwrap(), Err(CallError::Closed)));
    drop(server);
    free_again(to).await;
}

/// Keeps its requests until a test answers them.
#[derive(Default)]
struct Keeping(RefCell<Vec<(Request, Responder)>>);

impl Service for Keeping {
    fn handle(self: &Rc<Self>, Arrived { request, .. }: Arrived, reply: Responder) {
        self.0.borrow_mut().push((request, reply));
    }
}

impl Keeping {
    /// Waits for so many requests, and takes them.
    async fn take(&self, requests: usize) -> Vec<(Request, Responder)> {
        while self.0.borrow().len() < requests {
            tokio::task::yield_now().await;
        }
        self.0.take()
    }
}

/// Answers a put with its value.
fn answer_put((request, reply): (Request, Responder)) {
    let Request::Client(ClientRequest::Put(Put { body: PutBody::Value(value), .. }, _)) = request else {
        panic!("{request:?}")
    };
    reply.send(&put_done(value));
}

/// A server on the test's own thread, within a `LocalSet`.
async fn keeping() -> Server<Keeping> {
    let config = EndpointConfig::default();
    let server = Server::new(port().await, config, rand::random(), |_| Rc::default());
    let ticks = server.clone();
    spawn_local(async move { ticks.run().await });
    server
}

#[tokio::test]
async fn a_service_may_answer_later_and_in_any_order() {
    let test = async {
        let (server, caller) = (keeping().await, caller().await);
        let calls = ["first", "second", "third"].map(|value| {
            let (caller, to) = (caller.clone(), server.local_addr());
            spawn_local(async move { answered_value(caller.call(to, &put(1, value), options()).await) })
        });
        let mut asked = server.service().take(3).await;
        asked.reverse();
        asked.into_iter().for_each(answer_put);
        let answers = futures::future::join_all(calls).await;
        assert_eq!(answers.into_iter().map(Result::unwrap).collect::<Vec<_>>(), ["first", "second", "third"]);
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test]
async fn a_request_that_the_service_drops_is_handed_to_it_again() {
    let test = async {
        let (server, caller) = (keeping().await, caller().await);
        let to = server.local_addr();
        let call = spawn_local(async move { caller.call(to, &put(1, "again"), options()).await });
        drop(server.service().take(1).await);
        server.service().take(1).await.into_iter().for_each(answer_put);
        assert_eq!(answered_value(call.await.unwrap()), "again");
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test]
async fn a_server_that_stops_answers_the_requests_it_has_and_refuses_others() {
    let test = async {
        let (server, caller) = (keeping().await, caller_without_repetitions().await);
        let to = server.local_addr();
        let ask = |value: Bytes| {
            let caller = caller.clone();
            spawn_local(async move { caller.call(to, &put(1, value), options()).await })
        };
        // One by UDP, and one by TCP that exceeds the socket buffer.
        let begun = [Bytes::from("short"), Bytes::from(vec![b'x'; 8 << 20])];
        let calls = begun.clone().map(ask);
        let asked = server.service().take(2).await;
        let mut finished = pin!(server.finish(Instant::now() + PATIENCE));
        assert!(futures::poll!(&mut finished).is_pending());
        for refused in [Bytes::from("short"), Bytes::from(vec![b'x'; 100_000])] {
            let refused = ask(refused).await.unwrap();
            assert!(matches!(refused, Err(CallError::Overloaded { repeated: false, .. })), "{refused:?}");
        }
        asked.into_iter().for_each(answer_put);
        finished.await;
        server.close();
        for (call, value) in calls.into_iter().zip(begun) {
            assert!(answered_value(call.await.unwrap()) == value, "{} bytes", value.len());
        }
        assert!(server.service().0.borrow().is_empty());
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test]
async fn answers_after_the_port_is_closed_are_dropped() {
    let test = async {
        let (server, caller) = (keeping().await, caller().await);
        let to = server.local_addr();
        for value in [vec![0; 10], vec![0; 100_000]] {
            let caller = caller.clone();
            spawn_local(async move { caller.call(to, &put(1, value), options()).await });
        }
        let asked = server.service().take(2).await;
        server.close();
        asked.into_iter().for_each(answer_put);
        let levels = server.levels();
        for name in ["outbox_bytes", "client_requests"] {
            assert_eq!(levels.iter().find(|level| level.name == name).unwrap().now, 0, "{name}");
        }
    };
    LocalSet::new().run_until(test).await;
}

/// Runs a future on a thread without a runtime.
fn block_on<F: Future>(future: F) -> F::Output {
    struct Parked(Thread);
    impl Wake for Parked {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    assert!(Handle::try_current().is_err());
    let waker = Waker::from(Arc::new(Parked(thread::current())));
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        thread::park();
    }
}

#[test]
fn a_call_works_on_a_thread_without_a_runtime() {
    let runtime = Runtime::new().unwrap();
    let (server, caller) = runtime
        .block_on(async { (server(Counting::new(9), EndpointConfig::default()).await, caller().await) });
    for len in [10, 100_000] {
        let value = Bytes::from(vec![b'x'; len]);
        let answer = block_on(caller.call(server.local_addr(), &put(1, value.clone()), options()));
        assert!(answered_value(answer) == value, "{len} bytes");
    }
    let nobody = runtime.block_on(port()).local_addr();
    let soon = CallOptions::until(Instant::now() + Duration::from_millis(50));
    let answer = block_on(caller.call(nobody, &put(1, "v"), soon));
    assert!(matches!(answer, Err(CallError::Absent(_))), "{answer:?}");
}

#[test]
fn calls_end_with_the_runtime_that_made_their_endpoint() {
    let runtime = Runtime::new().unwrap();
    let service = Counting::new(0);
    let (server, caller) = runtime
        .block_on(async { (server(service.clone(), EndpointConfig::default()).await, caller().await) });
    let to = server.local_addr();
    let calls = [10, 100_000].map(|len| {
        let caller = caller.clone();
        thread::spawn(move || block_on(caller.call(to, &put(1, vec![0; len]), options())))
    });
    runtime.block_on(service.has_started(2));
    drop(runtime);
    let answers = calls.map(|call| call.join().unwrap());
    let after = block_on(caller.call(to, &put(2, "v"), options()));
    for answer in answers.into_iter().chain([after]) {
        assert!(matches!(answer, Err(CallError::Closed)), "{answer:?}");
    }
}

/// Counts the datagrams sent, and refuses the first `refused` of them.
struct Sending {
    port: Port,
    sent: Arc<AtomicUsize>,
    refused: usize,
}

impl Socket for Sending {
    type Stream = <Port as Socket>::Stream;
    fn local_addr(&self) -> SocketAddr {
        self.port.local_addr()
    }
    fn send(&self, to: SocketAddr, bytes: &[u8], segment_len: usize) -> std::io::Result<()> {
        if self.sent.fetch_add(bytes.len().div_ceil(segment_len), Ordering::SeqCst) < self.refused {
            return Err(std::io::ErrorKind::WouldBlock.into());
        }
        self.port.send(to, bytes, segment_len)
    }
    async fn readable(&self) -> std::io::Result<()> {
        self.port.readable().await
    }
    fn try_recv(&self, each: &mut dyn FnMut(SocketAddr, &mut [u8])) -> std::io::Result<()> {
        self.port.try_recv(each)
    }
    async fn connect(&self, to: SocketAddr) -> std::io::Result<Self::Stream> {
        self.port.connect(to).await
    }
    async fn accept(&self) -> std::io::Result<(Self::Stream, SocketAddr)> {
        self.port.accept().await
    }
}

#[tokio::test]
async fn datagrams_that_the_socket_refuses_are_counted_and_repeated_later() {
    let server = server(Counting::new(1), EndpointConfig::default()).await;
    let to = server.local_addr();
    let socket = Sending { port: Port::for_calls(&[to]).unwrap(), sent: Arc::default(), refused: 2 };
    let caller = Endpoint::start(socket, EndpointConfig::default(), 1);
    assert_eq!(answered_value(caller.call(to, &put(1, "v"), options()).await), "v");
    assert_eq!(caller.counters().unsent.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn messages_ready_at_one_moment_share_datagrams() {
    let server = server(Counting::new(1_000), EndpointConfig::default()).await;
    let (sent, to) = (Arc::new(AtomicUsize::new(0)), server.local_addr());
    let socket = Sending { port: Port::for_calls(&[to]).unwrap(), sent: sent.clone(), refused: 0 };
    let caller = Endpoint::start(socket, without_repetitions(), 1);
    caller.call(to, &put(0, "v"), options()).await.unwrap();
    let before = sent.load(Ordering::SeqCst);
    let calls: FuturesUnordered<_> = (1..=100)
        .map(|i| {
            let caller = &caller;
            async move { caller.call(to, &put(i, "v"), options()).await }
        })
        .collect();
    assert!(calls.collect::<Vec<_>>().await.iter().all(Result::is_ok));
    let datagrams = sent.load(Ordering::SeqCst) - before;
    assert!(datagrams <= 20, "100 small requests went in {datagrams} datagrams");
}

/// A socket that always has one more datagram.
struct Flooded(SocketAddr);

impl Socket for Flooded {
    type Stream = tokio::io::DuplexStream;
    fn local_addr(&self) -> SocketAddr {
        self.0
    }
    fn send(&self, _: SocketAddr, _: &[u8], _: usize) -> std::io::Result<()> {
        Ok(())
    }
    async fn readable(&self) -> std::io::Result<()> {
        Ok(())
    }
    fn try_recv(&self, each: &mut dyn FnMut(SocketAddr, &mut [u8])) -> std::io::Result<()> {
        each(self.0, &mut b"junk".to_vec());
        Ok(())
    }
    async fn connect(&self, _: SocketAddr) -> std::io::Result<Self::Stream> {
        std::future::pending().await
    }
    async fn accept(&self) -> std::io::Result<(Self::Stream, SocketAddr)> {
        std::future::pending().await
    }
}

#[tokio::test(start_paused = true)]
async fn a_tick_ends_though_time_stands_still() {
    let caller = Endpoint::start(Flooded(([127, 0, 0, 1], 1).into()), EndpointConfig::default(), 1);
    let received = || caller.counters().received.load(Ordering::Relaxed);
    while received() == 0 {
        tokio::task::yield_now().await;
    }
    // Tokio may run a few dozen ticks in a row.
    assert!(received() < 50_000, "{} datagrams before any other task ran", received());
}

/// A busy server must still notice that others do not answer it.
#[tokio::test]
async fn a_call_times_out_though_datagrams_never_stop_coming() {
    let to = "127.0.0.1:1".parse().unwrap();
    let caller = Endpoint::start(Flooded(to), EndpointConfig::default(), 1);
    let soon = CallOptions::until(Instant::now() + Duration::from_millis(50));
    let answer = timeout(PATIENCE, caller.call(to, &put(1, "v"), soon)).await.unwrap();
    assert!(matches!(answer, Err(CallError::Absent(_))), "{answer:?}");
}

#[tokio::test]
async fn a_long_request_is_not_sent_to_a_server_that_is_gone() {
    let server = server(Counting::new(100), EndpointConfig::default()).await;
    let to = server.local_addr();
    let long = vec![0; 100_000];
    let [used, fresh] = [caller().await, caller().await];
    used.call(to, &put(1, long.clone()), options()).await.unwrap();
    server.endpoint.abort();
    for caller in [used, fresh] {
        let options = CallOptions { silence: Some(Duration::from_millis(100)), ..options() };
        let error = caller.call(to, &put(2, long.clone()), options).await.unwrap_err();
        assert!(matches!(error, CallError::Absent(_)) && error.nothing_was_done(), "{error}");
    }
}

/// A call with failover to a server that answers one datagram with this notice, and then freezes. Its kernel accepts
/// connections. With `has_connection`, it freezes after the handshake on one.
async fn frozen_after(
    notice: Kind,
    has_connection: bool,
    request: &Request,
    deadline: Duration,
) -> CallError {
    let (mut udp, listener) = loop {
        let udp = Faked::start(1).await;
        if let Ok(listener) = TcpListener::bind(udp.address()).await {
            break (udp, listener);
        }
    };
    let options =
        CallOptions { silence: Some(FAILOVER_SILENCE), ..CallOptions::until(Instant::now() + deadline) };
    let call = caller().await;
    let call = call.ask(udp.address(), request, options).with_failover(true);
    let server = async {
        let (message, from) = udp.hears().await;
        udp.says(from, notice, message.id, &[]).await;
        let _stream = if has_connection { Some(accepted(&listener).await) } else { None };
        std::future::pending().await
    };
    tokio::select! {
        answered = call => answered.unwrap_err(),
        never = server => never,
    }
}

/// Longer than any pause of a busy machine.
const FAILOVER_SILENCE: Duration = Duration::from_secs(2);

#[tokio::test]
#[ignore = "second tier"]
async fn a_call_with_failover_leaves_a_frozen_server_unless_it_may_begin_a_put() {
    let (read, short, long) = (scan(1), put(1, "v"), put(1, vec![0; 2_000]));
    let errors = tokio::join!(
        frozen_after(Kind::Working, false, &read, PATIENCE),
        frozen_after(Kind::UseStream, true, &read, PATIENCE),
        frozen_after(Kind::UseStream, false, &long, PATIENCE),
        frozen_after(Kind::UseStream, true, &long, 3 * FAILOVER_SILENCE),
        frozen_after(Kind::Working, false, &short, 3 * FAILOVER_SILENCE),
    );
    use CallError::{Absent, Silent, TimedOut};
    assert!(matches!(errors, (Silent(_), Silent(_), Absent(_), TimedOut, TimedOut)), "{errors:?}");
}

#[tokio::test]
#[ignore = "second tier"]
async fn a_call_with_failover_waits_for_a_slow_server_on_a_stream() {
    let service = Counting::new(0);
    let server = server(service.clone(), EndpointConfig::default()).await;
    let (caller, options) = (caller().await, CallOptions { silence: Some(FAILOVER_SILENCE), ..options() });
    let mut call = caller.ask(server.local_addr(), &long_fetch(), options).with_failover(true);
    assert!(timeout(2 * FAILOVER_SILENCE, &mut call).await.is_err(), "it has given up");
    service.permits.add_permits(1);
    call.await.unwrap();
    assert_eq!(service.started.load(Ordering::SeqCst), 1, "a probe is no request");
}

#[tokio::test]
async fn a_call_that_waits_for_progress_gets_time_though_a_pause_has_used_up_its_deadline() {
    let server = server(Counting::new(1), EndpointConfig::default()).await;
    let step = Duration::from_secs(60);
    let now = Instant::now();
    let options = CallOptions::until(now - Duration::from_secs(1));
    let extension = dkvs_net::Extension { step, limit: now + step };
    // Without a retransmission, only the first lease can let the put begin.
    let caller = caller_without_repetitions().await;
    let answered =
        caller.ask(server.local_addr(), &put(1, "v"), options).with_extension(Some(extension)).await;
    assert_eq!(answered_value(answered.map(|answered| answered.answer)), "v");
}

/// A firewall lets only UDP pass.
#[tokio::test]
async fn a_server_that_answers_by_datagram_only_is_named_with_its_port() {
    let (listener, to) = listener().await;
    drop(listener);
    let error = caller().await.call(to, &put(1, vec![0; 100_000]), options()).await.unwrap_err();
    assert!(error.nothing_was_done() && !error.may_begin_later());
    let expected = format!("answers by UDP but not by TCP port {}: is a firewall in between?", to.port());
    assert_eq!(error.to_string(), expected);
}

/// A server closes each connection once the request has arrived. Then it keeps listening, or stops.
#[tokio::test]
async fn a_request_sent_on_a_connection_that_broke_may_have_been_executed() {
    let long = vec![0; 100_000];
    for has_ended in [false, true] {
        let (listener, to) = listener().await;
        let closing = tokio::spawn(async move {
            loop {
                let mut stream = accepted(&listener).await;
                // All of the request, so that the caller cannot know.
                stream.read_exact(&mut vec![0; 100_000]).await.unwrap();
                if has_ended {
                    return;
                }
            }
        });
        let error = caller_without_links().call(to, &put(3, long.clone()), options()).await.unwrap_err();
        closing.abort();
        assert!(!error.nothing_was_done(), "{error}");
        assert!(error.to_string().starts_with("closed the connection"), "{error}");
        assert_eq!(error.may_begin_later(), !has_ended, "{error}");
    }
}

#[tokio::test]
async fn a_caller_tells_that_a_server_is_busy_and_repeats_its_requests_later() {
    let mut server = Faked::start(1).await;
    let (caller, to, request) = (caller().await, server.address(), put(1, "v"));
    let call = tokio::spawn(caller.ask(to, &request, options()));
    let (first, from) = server.hears().await;
    let ((kind, body), start) = (put_done("v").encode(), Instant::now());
    server.says(from, Kind::Busy, first.id, &[]).await;
    server.says(from, kind, first.id, &body).await;
    assert!(call.await.unwrap().unwrap().is_busy);

    tokio::spawn(caller.ask(to, &request, options()));
    for _ in 0..2 {
        while server.hears().await.0.id == first.id {}
    }
    assert!(start.elapsed() > EndpointConfig::default().retransmit_max / 2);
}

#[tokio::test]
async fn requests_too_long_for_a_link_share_a_few_connections_and_those_of_servers_do_not_wait_for_them() {
    let service = Counting::new(0);
    let server = server(service.clone(), EndpointConfig::default()).await;
    let (caller, to) = (caller().await, server.local_addr());
    let value = Bytes::from(vec![b'v'; LINK_BODY_LEN_MAX]);
    let long_put = |number| put(number, value.clone());
    let ask = |request| tokio::spawn(caller.ask(to, &request, options()));
    let mut calls: Vec<_> = (0..100).map(long_put).map(ask).collect();
    service.has_started(8).await;
    calls.push(ask(long_fetch()));
    timeout(PATIENCE, service.has_started(9)).await.unwrap();

    let soon = CallOptions::until(Instant::now() + Duration::from_secs(1));
    assert!(caller.call(to, &long_put(100), soon).await.is_err());
    service.permits.add_permits(100);
    let answers = futures::future::try_join_all(calls).await.unwrap();
    let busy = answers.into_iter().filter(|answer| answer.as_ref().unwrap().is_busy);
    assert_ne!(busy.count(), 0);
    assert_eq!((service.executed().len(), server.level("streams").await.peak <= 9 + 1), (100, true));
}

#[tokio::test]
async fn a_put_whose_long_answer_finds_no_capacity_is_not_said_to_have_no_effect() {
    let service = Counting::new(0);
    let config = EndpointConfig { datagram_len_max: 600, stream_bytes_max: 8, ..Default::default() };
    let (server, caller) = (server(service.clone(), config).await, caller_without_repetitions().await);
    let ask = |request| tokio::spawn(caller.ask(server.local_addr(), &request, options()));
    let short = ask(put(1, vec![b'v'; 900]));
    service.has_started(1).await;
    server.with(|_| async {}).await;
    // The permit goes to the short put, and then stays here. So the long put holds the whole byte budget.
    let mut next = pin!(service.permits.acquire());
    assert!(futures::poll!(&mut next).is_pending());
    let _long = ask(put(2, vec![b'v'; 5_000]));
    service.has_started(2).await;
    service.permits.add_permits(1);
    let error = short.await.unwrap().unwrap_err();
    assert_eq!(service.executed(), [1]);
    assert!(!error.nothing_was_done(), "{error:?}");
}
