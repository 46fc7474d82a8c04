//! `/v2/registers/{db}/{key}`: linearizable reads, compare-and-set and counters. `/v2/registers/{db}` lists the keys.
//!
//! ```text
//!   200, 204 done        504 nobody knows: repeat the request with its DKVS-Operation
//!   404 no value         412 the precondition is false        503 this request did nothing, try again
//!   400, 409, 413, 422 change the request
//! ```
//!
//! A request makes at most one change, under one operation id. The proposer checks the precondition and applies the
//! change atomically.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderName, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use dkvs::register::{
    Change, Changed, CommandError, Kind, OperationId, Register, RegisterError, STRING_LEN_MAX, Versioned,
};
use dkvs::{KeyPage, Operation, Partition};
use dkvs_commands::{Readable, ReadableBytes};
use dkvs_metrics::Outcome;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::answer::{
    Early, UNKNOWN, VALUE_TYPE, add_etag, add_expiry, error, failure, no_value, refused, usage, value_json,
};
use crate::request::{self, check_whole, namespace, rest_of, settings};
use crate::syntax::{self, Preconditions, Tags};
use crate::value_body::{with_body, with_reserved_body};
use crate::watch::{self, Event};
use crate::{FrontEnd, stop, timeout};

const ROUTE: &str = "/registers/";

/// The header with the id of a change: in a 504, and in the request that repeats the change.
const OPERATION: HeaderName = HeaderName::from_static("dkvs-operation");

/// The approximate number of records that each server scans for one page of a listing.
const PAGE_RECORDS: usize = 1_000;

/// The query of a delete. Unknown parameters are errors, so that a typo cannot go unnoticed.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NoSettings {}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RegisterGetQuery {
    /// How long a long poll waits, in seconds.
    wait: Option<f64>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RegisterSetQuery {
    /// The value's time to live, in seconds.
    ttl: Option<f64>,
    /// When the value expires, in milliseconds since 1970.
    expires_ms: Option<u64>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RegisterAddQuery {
    add: i64,
    /// The time to live, in seconds. It applies only to a counter that has no expiry yet.
    ttl: Option<f64>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RegisterListQuery {
    /// The `next` of the previous page.
    from: Option<String>,
}

#[derive(Serialize)]
struct CollectionJson<'a> {
    ok: bool,
    #[serde(rename = "type")]
    kind: &'static str,
    elements: Readable<'a>,
}

/// What the three kinds of changes have in common.
struct RegisterWrite<'a> {
    front_end: &'a FrontEnd,
    register: Register,
    preconditions: Preconditions,
    /// The id of the change that this request repeats.
    repeated: Option<OperationId>,
}

// ----------------------------------------------------------------------------------------------------- reads

pub(crate) async fn get(
    State(front_end): State<Arc<FrontEnd>>,
    query: Result<Query<RegisterGetQuery>, QueryRejection>,
    head: Parts,
) -> Response {
    let wants_events = watch::wants_events(&head.headers);
    let waits = wants_events || query.as_ref().is_ok_and(|query| query.wait.is_some());
    let answer = async {
        let register = register_in(&front_end, &head, ROUTE)?;
        let RegisterGetQuery { wait } = settings(query)?;
        let preconditions = Preconditions::parse(&head.headers)?;
        if wants_events {
            let seen = watch::last_event_id(&head.headers)?;
            let states = seen.map_or_else(|| register.watch(), |seen| register.watch_after(seen));
            return watch::events(&front_end, &head, states).await;
        }
        let read = || async {
            match watch::long_poll_of(wait, &preconditions)? {
                Some((seen, time)) => {
                    watch::long_poll(&front_end, &head, register.watch_after(seen), time).await
                }
                None => register.get().await.map_err(|failed| not_done(&failed)),
            }
        };
        let (found, reserved) = front_end.memory.read(read, Event::values_len).await?;
        let Some(found) = found else {
            return Ok(absent());
        };
        let tag = found.version.to_string();
        let (outcome, mut answer) = if preconditions.exclude(&tag) {
            conflict(Some(found.version))
        } else if preconditions.know(&tag) {
            (Outcome::Ok, StatusCode::NOT_MODIFIED.into_response())
        } else if found.kind == Kind::STRING {
            with_reserved_body(VALUE_TYPE, found.value, &front_end.memory, reserved)?
        } else {
            with_reserved_body("application/json", elements(&found)?, &front_end.memory, reserved)?
        };
        add_etag(&mut answer, tag);
        add_expiry(&mut answer, found.expires);
        Ok((outcome, answer))
    };
    front_end.count_get(waits, answer).await
}

