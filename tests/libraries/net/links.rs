//! Links: many calls on one TCP connection, and calls to a server of the same process.

use std::io;
use std::pin::Pin;

use dkvs_net::KeyLimits;
use dkvs_proto::message::client::Get;
use tokio::io::ReadBuf;

use super::*;

/// What happens to a caller's packets.
#[derive(Default)]
struct Path {
    /// Connections opened so far.
    connections: AtomicUsize,
    /// Connections with a lower number get no bytes through, until the number falls again.
    stuck_below: AtomicUsize,
    /// Connections with a lower number fail.
    broken_below: AtomicUsize,
    drops_datagrams: std::sync::atomic::AtomicBool,
    waiting: Mutex<Vec<Waker>>,
}

struct OnPath<T>(T, Arc<Path>, usize);

impl Path {
    /// Applies a fault to all connections that are open now.
    fn hit(&self, fault: &AtomicUsize) {
        self.set(fault, self.connections.load(Ordering::SeqCst));
    }

    fn set(&self, fault: &AtomicUsize, below: usize) {
        fault.store(below, Ordering::SeqCst);
        self.waiting.lock().unwrap().drain(..).for_each(Waker::wake);
    }
}

impl Socket for OnPath<Port> {
    type Stream = OnPath<TcpStream>;

    fn local_addr(&self) -> SocketAddr {
        self.0.local_addr()
    }

    fn send(&self, to: SocketAddr, bytes: &[u8], segment_len: usize) -> io::Result<()> {
        if self.1.drops_datagrams.load(Ordering::SeqCst) {
            Ok(())
        } else {
            self.0.send(to, bytes, segment_len)
        }
    }

    async fn readable(&self) -> io::Result<()> {
        self.0.readable().await
    }

    fn try_recv(&self, each: &mut dyn FnMut(SocketAddr, &mut [u8])) -> io::Result<()> {
        self.0.try_recv(each)
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<Self::Stream> {
        Ok(OnPath(
            self.0.connect(to).await?,
            self.1.clone(),
            self.1.connections.fetch_add(1, Ordering::SeqCst),
        ))
    }

    async fn accept(&self) -> io::Result<(Self::Stream, SocketAddr)> {
        std::future::pending().await
    }
}

impl OnPath<TcpStream> {
    fn passing(&mut self, cx: &Context<'_>) -> Poll<io::Result<Pin<&mut TcpStream>>> {
        let Self(stream, path, number) = self;
        path.waiting.lock().unwrap().push(cx.waker().clone());
        match [&path.broken_below, &path.stuck_below].map(|below| *number < below.load(Ordering::SeqCst)) {
            [true, _] => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
            [false, true] => Poll::Pending,
            [false, false] => Poll::Ready(Ok(Pin::new(stream))),
        }
    }
}

impl AsyncRead for OnPath<TcpStream> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        std::task::ready!(self.passing(cx))?.poll_read(cx, into)
    }
}

impl AsyncWrite for OnPath<TcpStream> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        std::task::ready!(self.passing(cx))?.poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// A get whose answer has so many bytes.
fn get(len: u32) -> Request {
    let (ring, key) = (RingId::from_bits(1), "k".into());
    Request::Client(ClientRequest::Get(
        Get { ring, key, n: 1, r: 1, timeout_ms: len, sloppy: false },
        Default::default(),
    ))
}

/// A caller with an open link to a server, whose service now has no permits and has started nothing.
struct Linked {
    service: Arc<Counting>,
    server: Hosted,
    caller: Endpoint,
    path: Arc<Path>,
}

/// Closes no link, however long a busy machine pauses.
fn patient() -> EndpointConfig {
    EndpointConfig { retransmit_max: PATIENCE, ..EndpointConfig::default() }
}

