//! The accept loop, with the connection limit and timeouts.
//!
//! Hyper's timeout covers only the head of a request. This module also closes a connection whose client stalls in the
//! middle of a body or does not read the response. It does so sooner while [memory](crate::memory) is scarce.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use dkvs_driver::absence::Absences;
use dkvs_metrics::{Budget, Permit};
use dkvs_net::threads::Threads;
use dkvs_tls::{Stream, Tls};
use futures::future::OptionFuture;
use futures::{FutureExt, TryFutureExt};
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::caller::Caller;
use crate::detached;
use crate::exchange::{Exchanges, LentStream};
use crate::linger::{self, Refusal};
use crate::memory::ValueMemory;
use crate::presence::Presence;
use crate::progress::ConnectionActivity;
use crate::stop::{GRACE, STOPPING, close_port, notice_ends};

/// The default limit on concurrent connections. Seven eighths of them may wait for a key.
pub const CONNECTIONS_MAX: usize = 4_096;

/// The most connections above the limit that are being refused at a time. Further ones wait in the kernel's backlog.
const REFUSALS_MAX: usize = 32;

/// The time limits of a refused connection: for its TLS handshake, and then for its request.
const REFUSAL_HANDSHAKE_MAX: Duration = Duration::from_secs(2);
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(5);

const NO_CAPACITY: Refusal = Refusal {
    status: StatusCode::SERVICE_UNAVAILABLE,
    kind: "refused",
    reason: "overloaded: this server has too many connections; try again later, or ask another one",
};

const NOT_ENCRYPTED: Refusal = Refusal {
    status: StatusCode::BAD_REQUEST,
    kind: "usage",
    reason: "this port needs TLS: use https:// in place of http://",
};

/// Deadline for the head of a request. It is also the keep-alive timeout.
const HEAD_TIME_MAX: Duration = Duration::from_secs(30);

/// Limit on the head of a request. The longest key takes 98,304 bytes when fully escaped.
const HEAD_LEN_MAX: usize = 256 << 10;

/// The time allowed for sending the last bytes of a connection.
const CLOSE_TIME_MAX: Duration = Duration::from_millis(500);

/// Backoff after `accept` fails, usually for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Detects dead peers.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(15)).with_interval(Duration::from_secs(5));

/// What all connections share.
pub(crate) struct Limits {
    pub(crate) connections: Budget,
    pub(crate) memory: ValueMemory,
    /// Cancelled when the grace period of a shutdown ends.
    pub(crate) cutoff: CancellationToken,
    pub(crate) absences: Arc<Absences>,
}

/// A connection's permit to use a file descriptor, either to be served or to be refused.
struct Admission {
    is_refused: bool,
    _permit: Permit,
}

/// What remains to be done with a connection after its last request.
enum Rest {
    /// Nothing, because the connection has failed or stalled.
    Nothing,
    /// An [orderly close](linger), perhaps after a last response.
    Close(Option<Refusal>),
    /// Sending the body of the last response, which is an endless stream of events.
    Endless(Body),
}

/// Serves connections until `stop` is cancelled, and then [shuts down gracefully](crate::stop).
pub(crate) async fn serve(
    listener: TcpListener,
    tls: Option<Tls>,
    routers: Threads<Router>,
    Limits { connections, memory, cutoff, absences }: Limits,
    stop: CancellationToken,
) {
    let tasks = TaskTracker::new();
    let refusals = Budget::new(REFUSALS_MAX);
    // `closing` is cancelled only after the port is closed, or clients would reconnect just as it closes.
    let closing = CancellationToken::new();
    let start = |(stream, from): (TcpStream, SocketAddr), admission: Admission| {
        // This fails only if the connection has ended, which its first read shows.
        let _ = SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE);
        let caller =
            Caller { address: from.ip(), called_port: stream.local_addr().ok().map(|own| own.port()) };
        let thread = routers.pick();
        let Ok(stream) = thread.adopt(stream) else { return };
        let stream = Watched { stream, progress: ConnectionActivity::new(memory.clone()) };
        let presence = Presence::new(absences.clone());
        let router = thread.state.clone();
        let serving = connection(stream, caller, presence, tls.clone(), router, admission, closing.clone());
        let runtime = thread.runtime.clone();
        drop(tasks.spawn_on(serving.map(|()| drop(thread)), &runtime));
    };
    while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
        match accepted {
            Ok(accepted) => start(accepted, admit(&connections, &refusals).await),
            // Load balancers reset their health-check connections. That needs no backoff.
            Err(error)
                if matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection; trying again");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    let backlog = close_port(listener);
    closing.cancel();
    tasks.close();
    let finish = async {
        for accepted in backlog {
            start(accepted, admit(&connections, &refusals).await);
        }
        tasks.wait().await;
    };
    if timeout(GRACE, finish).await.is_err() {
        cutoff.cancel();
        let _ = timeout(CLOSE_TIME_MAX, tasks.wait()).await;
    }
}

