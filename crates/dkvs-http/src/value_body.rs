//! A response body that counts against the memory budget.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::http::header;
use axum::response::IntoResponse;
use bytes::Bytes;
use dkvs_metrics::Outcome;
use hyper::body::{Body, Frame, SizeHint};

use crate::answer::{Early, no_capacity};
use crate::memory::{Reservation, ValueMemory};

/// Values are sent in chunks of this size, so that a response to a slow client keeps its memory reserved until the end.
const PIECE_LEN: usize = 64 << 10;

/// A 200 whose body counts against `memory` until it is sent.
pub(crate) fn with_body(kind: &'static str, body: Bytes, memory: &ValueMemory) -> Result<Early, Early> {
    with_reserved_body(kind, body, memory, memory.empty_reservation())
}

/// Like [`with_body`], for a request that has `reserved` memory already.
pub(crate) fn with_reserved_body(
    kind: &'static str,
    body: Bytes,
    memory: &ValueMemory,
    mut reserved: Reservation,
) -> Result<Early, Early> {
    if !memory.try_grow(&mut reserved, body.len()) {
        return Err(no_capacity());
    }
    let body = axum::body::Body::new(Value { rest: body, _reserved: reserved });
    Ok((Outcome::Ok, ([(header::CONTENT_TYPE, kind)], body).into_response()))
}

/// A response body that holds the reservation for its bytes.
struct Value {
    rest: Bytes,
    _reserved: Reservation,
}

impl Body for Value {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let len = self.rest.len().min(PIECE_LEN);
        let piece = self.rest.split_to(len);
        if len == 0 {
            return Poll::Ready(None);
        }
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}
