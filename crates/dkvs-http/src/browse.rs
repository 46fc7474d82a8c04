//! `/v2/browse`: lists and opens keys of every kind, for the live page and for other tools that people look at.
//!
//! The key is in the query. A browser would resolve `..` in a path, and a register's key may be empty.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use dkvs::{Bytes, Operation};
use dkvs_auth::DatabaseLimit;
use dkvs_browse::{Browser, Contents, ContentsPage, Names, Paging, Search, Space, SummaryPage};
use dkvs_commands::ReadableBytes;
use dkvs_core::keyspace::Keyspace;
use dkvs_core::numbering::NUMBER_MAX;
use dkvs_json::{Cuts, SummaryJson, contents_json};
use dkvs_metrics::Permit;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::FrontEnd;
use crate::answer::{Early, error, no_value, refused, usage};
use crate::request::{bytes_in_query, rest_of, settings};
use crate::syntax::Flag;
use crate::value_body::with_body;

/// A front end works on this many requests at once. Each may scan many keys, and applications must not wait for that.
pub(crate) const AT_ONCE_MAX: usize = 2;

/// Further requests wait this long for a permit.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Servers that take longer are left out of the estimates.
const COUNTS_TIME_MAX: Duration = Duration::from_millis(500);

const LIMIT_DEFAULT: usize = 50;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct BrowseQuery {
    prefix: Option<String>,
    pattern: Option<String>,
    kind: Option<String>,
    #[serde(default)]
    group: Flag,
    key: Option<String>,
    element: Option<String>,
    #[serde(default)]
    reverse: Flag,
    #[serde(default)]
    whole: Flag,
    raw: Option<usize>,
    cursor: Option<String>,
    limit: Option<usize>,
}

/// Estimates the number of keys in each database that has any, and tells a limited credential which ones it may open.
pub(crate) async fn databases(
    State(front_end): State<Arc<FrontEnd>>,
    limit: Option<Extension<DatabaseLimit>>,
) -> Response {
    let client = &front_end.client;
    // An idle front end may not know the cluster's protocol yet.
    let _ = timeout(COUNTS_TIME_MAX, client.refresh()).await;
    let numbering = client.numbering();
    let is_allowed = |keyspace| limit.is_none_or(|limit| limit.allows(keyspace));
    let databases = client.driver().register_counts(COUNTS_TIME_MAX).await.map(|counts| {
        let if_used = |(number, keyspace): (u8, Keyspace)| {
            let keys = counts.get(usize::from(keyspace.db())).filter(|keys| **keys > 0)?;
            Some(json!({ "db": number, "keys": keys }))
        };
        let counted = numbering
            .databases()
            .filter(|(_, keyspace)| *keyspace != Keyspace::Quorum && is_allowed(*keyspace));
        Value::from_iter(counted.filter_map(if_used))
    });
    let allowed =
        limit.map(|limit| Vec::from_iter((0..=NUMBER_MAX).filter(|number| limit.allows_number(*number))));
    let overview =
        json!({ "ok": true, "redis_db0": numbering.name(), "databases": databases, "allowed": allowed });
    crate::json(overview.to_string())
}

pub(crate) async fn list(
    State(front_end): State<Arc<FrontEnd>>,
    uri: Uri,
    query: Result<Query<BrowseQuery>, QueryRejection>,
) -> Response {
    let answer = async {
        let browser = browser_in(&front_end, &uri).await?;
        let BrowseQuery {
            key: None,
            element: None,
            reverse: Flag(false),
            whole: Flag(false),
            raw: None,
            kind,
            group,
            cursor,
            limit,
            ..
        } = settings(query)?
        else {
            return Err(usage(
                "key, element, reverse, whole and raw are not for lists: to open a key, add /value to the path",
            ));
        };
        let prefix = bytes_in_query(&uri, "prefix").unwrap_or_default();
        let pattern = bytes_in_query(&uri, "pattern");
        if pattern.is_some() && !prefix.is_empty() {
            return Err(usage("give either prefix or pattern: the pattern `user:*` has the prefix `user:`"));
        }
        let names = match (&pattern, group.0) {
            (None, false) => Names::Prefix(&prefix),
            (None, true) => Names::Grouped(&prefix),
            (Some(pattern), false) => Names::Pattern(pattern),
            (Some(_), true) => {
                return Err(usage("groups begin after a prefix: give one in place of the pattern"));
            }
        };
        let kind = kind.map(|name| name.parse()).transpose().map_err(|wrong| error(&wrong))?;
        let limit = limit.unwrap_or(LIMIT_DEFAULT);
        let _permit = await_permit(&front_end).await?;
        let page = browser.search(Search { names, kind }, cursor.as_deref(), limit).await;
        let page = page.map_err(|failure| error(&failure))?;
        done(&front_end, list_json(&page, group.0))
    };
    front_end.count(Operation::List, answer).await
}

