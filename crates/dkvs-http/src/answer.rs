//! Error responses, and the headers of a key.

use axum::Json;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use dkvs::Context;
use dkvs_commands::ReadableBytes;
use dkvs_metrics::Outcome;
use serde_json::{Value as Json_, json};

/// The status of a write whose outcome is unknown. A proxy's own 504 means the same, and by default no proxy retries
/// such a write.
pub(crate) const UNKNOWN: StatusCode = StatusCode::GATEWAY_TIMEOUT;

/// The context of a key that has never had a value. It is a word, because curl leaves out an empty header.
pub(crate) const NO_CONTEXT: &str = "none";

/// The header with the context of a key, in both directions.
pub(crate) const CONTEXT: HeaderName = HeaderName::from_static("dkvs-context");

/// The header with the expiry of what a get has found. A put that keeps the expiry sends it back as `expires_ms`.
const EXPIRES_MS: HeaderName = HeaderName::from_static("dkvs-expires-ms");

/// A response, with the outcome to count in the metrics. Handlers return `Result<Early, Early>`, so that `?` can end a
/// request early with a finished response.
pub(crate) type Early = (Outcome, Response);

/// The body of a failure. `kind` is the same word as in the answers of `dkvs-client --json`.
pub(crate) fn failure(kind: &str, error: &str) -> Json<Json_> {
    Json(json!({ "ok": false, "error": error, "kind": kind }))
}

pub(crate) fn failed(status: StatusCode, kind: &str, error: &str) -> Response {
    with_failure(status, failure(kind, error))
}

pub(crate) fn with_failure(status: StatusCode, body: Json<Json_>) -> Response {
    let mut answer = (status, body).into_response();
    if status == StatusCode::SERVICE_UNAVAILABLE {
        answer.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    }
    answer
}

pub(crate) fn refused(status: StatusCode, kind: &str, reason: &str) -> Early {
    (Outcome::Refused, failed(status, kind, reason))
}

pub(crate) fn usage(reason: &str) -> Early {
    refused(StatusCode::BAD_REQUEST, "usage", reason)
}

pub(crate) fn no_value() -> Early {
    (Outcome::NotFound, failed(StatusCode::NOT_FOUND, "not_found", "the key has no value"))
}

pub(crate) fn no_capacity() -> Early {
    let reason = "other requests have taken the memory for values; try again";
    refused(StatusCode::SERVICE_UNAVAILABLE, "refused", reason)
}

/// Maps a client library error to a response. The status code tells whether anything was written; see
/// docs/reference/http-api.md.
pub(crate) fn error(error: &dkvs::Error) -> Early {
    let (outcome, status, kind) = classify(error);
    let mut answer = failed(status, kind, &error.to_string());
    if let dkvs::Error::TooManySiblings { context, .. } = error {
        add_context(&mut answer, context);
    }
    (outcome, answer)
}

/// The JSON of a failure inside a response body: for one item of many, or in an event stream.
pub(crate) fn error_json(error: &dkvs::Error) -> Json_ {
    failure(classify(error).2, &error.to_string()).0
}

/// The outcome for the metrics, the status code, and the field `kind`.
pub(crate) fn classify(error: &dkvs::Error) -> (Outcome, StatusCode, &'static str) {
    use dkvs::Error::{
        Connect, Refused, Rejected, Siblings, TooManySiblings, Unavailable, UnexpectedAnswer, Unknown, Usage,
        WrongRing,
    };
    match error {
        Usage(_) | Rejected(_) => (Outcome::Refused, StatusCode::BAD_REQUEST, "usage"),
        Unknown(_) => (Outcome::Unknown, UNKNOWN, "unknown"),
        Unavailable(_) | Connect { .. } | UnexpectedAnswer { .. } => {
            (Outcome::Unavailable, StatusCode::SERVICE_UNAVAILABLE, "unavailable")
        }
        Refused { .. } => (Outcome::Refused, StatusCode::SERVICE_UNAVAILABLE, "refused"),
        WrongRing { .. } => (Outcome::Refused, StatusCode::SERVICE_UNAVAILABLE, "wrong_ring"),
        Siblings(_) => (Outcome::Refused, StatusCode::CONFLICT, "siblings"),
        TooManySiblings { .. } => (Outcome::Refused, StatusCode::CONFLICT, "too_many_siblings"),
        _ => (Outcome::Refused, StatusCode::INTERNAL_SERVER_ERROR, "other"),
    }
}

/// An object with a value and its expiry.
pub(crate) fn value_json(value: &[u8], expires_ms: Option<u64>) -> Json_ {
    json!({ "value": ReadableBytes(value), "expires_ms": expires_ms })
}

pub(crate) fn context_text(context: &Context) -> String {
    if context.is_empty() { NO_CONTEXT.into() } else { context.to_string() }
}

pub(crate) fn add_context(answer: &mut Response, context: &Context) {
    // Letters and digits are always valid in a header.
    if let Ok(context) = HeaderValue::try_from(context_text(context)) {
        answer.headers_mut().insert(CONTEXT, context);
    }
}

pub(crate) fn add_expiry(answer: &mut Response, expires_ms: Option<u64>) {
    if let Some(time) = expires_ms {
        answer.headers_mut().insert(EXPIRES_MS, time.into());
    }
}

pub(crate) fn add_etag(answer: &mut Response, tag: impl std::fmt::Display) {
    // Digits, dots and quotes are always valid in a header.
    if let Ok(tag) = HeaderValue::try_from(format!("\"{tag}\"")) {
        answer.headers_mut().insert(header::ETAG, tag);
    }
}

/// The type of a response with a stored value.
pub(crate) const VALUE_TYPE: &str = "application/octet-stream";