impl Linked {
    async fn start(of_server: EndpointConfig, of_caller: EndpointConfig) -> Self {
        let (service, path) = (Counting::new(1), Arc::<Path>::default());
        let server = server(service.clone(), of_server).await;
        let port = OnPath(Port::for_calls(&[server.local_addr()]).unwrap(), path.clone(), 0);
        let caller = Endpoint::start(port, of_caller, rand::random());
        // Without a link, the first execution finds that the answer is long, and the second one sends it.
        let opening = async {
            while service.started.swap(0, Ordering::SeqCst) != 1 {
                caller.call(server.local_addr(), &get(2_000), options()).await.unwrap();
            }
        };
        timeout(PATIENCE, opening).await.expect("a long answer in one round trip");
        service.permits.acquire().await.unwrap().forget();
        Self { service, server, caller, path }
    }

    fn ask(&self, request: &Request) -> tokio::task::JoinHandle<Result<Answered, CallError>> {
        tokio::spawn(self.caller.ask(self.server.local_addr(), request, options()))
    }

    async fn has_started(&self, requests: usize) {
        timeout(PATIENCE, self.service.has_started(requests)).await.expect("the requests arrive");
    }
}

fn value_of(number: u64, len: usize) -> Bytes {
    number.to_be_bytes().into_iter().cycle().take(len).collect()
}

#[tokio::test]
#[ignore = "second tier"]
async fn hundreds_of_long_calls_are_under_way_on_one_connection_and_each_gets_its_answer() {
    let linked = Linked::start(EndpointConfig::default(), patient()).await;
    let connections = linked.path.connections.load(Ordering::SeqCst);
    let value =
        |number: u64| value_of(number, [1_300, 20_000, 256 << 10][usize::try_from(number).unwrap() % 3]);
    let calls: Vec<_> = (0..300).map(|number| linked.ask(&put(number, value(number)))).collect();
    linked.has_started(300).await;
    linked.service.permits.add_permits(1);
    for (number, call) in (0..).zip(calls) {
        assert!(
            answered_value(call.await.unwrap().map(|answered| answered.answer)) == value(number),
            "{number}"
        );
    }
    assert_eq!(linked.service.executed(), Vec::from_iter(0..300));
    assert_eq!(linked.path.connections.load(Ordering::SeqCst), connections);
}

#[tokio::test]
#[ignore = "second tier"]
async fn connections_with_worn_keys_are_replaced_and_no_call_notices() {
    let usual = EndpointConfig::default().stream_key_limits;
    let by_age = KeyLimits { age_max: Duration::from_millis(300), ..usual };
    let by_bytes = KeyLimits { bytes_max: 1 << 20, ..usual };
    // The longer values do not fit a link.
    for (stream_key_limits, len) in
        [(by_age, 20_000), (by_bytes, 20_000), (by_age, 400_000), (by_bytes, 400_000)]
    {
        let service = Counting::new(1);
        let server = server(service.clone(), EndpointConfig::default()).await;
        let path = Arc::<Path>::default();
        let port = OnPath(Port::for_calls(&[server.local_addr()]).unwrap(), path.clone(), 0);
        let caller = Endpoint::start(port, EndpointConfig { stream_key_limits, ..patient() }, rand::random());
        let mut calls = 0;
        // Without renewal there would be a link, and one connection for single calls.
        let renewing = async {
            while path.connections.load(Ordering::SeqCst) < 5 {
                let answer =
                    caller.call(server.local_addr(), &put(calls, value_of(calls, len)), options()).await;
                assert!(answered_value(answer) == value_of(calls, len), "{calls}");
                calls += 1;
            }
        };
        timeout(PATIENCE, renewing).await.expect("new connections");
        assert_eq!(service.executed(), Vec::from_iter(0..calls));
    }
}

#[tokio::test]
async fn a_stuck_link_holds_up_no_short_call_and_its_answers_are_made_once() {
    let linked = Linked::start(EndpointConfig::default(), patient()).await;
    linked.service.permits.add_permits(1);
    linked.path.hit(&linked.path.stuck_below);
    let long = [linked.ask(&get(100_000)), linked.ask(&put(1, value_of(1, 100_000)))];
    linked.has_started(1).await;
    linked.ask(&put(2, "short")).await.unwrap().unwrap();
    let retransmitted = || linked.caller.counters().retransmitted.load(Ordering::Relaxed);
    let before = retransmitted();
    while retransmitted() < before + 2 {
        tokio::task::yield_now().await;
    }
    linked.path.set(&linked.path.stuck_below, 0);
    for call in long {
        assert_eq!(answered_value(call.await.unwrap().map(|answered| answered.answer)).len(), 100_000);
    }
    assert_eq!(linked.service.started.load(Ordering::SeqCst), 3);
}

