//! `/v2/items/{partition}`: reads a range, deletes one, and puts many items. [`crate::keys`] serves a single item.
//!
//! These writes are not atomic. A write that has failed after a part of its work answers 504 (unknown outcome), since
//! every other failure promises that nothing was written.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use dkvs::items::{DeletedPage, Range};
use dkvs::{Bytes, Durability, Error, Operation, Put, Written};
use dkvs_metrics::Outcome;
use futures::{StreamExt, stream};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use crate::answer::{
    CONTEXT, Early, UNKNOWN, classify, context_text, error, error_json, failure, refused, usage, with_failure,
};
use crate::json_body::{Checked, NoString, Text, parsed};
use crate::keys::{KeyWriteQuery, check_unconditional, checked_context, scope};
use crate::range_json::page_json;
use crate::request::{self, bytes_in_query, item_name, rest_of, settings, unescaped};
use crate::syntax::Flag;
use crate::value_body::with_body;
use crate::{FrontEnd, timeout};

/// A range delete starts no further page after this time.
const DELETE_TIME: Duration = Duration::from_secs(1);

/// Extra time for a page's delete to report its own timeout, which is more informative than the request's.
const REPORT_TIME: Duration = Duration::from_millis(50);

/// The puts of one POST that are under way at once.
const PUTS_AT_ONCE: usize = 128;

/// The most items in one POST.
const PUT_ITEMS_MAX: usize = 1_000;

/// The body of a POST may be this long even if `value_len_max` is lower.
const PUT_LEN_MIN: usize = 1 << 20;

/// Query parameters of a range.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Ranging {
    prefix: Option<String>,
    min: Option<String>,
    above: Option<String>,
    max: Option<String>,
    below: Option<String>,
    reverse: Flag,
    limit: Option<usize>,
    cursor: Option<String>,
    n: Option<usize>,
    r: Option<usize>,
    scope: Option<String>,
    // Only for a delete.
    w: Option<usize>,
    durability: Option<Durability>,
    overwrite: Flag,
    /// Delete the whole partition, in place of bounds.
    all: Flag,
}

/// Narrows a range by a key.
type Bound = fn(Range, Bytes) -> Range;

impl Ranging {
    /// The bounds that are given, with their names and their exact bytes.
    fn bounds(&self, uri: &Uri) -> impl Iterator<Item = (&'static str, Bytes, Bound)> {
        let all: [(_, _, Bound); 5] = [
            ("prefix", &self.prefix, Range::prefix),
            ("min", &self.min, Range::min),
            ("above", &self.above, Range::above),
            ("max", &self.max, Range::max),
            ("below", &self.below, Range::below),
        ];
        let given = all.into_iter().filter(|(_, text, _)| text.is_some());
        given.filter_map(|(name, _, bound)| Some((name, bytes_in_query(uri, name)?, bound)))
    }

    fn range(&self, front_end: &FrontEnd, head: &Parts) -> Result<Range, Early> {
        let uri = &head.uri;
        let all = front_end.client.items(partition_key_in(uri)).range();
        let mut range = self.bounds(uri).fold(all, |range, (_, key, bound)| bound(range, key));
        if self.all.0 {
            range = range.all();
        }
        if self.reverse.0 {
            range = range.reverse();
        }
        if let Some(limit) = self.limit {
            range = range.limit(limit);
        }
        if let Some(text) = &self.cursor {
            range = range.cursor(text.parse().map_err(|wrong| usage(&format!("cursor is wrong: {wrong}")))?);
        }
        if let Some(n) = self.n {
            range = range.n(n);
        }
        if let Some(r) = self.r {
            range = range.r(r);
        }
        if let Some(name) = &self.scope {
            range = range.scope(scope(name)?);
        }
        if let Some(w) = self.w {
            range = range.w(w);
        }
        if let Some(level) = self.durability {
            range = range.durability(level);
        }
        Ok(timeout::apply(head, range, Range::timeout))
    }
}

fn partition_key_in(uri: &Uri) -> Bytes {
    unescaped(rest_of(uri.path(), "/items/").unwrap_or_default())
}

