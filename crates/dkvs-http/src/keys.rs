//! `/v1/keys/{key}`: get, put and delete.
//!
//! A key is any bytes, percent-encoded in the path, and a value is the body. The status code tells the outcome:
//!
//! ```text
//!   200 here is the value      300 here are several values      404 there is no value
//!   204 written                202 nobody knows whether it was written
//!   400, 409, 413 change the request                            503 nothing was written, try again
//! ```
//!
//! Values have no entity tags, and a quorum cannot compare and set. So a get evaluates its preconditions as RFC 9110
//! says for a resource without tags, and a conditional or partial write is refused.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::{Body, to_bytes};
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use dkvs::{Context, Got, Operation, Put, check_key};
use dkvs_metrics::Outcome;
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde_json::{Value as Json_, json};
use tokio::time::Instant;

use crate::FrontEnd;
use crate::answer::{CONTEXT, Value, add_context, error, failed};

/// Query parameters of a get. Unknown ones are errors, so that a typo cannot go unnoticed.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Reading {
    n: Option<usize>,
    r: Option<usize>,
    sloppy: Option<bool>,
    /// If present, return the latest sibling instead of a 300.
    latest: Option<String>,
}

/// Query parameters of a put or a delete.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Writing {
    n: Option<usize>,
    w: Option<usize>,
    sloppy: Option<bool>,
    /// In seconds.
    ttl: Option<f64>,
}

/// A response, with the outcome to count in the metrics.
type Early = (Outcome, Response);

fn refused(status: StatusCode, kind: &str, reason: &str) -> Early {
    (Outcome::Refused, failed(status, kind, reason))
}

fn usage(reason: &str) -> Early {
    refused(StatusCode::BAD_REQUEST, "usage", reason)
}

/// Percent-decodes the key in the path. It may hold any bytes, including unescaped slashes.
pub(crate) fn key_in(uri: &Uri, prefix: &str) -> Result<Bytes, dkvs::Error> {
    let escaped = uri.path().strip_prefix(prefix).unwrap_or_default();
    let key: Bytes = percent_decode_str(escaped).collect::<Vec<u8>>().into();
    check_key(&key).map(|()| key)
}

fn key(uri: &Uri) -> Result<Bytes, Early> {
    key_in(uri, "/v1/keys/").map_err(|wrong| error(&wrong))
}

fn settings<T>(query: Result<Query<T>, QueryRejection>) -> Result<T, Early> {
    query.map(|Query(settings)| settings).map_err(|rejection| usage(&rejection.body_text()))
}

fn answered(
    front_end: &FrontEnd,
    operation: Operation,
    start: Instant,
    done: Result<Early, Early>,
) -> Response {
    let (outcome, answer) = done.unwrap_or_else(|early| early);
    front_end.requests.answered(operation, outcome, start.elapsed());
    answer
}

// ------------------------------------------------------------------------------------------------------- get

pub(crate) async fn get(
    State(front_end): State<Arc<FrontEnd>>,
    uri: Uri,
    query: Result<Query<Reading>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    let start = Instant::now();
    let done = try_get(&front_end, &uri, query, &headers).await;
    answered(&front_end, Operation::Get, start, done)
}

async fn try_get(
    front_end: &FrontEnd,
    uri: &Uri,
    query: Result<Query<Reading>, QueryRejection>,
    headers: &HeaderMap,
) -> Result<Early, Early> {
    let (key, settings) = (key(uri)?, settings(query)?);
    let mut get = front_end.client.get(key);
    if let Some(n) = settings.n {
        get = get.n(n);
    }
    if let Some(r) = settings.r {
        get = get.r(r);
    }
    if let Some(sloppy) = settings.sloppy {
        get = get.sloppy(sloppy);
    }
    let got = get.await.map_err(|failure| error(&failure))?;
    let value = if settings.latest.is_some() { Ok(got.latest()) } else { got.value() };
    let (outcome, mut answer) = match value {
        Ok(Some(_)) if is_any(headers, header::IF_MATCH) == Some(false) => refused(
            StatusCode::PRECONDITION_FAILED,
            "usage",
            "If-Match names an entity tag, and values have none: leave it out",
        ),
        Ok(Some(_)) if is_any(headers, header::IF_NONE_MATCH) == Some(true) => {
            (Outcome::Ok, StatusCode::NOT_MODIFIED.into_response())
        }
        Ok(Some(value)) => {
            let Some(value) = Value::new(value.clone(), &front_end.value_bytes) else {
                return Err(no_capacity());
            };
            let kind = HeaderValue::from_static("application/octet-stream");
            (Outcome::Ok, ([(header::CONTENT_TYPE, kind)], Body::new(value)).into_response())
        }
        Ok(None) => (Outcome::NotFound, failed(StatusCode::NOT_FOUND, "not_found", "the key has no value")),
        Err(_) => (Outcome::Ok, (StatusCode::MULTIPLE_CHOICES, Json(siblings(&got))).into_response()),
    };
    add_context(&mut answer, got.context());
    Ok((outcome, answer))
}

/// Whether a precondition header is `*`, which matches any value. `None` if the header is absent.
fn is_any(headers: &HeaderMap, precondition: HeaderName) -> Option<bool> {
    headers.get(precondition).map(|tags| tags == "*")
}