/// Waits until a connection can be served or refused.
async fn admit(connections: &Budget, refusals: &Budget) -> Admission {
    tokio::select! {
        biased;
        permit = connections.take(1) => Admission { is_refused: false, _permit: permit },
        permit = refusals.take(1) => Admission { is_refused: true, _permit: permit },
    }
}

async fn connection(
    stream: Watched,
    caller: Caller,
    presence: Presence,
    tls: Option<Tls>,
    router: Router,
    admission: Admission,
    closing: CancellationToken,
) {
    let tls = tls.as_ref();
    // The refusal is boxed, so that this rare path does not enlarge every connection's future.
    let ended = if admission.is_refused {
        Box::pin(refuse(stream, tls)).await
    } else {
        converse(stream, caller, presence, tls, router, &closing).await
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "an HTTP connection failed");
    }
}

async fn refuse(stream: Watched, tls: Option<&Tls>) -> io::Result<()> {
    let mut stream = timeout(REFUSAL_HANDSHAKE_MAX, open(stream, tls)).await??;
    // A client that has made a handshake is about to send a request.
    let pause_max = if tls.is_some() { REFUSAL_HANDSHAKE_MAX } else { linger::BRIEF };
    timeout(REFUSAL_TIME_MAX, linger::close(&mut stream, Some(NO_CAPACITY), pause_max)).await?
}

/// Runs the handshake, if the port has TLS. A client that sends plain HTTP there is refused in plain HTTP.
async fn open(mut stream: Watched, tls: Option<&Tls>) -> io::Result<Stream<Watched>> {
    if tls.is_some() {
        let mut first = [0];
        stream.stream.peek(&mut first).await?;
        // A method begins with a letter, and a TLS record does not.
        if first[0].is_ascii_alphabetic() {
            Box::pin(linger::close(&mut stream, Some(NOT_ENCRYPTED), linger::PATIENT)).await?;
            return Err(io::Error::other(NOT_ENCRYPTED.reason));
        }
    }
    dkvs_tls::open(stream, tls).await
}

/// Serves a connection from its handshake to its close.
async fn converse(
    stream: Watched,
    caller: Caller,
    presence: Presence,
    tls: Option<&Tls>,
    router: Router,
    closing: &CancellationToken,
) -> io::Result<()> {
    let progress = stream.progress.clone();
    let mut stream = tokio::select! {
        biased;
        opened = timeout(HEAD_TIME_MAX, open(stream, tls)) => opened??,
        () = notice_ends(closing) => return Ok(()),
    };
    // The future is boxed, so that its memory is freed while an endless body is sent.
    let rest = Box::pin(requests(&mut stream, caller, presence, router, &progress, closing)).await;
    match rest {
        Rest::Nothing => {}
        Rest::Endless(body) => detached::send(&mut stream, body, || progress.stalled()).await?,
        Rest::Close(refusal) => {
            let pause_max = if closing.is_cancelled() { linger::BRIEF } else { linger::PATIENT };
            return linger::close(&mut stream, refusal, pause_max).await;
        }
    }
    timeout(CLOSE_TIME_MAX, stream.shutdown()).await?
}