/// The failure of a write to many items, with one extra field. Its outcome is unknown if it `has_written` anything.
fn stopped(error: &Error, has_written: bool, reason: &str, field: &str, value: Value) -> Early {
    let (outcome, status, kind) =
        if has_written { (Outcome::Unknown, UNKNOWN, "unknown") } else { classify(error) };
    let mut body = failure(kind, reason);
    body[field] = value;
    (outcome, with_failure(status, body))
}

// ------------------------------------------------------------------------------------------------------ read

pub(crate) async fn range(
    State(front_end): State<Arc<FrontEnd>>,
    query: Result<Query<Ranging>, QueryRejection>,
    head: Parts,
) -> Response {
    let answer = async {
        let settings = settings(query)?;
        if settings.w.is_some() || settings.durability.is_some() || settings.overwrite.0 || settings.all.0 {
            return Err(usage("w, durability, overwrite and all are for DELETE: leave them out"));
        }
        let page = settings.range(&front_end, &head)?.page().await;
        let page = page.map_err(|failure| error(&failure))?;
        with_body("application/json", page_json(&page), &front_end.memory)
    };
    front_end.count(Operation::List, answer).await
}

// ---------------------------------------------------------------------------------------------------- delete

pub(crate) async fn delete_range(
    State(front_end): State<Arc<FrontEnd>>,
    query: Result<Query<Ranging>, QueryRejection>,
    head: Parts,
) -> Response {
    let answer = async {
        let settings = settings(query)?;
        check_without_context(&head)?;
        // A script with an unset variable must not delete the whole partition.
        if let Some((name, ..)) = settings.bounds(&head.uri).find(|(_, key, _)| key.is_empty()) {
            return Err(usage(&format!("{name} is empty: give a key, or leave it out; nothing was deleted")));
        }
        if !settings.overwrite.0 {
            let reason = "nothing was deleted: add ?overwrite to delete all values that the range has now";
            return Err(refused(StatusCode::PRECONDITION_REQUIRED, "usage", reason));
        }
        let has_bound = settings.bounds(&head.uri).next().is_some();
        if settings.all.0 && has_bound {
            return Err(usage("all deletes the whole partition, so it takes no bound; nothing was deleted"));
        }
        if !settings.all.0 && !has_bound && settings.limit.is_none() {
            return Err(usage(
                "nothing was deleted: give a bound or a limit, or add ?all to delete the whole partition",
            ));
        }
        delete_pages(settings.range(&front_end, &head)?, settings.limit, timeout::of(&head)).await
    };
    front_end.count(Operation::Delete, answer).await
}

async fn delete_pages(
    mut range: Range,
    limit: Option<usize>,
    time_max: Option<Duration>,
) -> Result<Early, Early> {
    let start = Instant::now();
    let paging_time = time_max.map_or(DELETE_TIME, |time_max| DELETE_TIME.min(time_max / 2));
    let mut all = 0;
    loop {
        let page = match time_max {
            Some(time_max) => timeout_at(start + time_max + REPORT_TIME, range.delete_page())
                .await
                .map_err(|_| out_of_time(all))?,
            None => range.delete_page().await,
        };
        let DeletedPage { deleted, next, .. } = page.map_err(|mut failed| {
            failed.deleted += all;
            stopped(&failed.error, failed.deleted > 0, &failed.to_string(), "deleted", failed.deleted.into())
        })?;
        all += deleted;
        let left = limit.map_or(usize::MAX, |limit| limit - all);
        match next {
            Some(next) if left > 0 && start.elapsed() < paging_time => range = range.cursor(next).limit(left),
            next => {
                let body = json!({ "ok": true, "deleted": all, "next": next.map(|next| next.to_string()) });
                return Ok((Outcome::Ok, Json(body).into_response()));
            }
        }
    }
}

fn out_of_time(deleted: usize) -> Early {
    let mut body =
        failure("unknown", "the time is up, and a part of the range may be deleted; repeat the request");
    body["deleted"] = deleted.into();
    (Outcome::Unknown, with_failure(UNKNOWN, body))
}

fn check_without_context(head: &Parts) -> Result<(), Early> {
    if head.headers.contains_key(CONTEXT) {
        return Err(usage("DKVS-Context is about one item, so leave it out here; nothing was written"));
    }
    check_unconditional(&head.headers)
}

