//! `/v2/browse`: lists and opens keys of every kind, for the live page and for other tools that people look at.
//!
//! The key is in the query. A browser would resolve `..` in a path, and a register's key may be empty.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use dkvs::Operation;
use dkvs::browse::{Browser, Paging};
use dkvs_json::{SummaryJson, contents_json};
use dkvs_metrics::Permit;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::FrontEnd;
use crate::answer::{Early, error, no_value, refused, usage, with_body};
use crate::api::Api;
use crate::request::{bytes_in_query, settings};
use crate::syntax::Flag;

/// The requests that a front end works on at once. Each may scan many keys, and applications must not wait for that.
pub(crate) const AT_ONCE_MAX: usize = 2;

/// How long the others wait for a permit.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Servers that take longer are left out of the estimates.
const COUNTS_TIME_MAX: Duration = Duration::from_millis(500);

const LIMIT_DEFAULT: usize = 50;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct BrowseQuery {
    prefix: Option<String>,
    pattern: Option<String>,
    key: Option<String>,
    element: Option<String>,
    #[serde(default)]
    reverse: Flag,
    cursor: Option<String>,
    limit: Option<usize>,
}

/// Estimates the number of keys in each database that has any.
pub(crate) async fn databases(State(front_end): State<Arc<FrontEnd>>) -> Response {
    let client = &front_end.client;
    // An idle front end may not know the cluster's protocol yet.
    let _ = timeout(COUNTS_TIME_MAX, client.refresh()).await;
    let databases = client.register_counts(COUNTS_TIME_MAX).await.map(|counts| {
        let used = counts.into_iter().enumerate().filter(|(_, keys)| *keys > 0);
        Value::from_iter(used.map(|(db, keys)| json!({ "db": db, "keys": keys })))
    });
    crate::json(
        json!({ "ok": true, "redis_db0": client.redis_db0().name(), "databases": databases }).to_string(),
    )
}

pub(crate) async fn list(
    State(front_end): State<Arc<FrontEnd>>,
    uri: Uri,
    query: Result<Query<BrowseQuery>, QueryRejection>,
) -> Response {
    let answer = async {
        let browser = browser_in(&front_end, &uri)?;
        let BrowseQuery { key: None, element: None, reverse: Flag(false), cursor, limit, .. } =
            settings(query)?
        else {
            return Err(usage(
                "key, element and reverse are not for lists: to open a key, add /value to the path",
            ));
        };
        let prefix = bytes_in_query(&uri, "prefix").unwrap_or_default();
        let pattern = bytes_in_query(&uri, "pattern");
        if pattern.is_some() && !prefix.is_empty() {
            return Err(usage("give either prefix or pattern: the pattern `user:*` has the prefix `user:`"));
        }
        let limit = limit.unwrap_or(LIMIT_DEFAULT);
        let _permit = await_permit(&front_end).await?;
        let page = match &pattern {
            Some(pattern) => browser.list_matching(pattern, cursor.as_deref(), limit).await,
            None => browser.list(&prefix, cursor.as_deref(), limit).await,
        };
        let page = page.map_err(|failure| error(&failure))?;
        let keys = Vec::from_iter(page.keys.iter().map(SummaryJson::of));
        done(&front_end, json!({ "keys": keys, "scanned": page.scanned, "next": page.next }))
    };
    front_end.count(Operation::List, answer).await
}

pub(crate) async fn open(
    State(front_end): State<Arc<FrontEnd>>,
    uri: Uri,
    query: Result<Query<BrowseQuery>, QueryRejection>,
) -> Response {
    let answer = async {
        let browser = browser_in(&front_end, &uri)?;
        let BrowseQuery { prefix: None, pattern: None, reverse, cursor, limit, .. } = settings(query)? else {
            return Err(usage(
                "prefix and pattern are for lists: leave them out, or remove /value from the path",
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
        done(&front_end, contents_json(&page))
    };
    front_end.count(Operation::List, answer).await
}

fn browser_in(front_end: &FrontEnd, uri: &Uri) -> Result<Browser, Early> {
    let rest = Api::rest_of(uri.path(), "/browse/").unwrap_or_default();
    let space = rest.strip_suffix("/value").unwrap_or(rest).parse().map_err(|wrong| error(&wrong))?;
    Ok(front_end.client.browse(space))
}

async fn await_permit(front_end: &FrontEnd) -> Result<Permit, Early> {
    let busy =
        |_| refused(StatusCode::SERVICE_UNAVAILABLE, "refused", "too many others are browsing; try again");
    timeout(WAIT_MAX, front_end.browsers.take(1)).await.map_err(busy)
}

/// Adds the server's time, so that a TTL does not depend on the reader's clock.
fn done(front_end: &FrontEnd, mut body: Value) -> Result<Early, Early> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    body["ok"] = true.into();
    body["now_ms"] = u64::try_from(now.as_millis()).unwrap_or(u64::MAX).into();
    with_body("application/json", body.to_string().into(), &front_end.memory)
}