impl Event for Option<Versioned> {
    fn id(&self) -> String {
        self.as_ref().map_or(0, |found| found.version).to_string()
    }

    fn data(&self) -> serde_json::Value {
        let Some(found) = self else { return json!({ "ok": true, "found": false }) };
        let mut data = match found.collection() {
            Some(collection) => json!({ "elements": Readable(&collection), "expires_ms": found.expires }),
            None if found.kind == Kind::STREAM => json!({ "expires_ms": found.expires }),
            None => value_json(&found.value, found.expires),
        };
        data["ok"] = true.into();
        data["found"] = true.into();
        data["type"] = found.kind.name().into();
        data["version"] = found.version.into();
        data
    }

    fn values_len(&self) -> usize {
        self.as_ref().map_or(0, |found| found.value.len())
    }
}

/// The body for a collection.
fn elements(found: &Versioned) -> Result<Bytes, Early> {
    let reason = if found.kind == Kind::STREAM {
        "the value is a stream: read it with a Redis client, as with XRANGE"
    } else {
        "this server cannot read the type of the value: ask a newer one"
    };
    let collection = found.collection().ok_or_else(|| refused(StatusCode::CONFLICT, "rejected", reason))?;
    let body = CollectionJson { ok: true, kind: found.kind.name(), elements: Readable(&collection) };
    Ok(serde_json::to_vec(&body).expect("elements are always JSON").into())
}

pub(crate) async fn list(
    State(front_end): State<Arc<FrontEnd>>,
    uri: Uri,
    query: Result<Query<RegisterListQuery>, QueryRejection>,
) -> Response {
    let answer = async {
        let db = namespace(rest_of(uri.path(), ROUTE).unwrap_or_default())?;
        let from = settings(query)?.from.map_or(Ok(Partition::new(0)), |from| cursor(&from))?;
        let page = front_end.client.register_keys(db, from, PAGE_RECORDS).await;
        let KeyPage { keys, next } = page.map_err(|failed| error(&failed))?;
        let keys: Vec<_> = keys.iter().map(|key| ReadableBytes(key)).collect();
        let page = json!({ "ok": true, "keys": keys, "next": next.map(|next| next.to_string()) });
        with_body("application/json", page.to_string().into(), &front_end.memory)
    };
    front_end.count(Operation::List, answer).await
}

fn cursor(text: &str) -> Result<Partition, Early> {
    let is_cursor = text.len() == 4 && text.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    match u16::from_str_radix(text, 16) {
        Ok(number) if is_cursor => Ok(Partition::new(number)),
        _ => Err(usage("from must be the field next of the previous page: four hexadecimal digits")),
    }
}

/// The register that a path names after `route`.
pub(crate) fn register_in(front_end: &FrontEnd, head: &Parts, route: &str) -> Result<Register, Early> {
    let (db, key) = rest_of(head.uri.path(), route).and_then(|rest| rest.split_once('/')).unwrap_or_default();
    let db = namespace(db)?;
    let key = request::key(key)?;
    front_end.count_register(db, &key);
    let register = front_end.client.register(db, key);
    Ok(timeout::apply(head, register, Register::timeout))
}

// --------------------------------------------------------------------------------------------------- changes

pub(crate) async fn put(
    State(front_end): State<Arc<FrontEnd>>,
    query: Result<Query<RegisterSetQuery>, QueryRejection>,
    request: Request,
) -> Response {
    let answer = async {
        let (head, body) = request.into_parts();
        let writing = RegisterWrite::parse(&front_end, &head)?;
        let RegisterSetQuery { ttl, expires_ms } = settings(query)?;
        request::check_one_expiry(ttl, expires_ms)?;
        let ttl = request::ttl(ttl)?;
        let (len_max, limit) = (front_end.value_len_max, "value_len_max").min((STRING_LEN_MAX, "a register"));
        let (value, _permit) = request::value(body, &front_end.memory, len_max, limit).await?;
        let mut set = writing.register.set(value);
        if let Some(time) = expires_ms {
            set = set.expires_at(time);
        }
        let changed = writing.send(set, ttl).await?;
        Ok(done(StatusCode::NO_CONTENT, changed.version))
    };
    front_end.count(Operation::Put, answer).await
}

