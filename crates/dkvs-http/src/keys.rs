//! `/v2/keys/{key}` and `/v2/items/{partition}/{sort}`: get, put and delete.
//!
//! A key is any bytes, percent-encoded in the path, and a value is the body. The status code tells the outcome:
//!
//! ```text
//!   200 here is the value      409 there are siblings: merge them      404 there is no value
//!   204 written                504 nobody knows whether it was written
//!   400, 413, 428 change the request                                   503 nothing was written, try again
//! ```
//!
//! A get lists siblings in a failure, because `curl -f` and most libraries take any status below 400 for success. They
//! would take the list for the value.
//!
//! The entity tag is the key's [`Cursor`], which identifies the state that a get has seen. Only gets accept it as a
//! precondition: a quorum cannot compare and set, so a conditional or partial write is refused.

use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};
use dkvs::{Bytes, Context, Cursor, Durability, Get, Got, Operation, Put, Scope, StandIn};
use dkvs_metrics::Outcome;
use serde::Deserialize;
use serde_json::{Value as Json_, json};

use crate::answer::{
    CONTEXT, Early, NO_CONTEXT, VALUE_TYPE, add_context, add_etag, add_expiry, context_text, error, no_value,
    refused, usage, value_json,
};
use crate::request::{self, check_whole, quorum_key_in, settings};
use crate::syntax::{self, Flag, Preconditions};
use crate::value_body::with_reserved_body;
use crate::watch::{self, Event};
use crate::{FrontEnd, timeout};

const STAND_INS: HeaderName = HeaderName::from_static("dkvs-stand-ins");

/// The value of `after` if its context is in the header, because it is too long for a URL.
const IN_HEADER: &str = "header";

const HAS_SIBLINGS: &str = "the key has siblings, which were written concurrently: merge these values, and put the \
                            result with this context. Or add ?latest to get the last one";

/// Query parameters of a get. Unknown ones are errors, so that a typo cannot go unnoticed.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct KeyGetQuery {
    n: Option<usize>,
    r: Option<usize>,
    scope: Option<String>,
    sloppy: Option<Flag>,
    /// Return the latest sibling instead of a 409.
    latest: Flag,
    /// A context that the answer must be no older than, or [`IN_HEADER`].
    after: Option<String>,
    /// How long a long poll waits, in seconds.
    wait: Option<f64>,
}

/// Query parameters of a put or a delete.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct KeyWriteQuery {
    n: Option<usize>,
    w: Option<usize>,
    scope: Option<String>,
    sloppy: Option<Flag>,
    /// The value's time to live, in seconds.
    pub(crate) ttl: Option<f64>,
    /// When the value expires, in milliseconds since 1970.
    expires_ms: Option<u64>,
    durability: Option<Durability>,
    /// Replace all values, whether or not the client has seen them.
    pub(crate) overwrite: Flag,
}

pub(crate) fn scope(name: &str) -> Result<Scope, Early> {
    name.parse::<Scope>().map_err(|error| usage(&error.to_string()))
}

/// Names the servers that stood in for owners, because a sloppy quorum guarantees less.
fn add_stand_ins(answer: &mut Response, stand_ins: &[StandIn]) {
    let names: Vec<_> = stand_ins.iter().map(|stand_in| stand_in.server.to_string()).collect();
    if let (false, Ok(names)) = (names.is_empty(), names.join(", ").try_into()) {
        answer.headers_mut().insert(STAND_INS, names);
    }
}

// ------------------------------------------------------------------------------------------------------- get

pub(crate) async fn get(
    State(front_end): State<Arc<FrontEnd>>,
    query: Result<Query<KeyGetQuery>, QueryRejection>,
    head: Parts,
) -> Response {
    let wants_events = watch::wants_events(&head.headers);
    let waits = wants_events || query.as_ref().is_ok_and(|query| query.wait.is_some());
    let answer = async {
        let key = quorum_key_in(&head.uri)?;
        front_end.count_quorum_key(&key);
        let settings = settings(query)?;
        let preconditions = Preconditions::parse(&head.headers)?;
        let after = settings.after.as_deref().map(|text| context_to_await(&front_end, &head, &key, text));
        let after = after.transpose()?;
        let get = || settings.apply(timeout::apply(&head, front_end.client.get(key.clone()), Get::timeout));
        if wants_events {
            let states = match watch::last_event_id::<Cursor>(&head.headers)?.or(after.map(Cursor::from)) {
                Some(seen) => get()?.watch_after(seen),
                None => get()?.watch(),
            };
            return watch::events(&front_end, &head, states).await;
        }
        let read = || async {
            if let Some((seen, time)) = watch::long_poll_of::<Cursor>(settings.wait, &preconditions)? {
                return watch::long_poll(&front_end, &head, get()?.watch_after(seen), time).await;
            }
            let get = if let Some(after) = &after { get()?.after(after) } else { get()? };
            get.await.map_err(|failure| error(&failure))
        };
        // Siblings are sent as JSON, which is longer.
        let len = |got: &Got| got.values_len() * got.siblings().len().min(2);
        let (got, reserved) = front_end.memory.read(read, len).await?;
        let respond = |kind, body| with_reserved_body(kind, body, &front_end.memory, reserved);
        show(&got, settings.latest, &preconditions, respond)
    };
    front_end.count_get(waits, answer).await
}

