//! Tracks the requests and responses of a connection, to learn two things that hyper does not expose.
//!
//! - Whether a request's body is unread. Hyper then closes the connection, but its response does not say so. The client
//!   would send its next write there, and never learn the outcome.
//! - Whether hyper answers by itself, as it does to a malformed head. That response lacks the JSON body that all our
//!   errors have. It is the only one that is written while no request is open, so it can be intercepted and replaced.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use axum::http::StatusCode;
use futures::future::BoxFuture;
use hyper::body::{Body, Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::linger::Refusal;
use crate::presence::Presence;

/// The state of one connection. Only its own task uses it.
pub(crate) struct Exchanges {
    presence: Presence,
    /// The number of requests whose responses hyper has not fully consumed.
    open: AtomicUsize,
    /// Whether some request is open, or a part of its response is still in hyper's buffer.
    is_answering: AtomicBool,
    has_unread_body: AtomicBool,
    replacement: OnceLock<Refusal>,
}

/// A body that reports its end.
pub(crate) struct Tracked<B> {
    body: B,
    is_response: bool,
    exchanges: Arc<Exchanges>,
    /// Set while the end of a request's body waits for its [client](crate::presence).
    confirming: Option<BoxFuture<'static, ()>>,
}

/// The connection as it is lent to hyper. A shutdown only flushes it, because hyper's own `without_shutdown` would drop
/// the unsent end of a response.
pub(crate) struct LentStream<'a, S> {
    pub(crate) stream: S,
    pub(crate) exchanges: &'a Exchanges,
}

impl Exchanges {
    pub(crate) fn new(presence: Presence) -> Self {
        Self {
            presence,
            open: AtomicUsize::new(0),
            is_answering: AtomicBool::new(false),
            has_unread_body: AtomicBool::new(false),
            replacement: OnceLock::new(),
        }
    }

    /// What a write must wait for, if its client may have gone.
    pub(crate) fn confirm_client(self: &Arc<Self>) -> Option<BoxFuture<'static, ()>> {
        if !self.presence.is_doubted() {
            return None;
        }
        let exchanges = self.clone();
        Some(Box::pin(async move { exchanges.presence.confirm(!exchanges.has_unread_body()).await }))
    }

    pub(crate) fn request<B: Body>(self: &Arc<Self>, body: B) -> Tracked<B> {
        self.open.fetch_add(1, Relaxed);
        self.is_answering.store(true, Relaxed);
        self.has_unread_body.store(!body.is_end_stream(), Relaxed);
        Tracked { body, is_response: false, exchanges: self.clone(), confirming: None }
    }

    pub(crate) fn response<B>(self: &Arc<Self>, body: B) -> Tracked<B> {
        Tracked { body, is_response: true, exchanges: self.clone(), confirming: None }
    }

    pub(crate) fn has_unread_body(&self) -> bool {
        self.has_unread_body.load(Relaxed)
    }

    /// Hyper flushes the connection only once its own buffer is empty. So after a flush, only open requests are still
    /// being answered.
    fn note_flush(&self) {
        self.is_answering.store(self.open.load(Relaxed) > 0, Relaxed);
    }

    /// Whether these bytes are hyper's own response, which must not be sent.
    fn holds_back(&self, bytes: &[u8]) -> bool {
        if self.is_answering.load(Relaxed) {
            return false;
        }
        let (status, kind, reason) = match bytes.split(|byte| *byte == b' ').nth(1) {
            Some(b"400") => (StatusCode::BAD_REQUEST, "usage", "the request line or a header is malformed"),
            Some(b"414") => (StatusCode::URI_TOO_LONG, "too_long", "the URL has over 65,534 bytes"),
            Some(b"431") => (
                StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
                "too_long",
                "the request has too many headers, or too long a head",
            ),
            _ => return false,
        };
        self.replacement.set(Refusal { status, kind, reason }).is_ok()
    }

    /// What to send in place of the response that was held back.
    pub(crate) fn replacement(&self) -> Option<Refusal> {
        self.replacement.get().copied()
    }
}

impl<B: Body + Unpin> Body for Tracked<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        if self.confirming.is_none() {
            let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
            if frame.is_some() || self.is_response {
                return Poll::Ready(frame);
            }
            if self.exchanges.has_unread_body.swap(false, Relaxed) {
                self.confirming = self.exchanges.confirm_client();
            }
        }
        if let Some(confirming) = &mut self.confirming {
            ready!(confirming.as_mut().poll(cx));
        }
        self.confirming = None;
        Poll::Ready(None)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl<B> Drop for Tracked<B> {
    fn drop(&mut self) {
        if self.is_response {
            self.exchanges.open.fetch_sub(1, Relaxed);
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for LentStream<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, into)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for LentStream<'_, S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.exchanges.holds_back(bytes) {
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [head] = parts
            && self.exchanges.holds_back(head)
        {
            return Poll::Ready(Ok(head.len()));
        }
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.exchanges.note_flush();
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}