#[tokio::test]
async fn calls_go_on_without_a_link_that_breaks_or_stays_stuck_and_a_put_is_executed_once() {
    for is_broken in [true, false] {
        let linked = Linked::start(EndpointConfig::default(), EndpointConfig::default()).await;
        let calls = [linked.ask(&put(1, value_of(1, 5_000))), linked.ask(&get(5_000))];
        linked.has_started(2).await;
        linked.path.hit(if is_broken { &linked.path.broken_below } else { &linked.path.stuck_below });
        linked.service.permits.add_permits(1);
        for call in calls {
            assert_eq!(answered_value(call.await.unwrap().map(|answered| answered.answer)).len(), 5_000);
        }
        assert_eq!(linked.service.executed(), [1]);
    }
}

#[tokio::test]
async fn a_put_that_a_link_delivers_after_its_caller_gave_up_is_not_begun() {
    let linked = Linked::start(EndpointConfig::default(), patient()).await;
    linked.service.permits.add_permits(1);
    linked.path.hit(&linked.path.stuck_below);
    linked.path.drops_datagrams.store(true, Ordering::SeqCst);
    let impatient = CallOptions { silence: Some(Duration::from_millis(100)), ..options() };
    let error = linked.caller.call(linked.server.local_addr(), &put(1, value_of(1, 5_000)), impatient).await;
    assert!(matches!(error, Err(CallError::Silent(_) | CallError::Absent(_))), "{error:?}");
    linked.path.set(&linked.path.stuck_below, 0);
    linked.ask(&put(2, value_of(2, 5_000))).await.unwrap().unwrap();
    assert_eq!(linked.service.executed(), [2]);
}

#[tokio::test]
async fn a_put_to_a_silent_server_may_fail_over_though_its_link_breaks() {
    let linked = Linked::start(EndpointConfig::default(), patient()).await;
    linked.path.drops_datagrams.store(true, Ordering::SeqCst);
    let options = CallOptions { silence: Some(FAILOVER_SILENCE), ..options() };
    let call =
        tokio::spawn(linked.caller.ask(linked.server.local_addr(), &put(1, value_of(1, 5_000)), options));
    linked.has_started(1).await;
    linked.path.set(&linked.path.broken_below, usize::MAX);
    let error = call.await.unwrap().unwrap_err();
    assert!(matches!(error, CallError::Silent(_)), "{error:?}");
}

#[tokio::test]
#[ignore = "second tier"]
async fn a_put_whose_lease_ends_on_a_slow_link_is_sent_again_while_the_server_shows_signs_of_life() {
    let linked = Linked::start(EndpointConfig::default(), patient()).await;
    linked.service.permits.add_permits(1);
    linked.path.hit(&linked.path.stuck_below);
    let options = CallOptions { silence: Some(FAILOVER_SILENCE), ..options() };
    let mut call = linked.caller.ask(linked.server.local_addr(), &put(1, value_of(1, 5_000)), options);
    assert!(timeout(FAILOVER_SILENCE * 5 / 4, &mut call).await.is_err(), "it has given up");
    linked.path.set(&linked.path.stuck_below, 0);
    assert!(!call.await.unwrap().maybe_done_before);
    assert_eq!(linked.service.executed(), [1]);
    assert_eq!(linked.server.endpoint.counters().expired.load(Ordering::Relaxed), 1);
}

