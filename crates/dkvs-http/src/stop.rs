//! Graceful shutdown, which leaves no client in doubt about a request.
//!
//! ```text
//!   the port closes ──> each response closes its connection ──NOTICE──> idle connections get a 503, and close
//! ```
//! A request may race with the close of its connection, and its client could not tell whether it has run. So the last
//! bytes on an idle connection are an unsolicited 503. A client whose request lost the race reads that as a refusal.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use axum::http::StatusCode;
use dkvs_metrics::Outcome;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::answer::{Early, UNKNOWN, failed, refused};
use crate::linger::Refusal;

/// The time for requests in flight. Those that take longer are [cut off](cut_off).
pub(crate) const GRACE: Duration = Duration::from_secs(3);

/// The time between closing the port and closing idle connections. Busy clients get a last regular response on each
/// connection meanwhile, and so need not understand the 503.
const NOTICE: Duration = Duration::from_millis(250);

/// An upper bound on the kernel's accept backlog.
const BACKLOG_MAX: usize = 4_096;

pub(crate) const STOPPING: Refusal = Refusal {
    status: StatusCode::SERVICE_UNAVAILABLE,
    kind: "refused",
    reason: "the server is stopping; ask another one",
};

/// Why the outcome of a write is unknown.
pub(crate) const CUT_OFF: &str =
    "the server is stopping and cannot wait for the write, which may take effect now, later or never";

/// Closes the port. Returns the connections that the kernel has accepted already, since it would reset them.
pub(crate) fn close_port(listener: TcpListener) -> Vec<(TcpStream, SocketAddr)> {
    // The std listener is used, because Tokio may not have been notified of these connections yet.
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

/// Completes once `closing` has been cancelled for the time [`NOTICE`]. Connections then accept no further request.
pub(crate) async fn notice_ends(closing: &CancellationToken) {
    closing.cancelled().await;
    sleep(NOTICE).await;
}

pub(crate) fn stopping() -> Early {
    refused(STOPPING.status, STOPPING.kind, STOPPING.reason)
}

/// The answer to a request that has outlasted [`GRACE`].
pub(crate) fn cut_off(is_read: bool) -> Early {
    if is_read { stopping() } else { (Outcome::Unknown, failed(UNKNOWN, "unknown", CUT_OFF)) }
}
