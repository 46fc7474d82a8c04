//! Error responses, and a response body that counts against the memory budget.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::Json;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use dkvs_metrics::{Budget, Outcome, Permit};
use hyper::body::{Body, Frame, SizeHint};
use serde_json::json;

/// The header with the context of a key, in both directions.
pub(crate) const CONTEXT: HeaderName = HeaderName::from_static("dkvs-context");

/// Values are sent in chunks of this size, so that a slow client's response holds its permit to the end.
const PIECE_LEN: usize = 64 << 10;

/// Reports a failure in JSON. `kind` is the same word as in the answers of `dkvs-client --json`.
pub(crate) fn failed(status: StatusCode, kind: &str, error: &str) -> Response {
    let mut answer = (status, Json(json!({ "ok": false, "error": error, "kind": kind }))).into_response();
    if status == StatusCode::SERVICE_UNAVAILABLE {
        answer.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    }
    answer
}

/// Maps a client library error to a response. The status code tells whether anything was written; see docs/http.md.
pub(crate) fn error(error: &dkvs::Error) -> (Outcome, Response) {
    use dkvs::Error::{Connect, Refused, Siblings, TooManySiblings, Unavailable, Unknown, Usage, WrongRing};
    let (outcome, status, kind) = match error {
        Usage(_) => (Outcome::Refused, StatusCode::BAD_REQUEST, "usage"),
        Unknown(_) => (Outcome::Unknown, StatusCode::ACCEPTED, "unknown"),
        Unavailable(_) | Connect { .. } => {
            (Outcome::Unavailable, StatusCode::SERVICE_UNAVAILABLE, "unavailable")
        }
        Refused { .. } => (Outcome::Refused, StatusCode::SERVICE_UNAVAILABLE, "refused"),
        WrongRing { .. } => (Outcome::Refused, StatusCode::SERVICE_UNAVAILABLE, "wrong_ring"),
        Siblings(_) => (Outcome::Refused, StatusCode::CONFLICT, "siblings"),
        TooManySiblings { .. } => (Outcome::Refused, StatusCode::CONFLICT, "too_many_siblings"),
    };
    let mut answer = failed(status, kind, &error.to_string());
    if let TooManySiblings { context, .. } = error {
        add_context(&mut answer, context);
    }
    (outcome, answer)
}

pub(crate) fn add_context(answer: &mut Response, context: &dkvs::Context) {
    // Hexadecimal digits are always valid in a header.
    if let Ok(context) = HeaderValue::try_from(context.to_string()) {
        answer.headers_mut().insert(CONTEXT, context);
    }
}

/// A response body that holds a permit for its bytes until it is sent.
pub(crate) struct Value {
    rest: Bytes,
    _permit: Permit,
}

impl Value {
    /// Returns `None` if the budget is exhausted.
    pub(crate) fn new(value: Bytes, budget: &Budget) -> Option<Self> {
        let permit = budget.try_take(value.len())?;
        Some(Self { rest: value, _permit: permit })
    }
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
        Poll::Ready((len > 0).then_some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}