/// Adds to a counter, and answers with the sum.
pub(crate) async fn post(
    State(front_end): State<Arc<FrontEnd>>,
    query: Result<Query<RegisterAddQuery>, QueryRejection>,
    request: Request,
) -> Response {
    let answer = async {
        let (head, body) = request.into_parts();
        let writing = RegisterWrite::parse(&front_end, &head)?;
        let RegisterAddQuery { add, ttl } = settings(query)?;
        check_empty(body).await?;
        let changed = writing.send(writing.register.add(add), request::ttl(ttl)?).await?;
        Ok(done(changed.result.to_string(), changed.version))
    };
    front_end.count(Operation::Put, answer).await
}

pub(crate) async fn delete(
    State(front_end): State<Arc<FrontEnd>>,
    query: Result<Query<NoSettings>, QueryRejection>,
    head: Parts,
) -> Response {
    let answer = async {
        let writing = RegisterWrite::parse(&front_end, &head)?;
        let NoSettings {} = settings(query)?;
        let had_value = writing.send(writing.register.delete(), None).await?.result;
        if had_value { Ok((Outcome::Ok, StatusCode::NO_CONTENT.into_response())) } else { Ok(absent()) }
    };
    front_end.count(Operation::Delete, answer).await
}

async fn check_empty(body: Body) -> Result<(), Early> {
    let reason = "a POST adds the number in ?add=N to a counter, and has no body; to set a value, use PUT";
    to_bytes(body, 0).await.map(drop).map_err(|_| usage(reason))
}

impl<'a> RegisterWrite<'a> {
    fn parse(front_end: &'a FrontEnd, head: &Parts) -> Result<Self, Early> {
        let register = register_in(front_end, head, ROUTE)?;
        let headers = &head.headers;
        check_whole(headers)?;
        if headers.contains_key("If-Unmodified-Since") {
            return Err(usage("If-Unmodified-Since is not supported; nothing was written. Use If-Match"));
        }
        let repeated = syntax::joined(headers, OPERATION.as_str()).map(|id| id.parse()).transpose();
        let repeated = repeated.map_err(|_| {
            usage("DKVS-Operation is no operation id: send the one that came with the unknown outcome, unchanged")
        })?;
        Ok(Self { front_end, register, preconditions: Preconditions::parse(headers)?, repeated })
    }

    async fn send<T: 'static>(&self, change: Change<T>, ttl: Option<Duration>) -> Result<Changed<T>, Early> {
        let mut change = match (&self.preconditions.if_match, &self.preconditions.if_none_match) {
            (None, None) => change,
            (None, Some(Tags::Any)) => change.if_absent(),
            (Some(Tags::Any), None) => change.if_present(),
            (Some(Tags::List(tags)), None) => change.if_version(self.choose(tags).await?),
            (Some(_), Some(_)) | (None, Some(Tags::List(_))) => {
                return Err(usage("If-None-Match must be * for a write, and cannot be used with If-Match"));
            }
        };
        if let Some(ttl) = ttl {
            change = change.ttl(ttl);
        }
        // The id is created last, because it contains the time. Servers remember only the recent changes of a key, so
        // on a busy key an older id is more likely to get an unknown outcome.
        let id = self.repeated.unwrap_or_else(|| self.front_end.client.operation_id());
        let changed = self.front_end.cutoff.run_until_cancelled(change.id(id).into_future()).await;
        changed
            .ok_or_else(|| unknown(stop::CUT_OFF, id))?
            .map_err(|failed| if failed.is_unknown() { unknown(&failed, id) } else { not_done(&failed) })
    }

    /// Picks the one version in an `If-Match` that can match, because a change accepts only one.
    ///
    /// If none matches, the change is still sent. It may be the retry of a change that has raised the version, and only
    /// the proposer knows that.
    async fn choose(&self, tags: &[String]) -> Result<u64, Early> {
        // Tags are compared as text, so "07" is not "7". No value has version 0.
        let is_canonical = |tag: &&String| !tag.starts_with(['0', '+']);
        let versions: Vec<u64> =
            tags.iter().filter(is_canonical).filter_map(|tag| tag.parse().ok()).collect();
        if let [only] = &versions[..] {
            return Ok(*only);
        }
        let present = match self.register.get().await {
            // A collection that is too large to be read can still be replaced.
            Err(RegisterError::Rejected(_)) => {
                Some(self.register.version().await.map_err(|cause| error(&cause))?)
            }
            found => found.map_err(|failed| not_done(&failed))?.map(|found| found.version),
        };
        let matching = present.filter(|present| versions.contains(present));
        matching.or(versions.first().copied()).ok_or_else(|| conflict(present))
    }
}