// -------------------------------------------------------------------------------------------------- put many

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Many<I> {
    items: NoString<Vec<I>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewItem {
    sort: Text,
    value: Text,
    context: Option<String>,
}

pub(crate) async fn put_many(
    State(front_end): State<Arc<FrontEnd>>,
    query: Result<Query<KeyWriteQuery>, QueryRejection>,
    request: Request,
) -> Response {
    let answer = async {
        let (head, body) = request.into_parts();
        let settings = settings(query)?;
        check_without_context(&head)?;
        let len_max = front_end.value_len_max.max(PUT_LEN_MIN);
        let (body, _permit) = request::value(body, &front_end.memory, len_max, "a POST of items").await?;
        let puts = checked_puts(&front_end, &head, &settings, new_items(&body)?)?;
        Ok(report(&send_all(puts, timeout::of(&head)).await))
    };
    front_end.count(Operation::Put, answer).await
}

fn new_items(body: &[u8]) -> Result<Vec<NewItem>, Early> {
    let form = r#"{"items": [{"sort": …, "value": …}]}"#;
    let count = parsed::<Many<Checked<NoString<NewItem>>>>(body, form)?.items.0.len();
    if !(1..=PUT_ITEMS_MAX).contains(&count) {
        return Err(usage(&format!("there are {count} items: send 1 to {PUT_ITEMS_MAX} at once")));
    }
    Ok(parsed::<Many<NewItem>>(body, form)?.items.0)
}

/// Sends the puts, which all share `time_max`. If that is `None`, each has the default timeout.
async fn send_all(puts: Vec<Put>, time_max: Option<Duration>) -> Vec<Result<Written, Error>> {
    let start = Instant::now();
    let send = |put: Put| match time_max {
        Some(time_max) => put.timeout(time_max.saturating_sub(start.elapsed())).into_future(),
        None => put.into_future(),
    };
    stream::iter(puts).map(send).buffered(PUTS_AT_ONCE).collect().await
}

/// Checks all items before any is sent.
fn checked_puts(
    front_end: &FrontEnd,
    head: &Parts,
    settings: &KeyWriteQuery,
    items: Vec<NewItem>,
) -> Result<Vec<Put>, Early> {
    let partition_key = partition_key_in(&head.uri);
    let mut names = HashSet::new();
    let put = |(index, NewItem { sort, value, context })| {
        let field = |name| format!("items[{index}].{name}");
        let name = item_name(&partition_key, &sort.into_bytes(&field("sort"))?)?;
        if !names.insert(name.clone()) {
            return Err(usage(&format!("{} repeats an earlier one; nothing was written", field("sort"))));
        }
        if context.is_none() && !settings.overwrite.0 {
            let reason = format!("nothing was written: add ?overwrite, or give {}", field("context"));
            return Err(refused(StatusCode::PRECONDITION_REQUIRED, "usage", &reason));
        }
        let context = context.map(|text| checked_context(front_end, &name, &field("context"), &text));
        settings.apply(front_end.client.put(name, value.into_bytes(&field("value"))?), context.transpose()?)
    };
    items.into_iter().enumerate().map(put).collect()
}

/// The outcome of each put, in their order.
fn report(outcomes: &[Result<Written, Error>]) -> Early {
    let outcome_json = |outcome: &Result<Written, Error>| match outcome {
        Ok(written) => json!({ "ok": true, "context": context_text(written.context()) }),
        Err(error) => error_json(error),
    };
    let items: Value = outcomes.iter().map(outcome_json).collect();
    let errors: Vec<&Error> = outcomes.iter().filter_map(|outcome| outcome.as_ref().err()).collect();
    let Some(first) = errors.first() else {
        return (Outcome::Ok, Json(json!({ "ok": true, "items": items })).into_response());
    };
    let has_written = outcomes.iter().any(|outcome| matches!(outcome, Ok(_) | Err(Error::Unknown(_))));
    let reason = format!("{} of {} puts have failed. The first: {first}", errors.len(), outcomes.len());
    stopped(first, has_written, &reason, "items", items)
}