impl KeyGetQuery {
    fn apply(&self, mut get: Get) -> Result<Get, Early> {
        if let Some(n) = self.n {
            get = get.n(n);
        }
        if let Some(r) = self.r {
            get = get.r(r);
        }
        if let Some(name) = &self.scope {
            get = get.scope(scope(name)?);
        }
        if let Some(Flag(sloppy)) = self.sloppy {
            get = get.sloppy(sloppy);
        }
        Ok(get)
    }
}

fn context_to_await(front_end: &FrontEnd, head: &Parts, key: &[u8], after: &str) -> Result<Context, Early> {
    if after != IN_HEADER {
        return checked_context(front_end, key, "after", after);
    }
    let text = syntax::joined(&head.headers, CONTEXT.as_str());
    let text = text.ok_or_else(|| usage("with after=header, send the context in the header DKVS-Context"))?;
    checked_context(front_end, key, "DKVS-Context", &text)
}

fn show(
    got: &Got,
    Flag(wants_latest): Flag,
    preconditions: &Preconditions,
    respond: impl FnOnce(&'static str, Bytes) -> Result<Early, Early>,
) -> Result<Early, Early> {
    let value = if wants_latest { Ok(got.latest()) } else { got.value() };
    let tag = got.id();
    let (outcome, mut answer) = match value {
        Ok(Some(_)) if preconditions.exclude(&tag) => {
            refused(StatusCode::PRECONDITION_FAILED, "usage", "If-Match does not name the ETag of the value")
        }
        Ok(Some(_)) if preconditions.know(&tag) => (Outcome::Ok, StatusCode::NOT_MODIFIED.into_response()),
        Ok(Some(value)) => respond(VALUE_TYPE, value.clone())?,
        Ok(None) => no_value(),
        Err(_) => {
            let mut body = siblings(got);
            body["ok"] = false.into();
            body["kind"] = "siblings".into();
            body["error"] = HAS_SIBLINGS.into();
            let (outcome, mut answer) = respond("application/json", body.to_string().into())?;
            *answer.status_mut() = StatusCode::CONFLICT;
            (outcome, answer)
        }
    };
    add_etag(&mut answer, tag);
    add_expiry(&mut answer, expiry(got));
    add_context(&mut answer, got.context());
    add_stand_ins(&mut answer, got.stand_ins());
    Ok((outcome, answer))
}

/// When the last of the key's values expires, so that a merge with this expiry ends none of them early.
fn expiry(got: &Got) -> Option<u64> {
    let values = got.versions().iter().filter(|version| version.value.is_some());
    values.map(|version| version.expires).max_by_key(|expires| expires.unwrap_or(u64::MAX))?
}

impl Event for Got {
    fn id(&self) -> String {
        self.cursor().to_string()
    }

    fn data(&self) -> Json_ {
        let mut data = siblings(self);
        data["found"] = (self.live() > 0).into();
        data
    }

    fn values_len(&self) -> usize {
        self.siblings().iter().flatten().map(Bytes::len).sum()
    }
}

/// All siblings, latest first.
pub(crate) fn siblings(got: &Got) -> Json_ {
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
    let mut all = json!({ "ok": true, "siblings": values.len(), "context": context_text(got.context()) });
    // The values are moved in afterwards, because `json!` would copy them.
    all["values"] = values.into();
    all
}

// ----------------------------------------------------------------------------------------- put and delete

pub(crate) async fn put(
    State(front_end): State<Arc<FrontEnd>>,
    query: Result<Query<KeyWriteQuery>, QueryRejection>,
    request: Request,
) -> Response {
    let answer = async {
        let (head, body) = request.into_parts();
        let key = quorum_key_in(&head.uri)?;
        front_end.count_quorum_key(&key);
        let settings = settings(query)?;
        check_unconditional(&head.headers)?;
        let context = context(&front_end, &head, &key, settings.overwrite)?;
        let (value, _permit) =
            request::value(body, &front_end.memory, front_end.value_len_max, "value_len_max").await?;
        write(&head, settings.apply(front_end.client.put(key, value), context)?).await
    };
    front_end.count(Operation::Put, answer).await
}

pub(crate) async fn delete(
    State(front_end): State<Arc<FrontEnd>>,
    query: Result<Query<KeyWriteQuery>, QueryRejection>,
    head: Parts,
) -> Response {
    let answer = async {
        let key = quorum_key_in(&head.uri)?;
        front_end.count_quorum_key(&key);
        let settings = settings(query)?;
        if settings.ttl.is_some() || settings.expires_ms.is_some() {
            return Err(usage("a deletion does not expire: leave out ttl and expires_ms"));
        }
        check_unconditional(&head.headers)?;
        let context = context(&front_end, &head, &key, settings.overwrite)?;
        write(&head, settings.apply(front_end.client.delete(key), context)?).await
    };
    front_end.count(Operation::Delete, answer).await
}

impl KeyWriteQuery {
    pub(crate) fn apply(&self, mut put: Put, context: Option<Context>) -> Result<Put, Early> {
        request::check_one_expiry(self.ttl, self.expires_ms)?;
        if let Some(ttl) = request::ttl(self.ttl)? {
            put = put.ttl(ttl);
        }
        if let Some(time) = self.expires_ms {
            put = put.expires_at(time);
        }
        if let Some(n) = self.n {
            put = put.n(n);
        }
        if let Some(w) = self.w {
            put = put.w(w);
        }
        if let Some(name) = &self.scope {
            put = put.scope(scope(name)?);
        }
        if let Some(Flag(sloppy)) = self.sloppy {
            put = put.sloppy(sloppy);
        }
        if let Some(level) = self.durability {
            put = put.durability(level);
        }
        if let Some(context) = context {
            put = put.context(&context);
        }
        Ok(put)
    }
}

async fn write(head: &Parts, put: Put) -> Result<Early, Early> {
    let written = timeout::apply(head, put, Put::timeout).await.map_err(|failure| error(&failure))?;
    let mut answer = StatusCode::NO_CONTENT.into_response();
    add_context(&mut answer, written.context());
    add_stand_ins(&mut answer, written.stand_ins());
    Ok((Outcome::Ok, answer))
}

/// Refuses conditional and partial writes. Ignoring such a header would destroy a value that the client means to keep.
pub(crate) fn check_unconditional(headers: &HeaderMap) -> Result<(), Early> {
    let has = |name: &&str| headers.contains_key(*name);
    if let Some(name) = ["If-Match", "If-None-Match", "If-Unmodified-Since"].into_iter().find(has) {
        return Err(usage(&format!(
            "{name} is not supported for writes, because a quorum cannot compare and set; nothing was written. Send \
             the DKVS-Context of a get instead: the write then replaces only the values of that get. Or use \
             /v2/registers, which can compare and set"
        )));
    }
    check_whole(headers)
}

/// The causal context of a write. `None` replaces all values.
///
/// A script whose get has failed sends no header, or an empty one. That must not destroy what others wrote.
fn context(
    front_end: &FrontEnd,
    head: &Parts,
    key: &[u8],
    Flag(overwrites): Flag,
) -> Result<Option<Context>, Early> {
    match syntax::joined(&head.headers, CONTEXT.as_str()) {
        Some(_) if overwrites => {
            Err(usage("send either DKVS-Context or ?overwrite, not both; nothing was written"))
        }
        Some(text) => checked_context(front_end, key, "DKVS-Context", &text).map(Some),
        None if overwrites => Ok(None),
        None => {
            let reason = "nothing was written: say which values this replaces. Add ?overwrite to replace all, or send \
                          the header DKVS-Context of a get to replace only those that it has found";
            Err(refused(StatusCode::PRECONDITION_REQUIRED, "usage", reason))
        }
    }
}

pub(crate) fn checked_context(
    front_end: &FrontEnd,
    key: &[u8],
    source: &str,
    text: &str,
) -> Result<Context, Early> {
    if text == NO_CONTEXT {
        return Ok(Context::default());
    } else if text.is_empty() {
        return Err(usage(&format!(
            "{source} is empty, which no answer's context is: check that the get has succeeded"
        )));
    }
    let contexts = front_end.credentials.contexts();
    text.parse().ok().filter(|context: &Context| contexts.decode(key, context.as_bytes()).is_ok()).ok_or_else(|| {
        usage(&format!(
            "{source} is corrupt, too old, or of another key: get the key again, and send the context of that answer \
             unchanged"
        ))
    })
}