/// All siblings, as `dkvs-client --json` shows them.
fn siblings(got: &Got) -> Json_ {
    let shown = got.versions().iter().filter(|version| !version.has_expired());
    let sibling = |version: &dkvs::Version| {
        let (written_ms, expires_ms) = (version.written.wall_ms(), version.expires);
        match version.value.as_deref().map(|value| (str::from_utf8(value), value)) {
            None => json!({ "deleted": true, "written_ms": written_ms }),
            Some((Ok(text), _)) => {
                json!({ "value": text, "encoding": "utf8", "written_ms": written_ms, "expires_ms": expires_ms })
            }
            Some((Err(_), value)) => {
                let hex: String = value.iter().map(|byte| format!("{byte:02x}")).collect();
                json!({ "value_hex": hex, "encoding": "hex", "written_ms": written_ms, "expires_ms": expires_ms })
            }
        }
    };
    let values: Vec<Json_> = shown.map(sibling).collect();
    json!({ "ok": true, "siblings": values.len(), "values": values, "context": got.context().to_string() })
}

fn no_capacity() -> Early {
    refused(
        StatusCode::SERVICE_UNAVAILABLE,
        "refused",
        "other requests have taken the memory for values; try again",
    )
}

// ----------------------------------------------------------------------------------------- put and delete

pub(crate) async fn put(
    State(front_end): State<Arc<FrontEnd>>,
    query: Result<Query<Writing>, QueryRejection>,
    request: Request,
) -> Response {
    let start = Instant::now();
    let done = try_put(&front_end, query, request).await;
    answered(&front_end, Operation::Put, start, done)
}

async fn try_put(
    front_end: &FrontEnd,
    query: Result<Query<Writing>, QueryRejection>,
    request: Request,
) -> Result<Early, Early> {
    let (head, body) = request.into_parts();
    let (key, settings) = (key(&head.uri)?, settings(query)?);
    check_unconditional(&head.headers)?;
    let context = context(front_end, &key, &head.headers)?;
    let len_max = front_end.value_len_max;
    let announced = head.headers.get(header::CONTENT_LENGTH).and_then(|len| len.to_str().ok()?.parse().ok());
    let too_long = || {
        let reason = format!("the value has over {len_max} bytes, the most that value_len_max allows");
        refused(StatusCode::PAYLOAD_TOO_LARGE, "too_long", &reason)
    };
    let len = announced.unwrap_or(len_max);
    if len > len_max {
        return Err(too_long());
    }
    let _permit = front_end.value_bytes.try_take(len).ok_or_else(no_capacity)?;
    let value = match to_bytes(body, len_max).await {
        Ok(value) => value,
        // The other cause is a disconnected client, which sees no response anyway.
        Err(_) => return Err(too_long()),
    };
    let mut put = front_end.client.put(key, value);
    if let Some(ttl) = settings.ttl {
        let ttl = Duration::try_from_secs_f64(ttl);
        put = put.ttl(ttl.map_err(|_| usage("ttl must be a number of seconds, such as 60 or 0.5"))?);
    }
    write(put, &settings, context).await
}

pub(crate) async fn delete(
    State(front_end): State<Arc<FrontEnd>>,
    uri: Uri,
    query: Result<Query<Writing>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    let start = Instant::now();
    let done = try_delete(&front_end, &uri, query, &headers).await;
    answered(&front_end, Operation::Delete, start, done)
}

async fn try_delete(
    front_end: &FrontEnd,
    uri: &Uri,
    query: Result<Query<Writing>, QueryRejection>,
    headers: &HeaderMap,
) -> Result<Early, Early> {
    let (key, settings) = (key(uri)?, settings(query)?);
    if settings.ttl.is_some() {
        return Err(usage("a deletion does not expire: leave out ttl"));
    }
    check_unconditional(headers)?;
    let context = context(front_end, &key, headers)?;
    write(front_end.client.delete(key), &settings, context).await
}

async fn write(mut put: Put, settings: &Writing, context: Option<Context>) -> Result<Early, Early> {
    if let Some(n) = settings.n {
        put = put.n(n);
    }
    if let Some(w) = settings.w {
        put = put.w(w);
    }
    if let Some(sloppy) = settings.sloppy {
        put = put.sloppy(sloppy);
    }
    if let Some(context) = &context {
        put = put.context(context);
    }
    let written = put.await.map_err(|failure| error(&failure))?;
    let mut answer = StatusCode::NO_CONTENT.into_response();
    add_context(&mut answer, written.context());
    Ok((Outcome::Ok, answer))
}

/// Refuses conditional and partial writes. Ignoring such a header would destroy a value that the client means to keep.
fn check_unconditional(headers: &HeaderMap) -> Result<(), Early> {
    let has = |name: &&str| headers.contains_key(*name);
    if let Some(name) = ["If-Match", "If-None-Match", "If-Unmodified-Since"].into_iter().find(has) {
        return Err(usage(&format!(
            "{name} is not supported for writes, because a quorum cannot compare and set; nothing was written. Send \
             the DKVS-Context of a get instead: the write then replaces only the values of that get"
        )));
    }
    if let Some(name) = ["Content-Range", "Range"].into_iter().find(has) {
        return Err(usage(&format!(
            "{name} is not supported for writes, because they replace the whole value; nothing was written"
        )));
    }
    Ok(())
}

/// The request's causal context. An empty context means that the client has seen no value. Without the header, the
/// write replaces all values.
fn context(front_end: &FrontEnd, key: &[u8], headers: &HeaderMap) -> Result<Option<Context>, Early> {
    let Some(header) = headers.get(CONTEXT) else { return Ok(None) };
    let context: Option<Context> = header.to_str().ok().and_then(|text| text.parse().ok());
    let contexts = front_end.credentials.contexts();
    match context.filter(|context| contexts.decode(key, context.as_bytes()).is_ok()) {
        Some(context) => Ok(Some(context)),
        None => Err(usage(
            "DKVS-Context is damaged, too old, or of another key: get the key again, and send the context of that \
             answer unchanged",
        )),
    }
}