// --------------------------------------------------------------------------------------------------- answers

fn done(answer: impl IntoResponse, version: u64) -> Early {
    let mut answer = answer.into_response();
    add_etag(&mut answer, version);
    (Outcome::Ok, answer)
}

/// The 404 for a register without a value. The ETag 0 lets a long poll continue from here, and distinguishes this 404
/// from that of a wrong URL.
fn absent() -> Early {
    let (outcome, mut answer) = no_value();
    add_etag(&mut answer, 0);
    (outcome, answer)
}

fn unknown(cause: impl Display, id: OperationId) -> Early {
    let reason =
        format!("{cause}. Repeat the request with the header \"DKVS-Operation: {id}\": it counts once");
    let mut body = failure("unknown", &reason);
    body["id"] = id.to_string().into();
    (Outcome::Unknown, (UNKNOWN, [(OPERATION, id.to_string())], body).into_response())
}

pub(crate) fn not_done(failed: &RegisterError) -> Early {
    match failed {
        RegisterError::Conflict { version } => conflict(*version),
        RegisterError::Rejected(reason) => rejected(reason),
        RegisterError::Failed(cause) => error(cause),
        other => refused(StatusCode::SERVICE_UNAVAILABLE, "refused", &other.to_string()),
    }
}

/// The 412 for a false precondition. `present` is the version of the register's value, if it has one.
fn conflict(present: Option<u64>) -> Early {
    let state = present.map_or("no value".into(), |version| format!("the ETag \"{version}\""));
    let reason = format!("the precondition is false, because the register has {state}; nothing was written");
    let (outcome, mut answer) = refused(StatusCode::PRECONDITION_FAILED, "conflict", &reason);
    if let Some(version) = present {
        add_etag(&mut answer, version);
    }
    (outcome, answer)
}

fn rejected(error: &CommandError) -> Early {
    let (status, kind, reason) = match error {
        CommandError::WrongType => (
            StatusCode::CONFLICT,
            "rejected",
            "the value is a collection, not a counter: put one, or delete it",
        ),
        CommandError::NotInteger => {
            (StatusCode::CONFLICT, "rejected", "the value is not a 64-bit integer: put one, or delete it")
        }
        CommandError::Overflow => {
            (StatusCode::UNPROCESSABLE_ENTITY, "rejected", "the sum does not fit a signed 64-bit integer")
        }
        CommandError::TooLong => (StatusCode::PAYLOAD_TOO_LARGE, "too_long", "the value is too long"),
        CommandError::TooLongToFetch => (
            StatusCode::CONFLICT,
            "rejected",
            "the collection has more than 1 MiB: read it with a Redis client, or with 'dkvs-client register get'",
        ),
        CommandError::LongReplyTooLong => (
            StatusCode::CONFLICT,
            "rejected",
            "the string is too long for this server's memory: read it with 'dkvs-client register get'",
        ),
        // Only Redis commands cause these.
        CommandError::NotFloat | CommandError::NotFinite | CommandError::ExpireTime(_) | _ => {
            return usage(&error.to_string());
        }
    };
    refused(status, kind, &format!("{reason}; nothing was written"))
}