/// Answers a connection's requests.
async fn requests(
    stream: &mut Stream<Watched>,
    caller: Caller,
    presence: Presence,
    router: Router,
    progress: &ConnectionActivity,
    closing: &CancellationToken,
) -> Rest {
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIME_MAX).max_buf_size(HEAD_LEN_MAX);
    let router = TowerToHyperService::new(router);
    // `rest` is set by a response that is the last of its connection.
    let rest = Mutex::new(None);
    let exchanges = Arc::new(Exchanges::new(presence));
    let service = service_fn(|mut request: hyper::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(caller);
        request.extensions_mut().insert(progress.clone());
        let request = request.map(|body| exchanges.request(body));
        let confirming = if request.method().is_safe() { None } else { exchanges.confirm_client() };
        // The router does nothing until its future is polled.
        let answering = router.call(request);
        OptionFuture::from(confirming).then(|_| answering).map_ok(|mut response| {
            let mut rest = rest.lock();
            if let Some(body) = detached::detach(&mut response) {
                *rest = Some(Rest::Endless(body));
            } else if closing.is_cancelled() || exchanges.has_unread_body() {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
                *rest = Some(Rest::Close(None));
            }
            response.map(|body| exchanges.response(body))
        })
    });
    let mut serving =
        pin!(builder.serve_connection(TokioIo::new(LentStream { stream, exchanges: &exchanges }), service));
    let ended = tokio::select! {
        ended = serving.as_mut() => ended.map(|()| Rest::Close(None)),
        () = progress.stalled() => {
            tracing::debug!("closing an HTTP connection without progress");
            return Rest::Nothing;
        }
        () = notice_ends(closing) => {
            serving.as_mut().graceful_shutdown();
            serving.as_mut().await.map(|()| Rest::Close(Some(STOPPING)))
        }
    };
    match ended {
        Ok(otherwise) => rest.lock().take().unwrap_or(otherwise),
        Err(error) if error.is_parse() => Rest::Close(exchanges.replacement()),
        Err(error) => {
            tracing::debug!(%error, "an HTTP connection failed");
            Rest::Nothing
        }
    }
}

/// A TCP connection that counts the bytes read and written.
struct Watched {
    stream: TcpStream,
    progress: ConnectionActivity,
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, into);
        self.progress.count(into.filled().len() - before);
        read
    }
}

impl AsyncWrite for Watched {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.progress.note_write(&written);
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.progress.note_write(&written);
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::AsyncReadExt;

    use super::*;

    fn limits(connections: Budget) -> Limits {
        Limits {
            connections,
            memory: ValueMemory::new(0),
            cutoff: CancellationToken::new(),
            absences: Arc::default(),
        }
    }

    /// Sends a request, and returns the status line and the open connection.
    async fn ask(to: std::net::SocketAddr) -> (String, TcpStream) {
        let mut stream = TcpStream::connect(to).await.unwrap();
        // A connection over the limit may be closed before this arrives.
        let _ = stream.write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").await;
        let mut answer = [0; 12];
        stream.read_exact(&mut answer).await.unwrap();
        (String::from_utf8_lossy(&answer).into_owned(), stream)
    }

    #[tokio::test]
    async fn a_response_that_fills_the_socket_arrives_whole_before_the_connection_closes() {
        const LEN: usize = 32 << 20;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let router = Router::new().route("/", get(|| async { "x".repeat(LEN) }));
        tokio::spawn(serve(
            listener,
            None,
            Threads::new(router, []),
            limits(Budget::new(1)),
            CancellationToken::new(),
        ));

        client.write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").await.unwrap();
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        assert_eq!(response.split_once("\r\n\r\n").unwrap().1.len(), LEN);
    }

    #[tokio::test]
    async fn a_connection_beyond_the_limit_is_told_so_and_takes_no_place() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, stop) = (listener.local_addr().unwrap(), CancellationToken::new());
        let permits = Budget::new(1);
        let router = Router::new().route("/", get(|| async { "here" }));
        let serving = tokio::spawn(serve(
            listener,
            None,
            Threads::new(router, []),
            limits(permits.clone()),
            stop.clone(),
        ));

        let (answer, first) = ask(address).await;
        assert_eq!(answer, "HTTP/1.1 200");
        let (answer, mut refused) = ask(address).await;
        let mut rest = String::new();
        refused.read_to_string(&mut rest).await.unwrap();
        assert!(answer == "HTTP/1.1 503" && rest.contains(r#""kind":"refused""#), "{answer}{rest}");
        drop(first);
        while permits.level("").now > 0 {
            tokio::task::yield_now().await;
        }
        let (answer, _open) = ask(address).await;
        assert_eq!(answer, "HTTP/1.1 200");

        stop.cancel();
        timeout(Duration::from_secs(30), serving).await.expect("an idle connection delays no stop").unwrap();
    }
}
