//! `/v2/counters/{key}`, `/v2/sets/{key}` and `/v2/hashes/{key}`: quorum keys that merge.
//!
//! Their changes need no context. They are POSTs, because no proxy may repeat an increment.

use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request, State};
use axum::http::HeaderMap;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use dkvs::register::{Collection, VALUE_LEN_MAX};
use dkvs::{Bytes, Durability, Error, MergingKey, Operation};
use dkvs_commands::Readable;
use dkvs_metrics::Outcome;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::answer::{CONTEXT, Early, error, usage};
use crate::json_body::{Checked, NoString, Text, parsed};
use crate::keys::{check_unconditional, scope};
use crate::request::{self, rest_of, settings};
use crate::value_body::with_body;
use crate::{FrontEnd, timeout};

/// The longest body. The largest change fits, even in base64.
const BODY_LEN_MAX: usize = 2 * VALUE_LEN_MAX;

/// Query parameters.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Options {
    n: Option<usize>,
    r: Option<usize>,
    scope: Option<String>,
    // Only for changes.
    w: Option<usize>,
    durability: Option<Durability>,
    ttl: Option<f64>,
}

#[derive(Clone, Copy)]
enum Type {
    Counter,
    Set,
    Hash,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum CounterChange {
    Add(NoString<i64>),
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum SetChange<T> {
    Add(NoString<Vec<T>>),
    Remove(NoString<Vec<T>>),
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum HashChange<T> {
    Set(NoString<Vec<NoString<(T, T)>>>),
    Add(NoString<(T, NoString<i64>)>),
    Remove(NoString<Vec<T>>),
}

pub(crate) async fn get(
    State(front_end): State<Arc<FrontEnd>>,
    query: Result<Query<Options>, QueryRejection>,
    head: Parts,
) -> Response {
    let answer = async {
        let options = settings(query)?;
        if options.w.is_some() || options.durability.is_some() || options.ttl.is_some() {
            return Err(usage("w, durability and ttl are for changes: leave them out"));
        }
        let elements = |collection| json!({ "ok": true, "elements": Readable(&collection) }).to_string();
        // The JSON is formatted by hand, because a `Value` holds no number beyond 64 bits.
        let wide_sum = |sum: i128| format!(r#"{{"ok":true,"sum":{sum}}}"#);
        let found = match options.open(&front_end, &head)? {
            (Type::Counter, key) => key.wide_count().await.map(wide_sum),
            (Type::Set, key) => key.members().await.map(Collection::Set).map(elements),
            (Type::Hash, key) => key.fields().await.map(Vec::from_iter).map(Collection::Hash).map(elements),
        };
        with_body("application/json", found.map_err(|failure| error(&failure))?.into(), &front_end.memory)
    };
    front_end.count(Operation::Get, answer).await
}

pub(crate) async fn change(
    State(front_end): State<Arc<FrontEnd>>,
    query: Result<Query<Options>, QueryRejection>,
    request: Request,
) -> Response {
    let answer = async {
        let (head, body) = request.into_parts();
        check_headers(&head.headers)?;
        let (kind, key) = settings(query)?.open(&front_end, &head)?;
        let (body, _permit) = request::value(body, &front_end.memory, BODY_LEN_MAX, "a change").await?;
        changed(match kind {
            Type::Counter => {
                let CounterChange::Add(NoString(by)) = parsed(&body, r#"{"add": NUMBER}"#)?;
                key.add(by).await.map(sum)
            }
            Type::Set => {
                let forms = r#"{"add": [MEMBER, …]} or {"remove": [MEMBER, …]}"#;
                // The first pass keeps nothing, so an invalid body is refused before its elements take memory.
                parsed::<SetChange<Checked<Text>>>(&body, forms)?;
                match parsed(&body, forms)? {
                    SetChange::Add(members) => key.add_members(names(members)?).await.map(count),
                    SetChange::Remove(members) => key.remove_members(names(members)?).await.map(count),
                }
            }
            Type::Hash => {
                let forms =
                    r#"{"set": [[FIELD, VALUE], …]}, {"add": [FIELD, NUMBER]} or {"remove": [FIELD, …]}"#;
                parsed::<HashChange<Checked<Text>>>(&body, forms)?;
                match parsed::<HashChange<Text>>(&body, forms)? {
                    HashChange::Set(fields) => key.set_fields(pairs(fields)?).await.map(count),
                    HashChange::Add(NoString((field, by))) => {
                        key.add_to_field(field.into_bytes("the field")?, by.0).await.map(sum)
                    }
                    HashChange::Remove(fields) => key.remove_fields(names(fields)?).await.map(count),
                }
            }
        })
    };
    front_end.count(Operation::Put, answer).await
}

pub(crate) async fn delete(
    State(front_end): State<Arc<FrontEnd>>,
    query: Result<Query<Options>, QueryRejection>,
    head: Parts,
) -> Response {
    let answer = async {
        check_headers(&head.headers)?;
        let (_, key) = settings(query)?.open(&front_end, &head)?;
        changed(key.delete().await.map(u64::from).map(count))
    };
    front_end.count(Operation::Delete, answer).await
}

impl Options {
    fn open(self, front_end: &FrontEnd, head: &Parts) -> Result<(Type, MergingKey), Early> {
        let routes = [("/counters/", Type::Counter), ("/sets/", Type::Set), ("/hashes/", Type::Hash)];
        let found =
            routes.into_iter().find_map(|(route, kind)| Some((kind, rest_of(head.uri.path(), route)?)));
        let (kind, escaped) = found.expect("only these routes lead here");
        let name = request::key(escaped)?;
        front_end.count_quorum_key(&name);
        let mut key = front_end.client.merging(name).n(self.n).r(self.r).w(self.w);
        key = timeout::apply(head, key, MergingKey::timeout);
        if let Some(name) = &self.scope {
            key = key.scope(scope(name)?);
        }
        if let Some(level) = self.durability {
            key = key.durability(level);
        }
        Ok((kind, key.ttl(request::ttl(self.ttl)?)))
    }
}

/// Refuses headers that a client could mistake for a precondition or a protection against duplicates.
fn check_headers(headers: &HeaderMap) -> Result<(), Early> {
    if headers.contains_key(CONTEXT) || headers.contains_key("DKVS-Operation") {
        return Err(usage("a key that merges takes no DKVS-Context or DKVS-Operation; nothing was written"));
    }
    check_unconditional(headers)
}

fn names(NoString(names): NoString<Vec<Text>>) -> Result<Vec<Bytes>, Early> {
    names.into_iter().map(|name| name.into_bytes("a name")).collect()
}

fn pairs(NoString(fields): NoString<Vec<NoString<(Text, Text)>>>) -> Result<Vec<(Bytes, Bytes)>, Early> {
    fields
        .into_iter()
        .map(|NoString((field, value))| Ok((field.into_bytes("a field")?, value.into_bytes("a value")?)))
        .collect()
}

fn sum(sum: i64) -> Value {
    json!({ "ok": true, "sum": sum })
}

fn count(count: u64) -> Value {
    json!({ "ok": true, "count": count })
}

fn changed(result: Result<Value, Error>) -> Result<Early, Early> {
    result.map(|body| (Outcome::Ok, Json(body).into_response())).map_err(|failure| error(&failure))
}
