//! The accept loop, with the connection limit and timeouts.
//!
//! Hyper's timeout covers only the head of a request. This module also closes a connection whose client stalls in the
//! middle of a body or does not read the response. It does so sooner while [memory](crate::memory) is scarce.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderValue, header};
use dkvs_metrics::{Budget, Permit};
use dkvs_net::threads::Threads;
use dkvs_tls::{Stream, Tls};
use futures::{FutureExt, TryFutureExt};
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::detached::{self, KeptOpen};
use crate::memory::ValueMemory;
use crate::progress::ConnectionActivity;
use crate::stop::{GRACE, close_port, notice_ends, refuse_next};

/// The default limit on concurrent connections. Seven eighths of them may wait for a key.
pub const CONNECTIONS_MAX: usize = 4_096;

/// The response to a connection over the limit.
const NO_CAPACITY: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nretry-after: 1\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

/// Deadline for the head of a request. It is also the keep-alive timeout.
const HEAD_TIME_MAX: Duration = Duration::from_secs(30);

/// Limit on the head of a request. The longest key takes 98,304 bytes when fully escaped.
const HEAD_LEN_MAX: usize = 256 << 10;

/// The time for the last bytes of a connection to leave.
const CLOSE_TIME_MAX: Duration = Duration::from_millis(500);

/// Backoff after `accept` fails, usually for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Detects dead peers.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(15)).with_interval(Duration::from_secs(5));

/// The address that a request comes from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller(IpAddr);

impl Caller {
    pub(crate) fn is_on_this_machine(&self) -> bool {
        self.0.to_canonical().is_loopback()
    }
}

/// What all connections share.
pub(crate) struct Limits {
    pub(crate) connections: Budget,
    pub(crate) memory: ValueMemory,
}

/// What a connection still needs after its requests.
enum Rest {
    Nothing,
    /// The body of the last response.
    Endless(Body),
    /// The front end stops, and the client may not know.
    Refusal,
}

/// Serves connections until `stop` is cancelled, and then [stops in order](crate::stop).
pub(crate) async fn serve(
    listener: TcpListener,
    tls: Option<Tls>,
    routers: Threads<Router>,
    Limits { connections, memory }: Limits,
    stop: CancellationToken,
) {
    let tasks = TaskTracker::new();
    // Cancelled only once the port is closed, or clients would connect again just as it closes.
    let closing = CancellationToken::new();
    let start = |(stream, from): (TcpStream, SocketAddr)| {
        // This fails only if the connection has ended, which its first read shows.
        let _ = SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE);
        let Some(permit) = connections.try_take(1) else {
            // Best effort: the connection closes either way.
            return drop(stream.try_write(NO_CAPACITY));
        };
        let thread = routers.pick();
        let Ok(stream) = thread.adopt(stream) else { return };
        let stream = Watched { stream, progress: ConnectionActivity::new(memory.clone()) };
        let serving =
            connection(stream, Caller(from.ip()), tls.clone(), thread.state.clone(), permit, closing.clone());
        let runtime = thread.runtime.clone();
        drop(tasks.spawn_on(serving.map(|()| drop(thread)), &runtime));
    };
    while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
        match accepted {
            Ok(accepted) => start(accepted),
            // Load balancers reset their health-check connections. That needs no backoff.
            Err(error)
                if matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection; trying again");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    close_port(listener).into_iter().for_each(start);
    closing.cancel();
    tasks.close();
    // Requests that take longer are cut off.
    let _ = timeout(GRACE, tasks.wait()).await;
}

async fn connection(
    stream: Watched,
    caller: Caller,
    tls: Option<Tls>,
    router: Router,
    permit: Permit,
    closing: CancellationToken,
) {
    let progress = stream.progress.clone();
    let opened = tokio::select! {
        biased;
        opened = timeout(HEAD_TIME_MAX, Stream::open(stream, tls.as_ref())) => opened,
        () = notice_ends(&closing) => return,
    };
    let mut stream = match opened {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return tracing::debug!(%error, "no encryption with an HTTP client"),
        Err(_) => return,
    };
    // Boxed, so that its memory is free during an endless body.
    let sent = match Box::pin(requests(&mut stream, caller, router, &progress, &closing)).await {
        Rest::Nothing => Ok(()),
        Rest::Endless(body) => detached::send(&mut stream, body, || progress.stalled()).await,
        Rest::Refusal => refuse_next(&mut stream).await,
    };
    if let Err(error) = sent {
        tracing::debug!(%error, "an HTTP stream failed");
    }
    // An error means that the client has gone first.
    let _ = timeout(CLOSE_TIME_MAX, stream.shutdown()).await;
    drop(permit);
}

/// Answers a connection's requests.
async fn requests(
    stream: &mut Stream<Watched>,
    caller: Caller,
    router: Router,
    progress: &ConnectionActivity,
    closing: &CancellationToken,
) -> Rest {
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIME_MAX).max_buf_size(HEAD_LEN_MAX);
    let router = TowerToHyperService::new(router);
    // Set by a response that is the last of its connection.
    let rest = Mutex::new(None);
    let service = service_fn(|mut request: hyper::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(caller);
        request.extensions_mut().insert(progress.clone());
        router.call(request).map_ok(|mut response| {
            let mut rest = rest.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some(body) = detached::detach(&mut response) {
                *rest = Some(Rest::Endless(body));
            } else if closing.is_cancelled() {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
                *rest = Some(Rest::Nothing);
            }
            response
        })
    });
    let mut serving = pin!(builder.serve_connection(TokioIo::new(KeptOpen(stream)), service));
    let ended = tokio::select! {
        ended = serving.as_mut() => ended.map(|()| Rest::Nothing),
        () = progress.stalled() => {
            tracing::debug!("closing an HTTP connection without progress");
            return Rest::Nothing;
        }
        () = notice_ends(closing) => {
            serving.as_mut().graceful_shutdown();
            serving.as_mut().await.map(|()| Rest::Refusal)
        }
    };
    match ended {
        Ok(otherwise) => rest.lock().unwrap_or_else(PoisonError::into_inner).take().unwrap_or(otherwise),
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
        Limits { connections, memory: ValueMemory::new(0) }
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
        assert_eq!(ask(address).await.0, "HTTP/1.1 503");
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
