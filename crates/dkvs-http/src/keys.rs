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
//! The entity tag is the key's [`Cursor`], and only for gets. A quorum cannot compare and set, so a conditional or
//! partial write is refused.

use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use dkvs::{Bytes, Context, Cursor, Get, Got, Operation, Put, Scope, StandIn};
use dkvs_metrics::Outcome;
use serde::Deserialize;
use serde_json::{Value as Json_, json};

use crate::FrontEnd;
use crate::answer::{CONTEXT, Early, add_context, error, no_value, refused, usage, value_json, with_value};
use crate::preconditions::add_etag;
use crate::request::{self, check_whole, key_in, settings};
use crate::watch::{self, Event};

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
    /// A context that the answer must be no older than.
    after: Option<String>,
    /// The seconds of a long poll.
    wait: Option<f64>,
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
    query: Result<Query<Reading>, QueryRejection>,
    head: Parts,
) -> Response {
    let wants_events = watch::wants_events(&head.headers);
    let waits = wants_events || query.as_ref().is_ok_and(|query| query.wait.is_some());
    let answer = async {
        let key = key_in(&head.uri, PREFIX)?;
        let settings = settings(query)?;
        let after = settings
            .after
            .as_deref()
            .map(|text| checked_context(&front_end, &key, "after", text))
            .transpose()?;
        let get = settings.apply(front_end.client.get(key))?;
        let got = if wants_events {
            let states = match watch::last_event_id::<Cursor>(&head.headers)?.or(after.map(Cursor::from)) {
                Some(seen) => get.watch_after(seen),
                None => get.watch(),
            };
            return watch::events(&front_end, &head, states).await;
        } else if let Some((seen, time)) = watch::long_poll_of::<Cursor>(settings.wait, &head.headers)? {
            watch::long_poll(&front_end, &head, get.watch_after(seen), time).await?
        } else {
            after.iter().fold(get, Get::after).await.map_err(|failure| error(&failure))?
        };
        show(&front_end, &got, &settings, &head.headers)
    };
    front_end.count_get(waits, answer).await
}

impl Reading {
    fn apply(&self, get: Get) -> Result<Get, Early> {
        let get = self.r.into_iter().fold(self.n.into_iter().fold(get, Get::n), Get::r);
        let get = self.scope.as_deref().map(scope).transpose()?.into_iter().fold(get, Get::scope);
        Ok(self.sloppy.into_iter().fold(get, Get::sloppy))
    }
}

fn show(front_end: &FrontEnd, got: &Got, settings: &Reading, headers: &HeaderMap) -> Result<Early, Early> {
    let value = if settings.latest.is_some() { Ok(got.latest()) } else { got.value() };
    let tag = got.id();
    let (outcome, mut answer) = match value {
        Ok(Some(_)) if names(headers, header::IF_MATCH, &tag) == Some(false) => {
            refused(StatusCode::PRECONDITION_FAILED, "usage", "If-Match does not name the ETag of the value")
        }
        Ok(Some(_)) if names(headers, header::IF_NONE_MATCH, &tag) == Some(true) => {
            (Outcome::Ok, StatusCode::NOT_MODIFIED.into_response())
        }
        Ok(Some(value)) => with_value(value.clone(), &front_end.value_bytes)?,
        Ok(None) => no_value(),
        Err(_) => (Outcome::Ok, (StatusCode::MULTIPLE_CHOICES, Json(siblings(got))).into_response()),
    };
    add_etag(&mut answer, tag);
    add_context(&mut answer, got.context());
    add_stand_ins(&mut answer, got.stand_ins());
    Ok((outcome, answer))
}

/// Whether a precondition header lists this tag, or is `*`. `None` if the header is absent.
fn names(headers: &HeaderMap, precondition: HeaderName, tag: &str) -> Option<bool> {
    let tags = headers.get(precondition)?.to_str().unwrap_or_default();
    Some(tags == "*" || tags.contains(&format!("\"{tag}\"")))
}

impl Event for Got {
    fn id(&self) -> String {
        self.cursor().to_string()
    }

    fn data(&self) -> Json_ {
        let mut data = siblings(self);
        data["found"] = self.siblings().iter().any(Option::is_some).into();
        data
    }

    fn values_len(&self) -> usize {
        self.siblings().iter().flatten().map(Bytes::len).sum()
    }
}

/// All siblings, as `dkvs-client --json` shows them.
fn siblings(got: &Got) -> Json_ {
    let shown = got.versions().iter().filter(|version| !version.has_expired());
    let sibling = |version: &dkvs::Version| {
        let mut sibling = version
            .value
            .as_ref()
            .map_or_else(|| json!({ "deleted": true }), |value| value_json(value, version.expires));
        sibling["written_ms"] = version.written.wall_ms().into();
        sibling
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
    let text = headers.get(CONTEXT).map(|header| String::from_utf8_lossy(header.as_bytes()));
    text.map(|text| checked_context(front_end, key, "DKVS-Context", &text)).transpose()
}

fn checked_context(front_end: &FrontEnd, key: &[u8], source: &str, text: &str) -> Result<Context, Early> {
    let contexts = front_end.credentials.contexts();
    text.parse().ok().filter(|context: &Context| contexts.decode(key, context.as_bytes()).is_ok()).ok_or_else(|| {
        usage(&format!(
            "{source} is corrupt, too old, or of another key: get the key again, and send the context of that answer \
             unchanged"
        ))
    })
}