pub(crate) async fn open(
    State(front_end): State<Arc<FrontEnd>>,
    uri: Uri,
    query: Result<Query<BrowseQuery>, QueryRejection>,
) -> Response {
    let answer = async {
        let browser = browser_in(&front_end, &uri).await?;
        let BrowseQuery {
            prefix: None,
            pattern: None,
            kind: None,
            group: Flag(false),
            reverse,
            whole,
            raw,
            cursor,
            limit,
            ..
        } = settings(query)?
        else {
            return Err(usage(
                "prefix, pattern, kind and group are for lists: leave them out, or remove /value from the path",
            ));
        };
        let key = bytes_in_query(&uri, "key").ok_or_else(|| usage("the parameter `key` is missing"))?;
        let element = bytes_in_query(&uri, "element");
        let paging = Paging {
            cursor: cursor.as_deref(),
            limit: limit.unwrap_or(LIMIT_DEFAULT),
            reverse: reverse.0,
            element: element.as_ref(),
        };
        let _permit = await_permit(&front_end).await?;
        let page = browser.open_page(key, paging).await;
        let page = page.map_err(|failure| error(&failure))?.ok_or_else(no_value)?;
        match raw {
            Some(place) => with_body("application/octet-stream", raw_value(&page, place)?, &front_end.memory),
            None => {
                done(&front_end, contents_json(&page, if whole.0 { Cuts::NONE } else { Cuts::FOR_DISPLAY }))
            }
        }
    };
    front_end.count(Operation::List, answer).await
}

fn list_json(page: &SummaryPage, is_grouped: bool) -> Value {
    let keys = Vec::from_iter(page.keys.iter().map(SummaryJson::of));
    let mut body = json!({ "keys": keys, "scanned": page.scanned, "next": page.next });
    if is_grouped {
        let groups = page.groups.iter();
        body["groups"] = groups
            .map(|(prefix, count)| json!({ "prefix": ReadableBytes(prefix), "count": count }))
            .collect();
        body["keys_left_out"] = page.keys_left_out.into();
    }
    body
}

/// Returns the bytes of a string's sibling. The latest has place 0.
fn raw_value(page: &ContentsPage, place: usize) -> Result<Bytes, Early> {
    let Contents::Values(siblings) = &page.contents else {
        return Err(usage("only strings and counters have raw bytes: read other kinds with `whole`"));
    };
    siblings.get(place).and_then(|sibling| sibling.value.clone()).ok_or_else(no_value)
}

async fn browser_in(front_end: &FrontEnd, uri: &Uri) -> Result<Browser, Early> {
    let rest = rest_of(uri.path(), "/browse/").unwrap_or_default();
    let name = rest.strip_suffix("/value").unwrap_or(rest);
    let space = Space::named(&front_end.client, name).await.map_err(|wrong| error(&wrong))?;
    Ok(Browser::new(&front_end.client, space))
}

async fn await_permit(front_end: &FrontEnd) -> Result<Permit, Early> {
    let busy =
        |_| refused(StatusCode::SERVICE_UNAVAILABLE, "refused", "too many others are browsing; try again");
    timeout(WAIT_MAX, front_end.browsers.take(1)).await.map_err(busy)
}

/// Adds the cluster's time, so that a TTL does not depend on the reader's clock.
fn done(front_end: &FrontEnd, mut body: Value) -> Result<Early, Early> {
    body["ok"] = true.into();
    body["now_ms"] = front_end.client.driver().wall_ms().into();
    with_body("application/json", body.to_string().into(), &front_end.memory)
}
