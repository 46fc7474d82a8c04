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

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request, State};
use axum::http::{HeaderMap, HeaderName, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use dkvs::{Context, Got, Operation, Put, Scope, StandIn};
use dkvs_metrics::Outcome;
use serde::Deserialize;
use serde_json::{Value as Json_, json};

use crate::FrontEnd;
use crate::answer::{CONTEXT, Early, add_context, error, no_value, refused, usage, with_value};
use crate::request::{self, check_whole, key_in, settings};

const PREFIX: &str = "/v1/keys/";

const STAND_INS: HeaderName = HeaderName::from_static("dkvs-stand-ins");

/// Query parameters of a get. Unknown ones are errors, so that a typo cannot go unnoticed.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Reading {
    n: Option<usize>,
    r: Option<usize>,
    scope: Option<String>,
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
    scope: Option<String>,
    sloppy: Option<bool>,
    /// In seconds.
    ttl: Option<f64>,
}

fn scope(name: &str) -> Result<Scope, Early> {
    name.parse().map_err(|error| usage(&format!("scope is {name:?}; {error}")))
}

/// Names the servers that stood in for owners, since such an answer promises less.
fn add_stand_ins(answer: &mut Response, stand_ins: &[StandIn]) {
    let names: Vec<_> = stand_ins.iter().map(|stand_in| stand_in.server.to_string()).collect();
    if let (false, Ok(names)) = (names.is_empty(), names.join(", ").try_into()) {
        answer.headers_mut().insert(STAND_INS, names);
    }
}

// ------------------------------------------------------------------------------------------------------- get

pub(crate) async fn get(
    State(front_end): State<Arc<FrontEnd>>,
    uri: Uri,
    query: Result<Query<Reading>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    let answer = async {
        let key = key_in(&uri, PREFIX)?;
        let settings = settings(query)?;
        let mut get = front_end.client.get(key);
        if let Some(n) = settings.n {
            get = get.n(n);
        }
        if let Some(r) = settings.r {
            get = get.r(r);
        }
        if let Some(name) = &settings.scope {
            get = get.scope(scope(name)?);
        }
        if let Some(sloppy) = settings.sloppy {
            get = get.sloppy(sloppy);
        }
        let got = get.await.map_err(|failure| error(&failure))?;
        let value = if settings.latest.is_some() { Ok(got.latest()) } else { got.value() };
        let (outcome, mut answer) = match value {
            Ok(Some(_)) if is_any(&headers, header::IF_MATCH) == Some(false) => refused(
                StatusCode::PRECONDITION_FAILED,
                "usage",
                "If-Match names an entity tag, and values have none: leave it out",
            ),
            Ok(Some(_)) if is_any(&headers, header::IF_NONE_MATCH) == Some(true) => {
                (Outcome::Ok, StatusCode::NOT_MODIFIED.into_response())
            }
            Ok(Some(value)) => with_value(value.clone(), &front_end.value_bytes)?,
            Ok(None) => no_value(),
            Err(_) => (Outcome::Ok, (StatusCode::MULTIPLE_CHOICES, Json(siblings(&got))).into_response()),
        };
        add_context(&mut answer, got.context());
        add_stand_ins(&mut answer, got.stand_ins());
        Ok((outcome, answer))
    };
    front_end.count(Operation::Get, answer).await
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

// ----------------------------------------------------------------------------------------- put and delete

pub(crate) async fn put(
    State(front_end): State<Arc<FrontEnd>>,
    query: Result<Query<Writing>, QueryRejection>,
    request: Request,
) -> Response {
    let answer = async {
        let (head, body) = request.into_parts();
        let key = key_in(&head.uri, PREFIX)?;
        let settings = settings(query)?;
        check_unconditional(&head.headers)?;
        let context = context(&front_end, &key, &head.headers)?;
        let (value, _permit) =
            request::value(body, &front_end.value_bytes, front_end.value_len_max, "value_len_max").await?;
        let mut put = front_end.client.put(key, value);
        if let Some(ttl) = request::ttl(settings.ttl)? {
            put = put.ttl(ttl);
        }
        write(put, &settings, context).await
    };
    front_end.count(Operation::Put, answer).await
}

pub(crate) async fn delete(
    State(front_end): State<Arc<FrontEnd>>,
    uri: Uri,
    query: Result<Query<Writing>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    let answer = async {
        let key = key_in(&uri, PREFIX)?;
        let settings = settings(query)?;
        if settings.ttl.is_some() {
            return Err(usage("a deletion does not expire: leave out ttl"));
        }
        check_unconditional(&headers)?;
        let context = context(&front_end, &key, &headers)?;
        write(front_end.client.delete(key), &settings, context).await
    };
    front_end.count(Operation::Delete, answer).await
}

async fn write(mut put: Put, settings: &Writing, context: Option<Context>) -> Result<Early, Early> {
    if let Some(n) = settings.n {
        put = put.n(n);
    }
    if let Some(w) = settings.w {
        put = put.w(w);
    }
    if let Some(name) = &settings.scope {
        put = put.scope(scope(name)?);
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
    add_stand_ins(&mut answer, written.stand_ins());
    Ok((Outcome::Ok, answer))
}

/// Refuses conditional and partial writes. Ignoring such a header would destroy a value that the client means to keep.
fn check_unconditional(headers: &HeaderMap) -> Result<(), Early> {
    let has = |name: &&str| headers.contains_key(*name);
    if let Some(name) = ["If-Match", "If-None-Match", "If-Unmodified-Since"].into_iter().find(has) {
        return Err(usage(&format!(
            "{name} is not supported for writes, because a quorum cannot compare and set; nothing was written. Send \
             the DKVS-Context of a get instead: the write then replaces only the values of that get. Or use \
             /v1/registers, which can compare and set"
        )));
    }
    check_whole(headers)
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
            "DKVS-Context is corrupt, too old, or of another key: get the key again, and send the context of that \
             answer unchanged",
        )),
    }
}
