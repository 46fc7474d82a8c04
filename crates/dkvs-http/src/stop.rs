//! An orderly stop, which leaves no client in doubt about a request.
//!
//! ```text
//!   the port closes ──> each response closes its connection ──NOTICE──> idle connections get a 503, and close
//! ```
//! A request may cross the close of its connection, and its client could not tell whether it has run. So the last bytes
//! on an idle connection are a response that nobody has asked for. Such a client reads it as a refusal of its request.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::answer::failure;

/// The time for requests in flight. Those that take longer are cut off.
pub(crate) const GRACE: Duration = Duration::from_secs(3);

/// Busy clients use up their open connections in this time, and so need not understand the 503.
const NOTICE: Duration = Duration::from_millis(250);

/// How long a request that crosses the 503 is still read. A closed socket would answer it with a reset.
const LINGER: Duration = Duration::from_millis(250);

/// More than the kernel queues for the port.
const BACKLOG_MAX: usize = 4_096;

/// Why a request is refused.
pub(crate) const STOPPING: &str = "the server is stopping; ask another one";

/// Closes the port. Returns the connections that the kernel has accepted already, since it would reset them.
pub(crate) fn close_port(listener: TcpListener) -> Vec<(TcpStream, SocketAddr)> {
    // Tokio may not have heard of them yet.
    let Ok(listener) = listener.into_std() else { return Vec::new() };
    let accept = || {
        let (stream, from) = listener.accept()?;
        stream.set_nonblocking(true)?;
        Ok((TcpStream::from_std(stream)?, from))
    };
    let is_empty = |error: &io::Error| error.kind() == io::ErrorKind::WouldBlock;
    let accepted = std::iter::repeat_with(accept).take(BACKLOG_MAX);
    accepted.take_while(|accepted| !accepted.as_ref().is_err_and(is_empty)).flatten().collect()
}

/// Returns when connections get no further request.
pub(crate) async fn notice_ends(closing: &CancellationToken) {
    closing.cancelled().await;
    sleep(NOTICE).await;
}

/// Refuses the next request of an idle connection, whether or not there is one.
pub(crate) async fn refuse_next(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<()> {
    let body = failure("refused", STOPPING).0.to_string();
    let response = format!(
        "HTTP/1.1 503 Service Unavailable\r\nretry-after: 1\r\nconnection: close\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await?;
    timeout(LINGER, copy(stream, &mut sink())).await.unwrap_or(Ok(0)).map(drop)
}