#[tokio::test]
#[ignore = "second tier"]
async fn a_server_that_falls_behind_stops_reading_a_link_and_refuses_nothing() {
    let small = EndpointConfig { stream_bytes_max: 2 << 20, ..EndpointConfig::default() };
    let closes_links = EndpointConfig { retransmit_max: FAILOVER_SILENCE / 2, ..EndpointConfig::default() };
    let linked = Linked::start(small, closes_links).await;
    let connections = linked.path.connections.load(Ordering::SeqCst);
    let mut calls: Vec<_> =
        (0..100).map(|number| linked.ask(&put(number, value_of(number, 100_000)))).collect();
    linked.has_started(10).await;
    assert!(timeout(3 * FAILOVER_SILENCE, &mut calls[0]).await.is_err(), "it has given up");
    assert_eq!(linked.path.connections.load(Ordering::SeqCst), connections, "the link counts as lost");
    linked.service.permits.add_permits(1);
    for call in calls {
        call.await.unwrap().unwrap();
    }
    let Level { peak, limit, .. } = linked.server.level("client_bytes").await;
    assert!(peak < limit * 3 / 4, "{peak} of {limit} bytes");
}

#[tokio::test]
async fn an_answer_that_exceeds_the_whole_budget_goes_on_a_link_alone() {
    let linked = Linked::start(EndpointConfig { stream_bytes_max: 8, ..Default::default() }, patient()).await;
    linked.service.permits.add_permits(1);
    linked.ask(&get(100_000)).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_call_for_short_answers_only_gets_no_long_one_on_a_link() {
    let linked = Linked::start(EndpointConfig::default(), patient()).await;
    linked.service.permits.add_permits(1);
    let (local, to) = (local_caller(&linked.server).await, linked.server.local_addr());
    let short_only = CallOptions { is_short_only: true, ..options() };
    for len in [900, 5_000] {
        let answers = [
            linked.caller.call(to, &get(len), short_only.clone()).await,
            local.call(to, &get(len), short_only.clone()).await,
        ];
        assert_eq!(answers.map(|answer| matches!(answer, Err(CallError::LongAnswer))), [len > 900; 2]);
    }
}

async fn local_caller(server: &Hosted) -> Endpoint {
    let caller = caller_without_repetitions().await;
    caller
        .link_locally(vec![(server.local_addr(), server.with(|server| async move { server.local() }).await)]);
    caller
}

#[tokio::test]
async fn a_local_call_sends_no_packet_and_copies_no_value() {
    let server = server(Counting::new(1), EndpointConfig::default()).await;
    let caller = local_caller(&server).await;
    for (number, len) in [(0, 10), (1, 5_000), (2, 5 << 20)] {
        let value = value_of(number, len);
        let answer =
            answered_value(caller.call(server.local_addr(), &put(number, value.clone()), options()).await);
        assert_eq!((answer.as_ptr(), answer.len()), (value.as_ptr(), len));
    }
    assert_eq!((caller.counters().sent.load(Ordering::Relaxed), server.level("streams").await.peak), (0, 0));
}

#[tokio::test]
async fn local_calls_are_not_refused_for_memory_that_their_front_end_has_counted() {
    let service = Counting::new(0);
    let server = server(service.clone(), EndpointConfig { stream_bytes_max: 8, ..Default::default() }).await;
    let caller = local_caller(&server).await;
    let requests = [put(1, value_of(1, 5_000)), put(2, value_of(2, 5_000)), get(10)];
    let calls = requests.map(|request| tokio::spawn(caller.ask(server.local_addr(), &request, options())));
    timeout(PATIENCE, service.has_started(3)).await.expect("none is refused");
    service.permits.add_permits(1);
    for call in calls {
        call.await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn a_local_put_that_a_frozen_server_finds_after_its_caller_gave_up_is_not_begun() {
    let service = Counting::new(1);
    let server = server(service.clone(), EndpointConfig::default()).await;
    let (caller, to) = (local_caller(&server).await, server.local_addr());
    let ((thaw, thawed), (freeze, frozen)) = (std::sync::mpsc::channel::<()>(), oneshot::channel());
    let freezing = server.with(move |_| async move { (freeze.send(()), thawed.recv()) });
    let calling = async {
        frozen.await.unwrap();
        let impatient = CallOptions { silence: Some(Duration::from_millis(100)), ..options() };
        let error = caller.call(to, &put(1, "late"), impatient).await.unwrap_err();
        drop(thaw);
        error
    };
    let (_, error) = tokio::join!(freezing, calling);
    assert!(!error.may_begin_later(), "{error:?}");
    caller.call(to, &put(2, "next"), options()).await.unwrap();
    assert_eq!(service.executed(), [2]);
}
