//! TCP connections that end in a fixed order when their host crashes.
//!
//! Tokio drops the tasks of a runtime in the order of their ids, which it counts for the whole process. Each dropped
//! connection sends a last segment, so the peers would learn of a crash in an order that the seed does not decide.

use std::cell::RefCell;
use std::future::pending;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::TcpStream;

thread_local! {
    /// The connections whose tasks are gone. `None` unless a host is crashing.
    static ORPHANS: RefCell<Option<Vec<TcpStream>>> = const { RefCell::new(None) };
}

/// Runs `crash`, which drops all tasks of a host. That host must have called [`close_orphans_at_end`].
pub fn in_fixed_order(crash: impl FnOnce()) {
    ORPHANS.set(Some(Vec::new()));
    crash();
    ORPHANS.set(None);
}

/// Starts the task that closes the current host's orphans. It is a local task, because turmoil drops those last.
pub fn close_orphans_at_end() {
    let closer = Closer;
    tokio::task::spawn_local(async move {
        let _closer = closer;
        pending::<()>().await;
    });
}

struct Closer;

impl Drop for Closer {
    fn drop(&mut self) {
        let mut orphans = ORPHANS.take().unwrap_or_default();
        orphans.sort_by_key(|stream| (stream.peer_addr().ok(), stream.local_addr().ok()));
    }
}

/// A connection of a host that may crash.
#[derive(Debug)]
pub struct Tcp(Option<TcpStream>);

impl Tcp {
    /// Wraps a connection of the current host.
    #[must_use]
    pub fn new(stream: TcpStream) -> Self {
        Self(Some(stream))
    }

    fn stream(&mut self) -> Pin<&mut TcpStream> {
        Pin::new(self.0.as_mut().expect("only the drop takes the stream"))
    }
}

impl Drop for Tcp {
    fn drop(&mut self) {
        ORPHANS.with_borrow_mut(|orphans| {
            if let Some(orphans) = orphans {
                orphans.extend(self.0.take());
            }
        });
    }
}

impl AsyncRead for Tcp {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream().poll_read(cx, buf)
    }
}

impl AsyncWrite for Tcp {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.stream().poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_shutdown(cx)
    }
}
