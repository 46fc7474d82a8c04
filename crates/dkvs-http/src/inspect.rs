//! `/v2/status`, `/v2/ring` and `/v2/explain/{key}`: the state of the cluster, as JSON.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::Uri;
use axum::response::Response;
use bytes::Bytes;
use dkvs::servers::ServerEntry;
use dkvs::{Client, Partition, check_key};
use dkvs_browse::Space;
use dkvs_core::numbering;
use dkvs_core::ring::position::PARTITIONS;
use dkvs_json::{Copies, DatacenterJson, ServerJson};
use futures::future::join3;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::answer::{Early, error, usage};
use crate::request::{self, bytes_in_query, item_name, rest_of, settings};
use crate::{FrontEnd, inspect_registers, json};

/// `/v2/ring` omits the virtual nodes if there are more than this, which no screen could show.
const NODES_SHOWN_MAX: usize = 16_384;

/// A server that does not answer within this time is reported as down. The live page asks again to confirm.
const STATUS_TIME_MAX: Duration = Duration::from_millis(500);

// ---------------------------------------------------------------------------------------------------- status

/// Queries all servers concurrently, with a short timeout.
pub(crate) async fn status(State(front_end): State<Arc<FrontEnd>>) -> Json<Value> {
    let client = &front_end.client;
    let registers = inspect_registers::statuses(client, STATUS_TIME_MAX);
    let bundles = inspect_registers::bundles(client, STATUS_TIME_MAX);
    let ((ring, reports), registers, bundles) =
        join3(client.health(STATUS_TIME_MAX), registers, bundles).await;
    let change = if ring.is_changing() { change(client).await } else { Value::Null };
    let servers = ring.servers().iter().zip(&reports);
    let servers: Vec<_> = servers
        .map(|(entry, report)| ServerJson::of(&ring, entry, report, registers.get(&entry.name)))
        .collect();
    Json(json!({
        "ok": reports.iter().any(|report| report.status.is_ok()),
        "ring": ring.id().to_string(),
        "change": change,
        "has_registers": client.has_registers(),
        "redis_db0": client.numbering().name(),
        "datacenter": client.datacenter(),
        "datacenters": DatacenterJson::all(&ring, &reports),
        "bundles": bundles,
        "servers": servers,
    }))
}

/// Progress of the membership change; null if it is unknown or has just ended.
async fn change(client: &Client) -> Value {
    let Ok(Ok(status)) = timeout(STATUS_TIME_MAX, client.cluster()).await else { return Value::Null };
    if status.view.new.is_none() {
        return Value::Null;
    }
    json!({
        "epoch": status.view.epoch,
        "joining": status.joining().map(ToString::to_string).collect::<Vec<_>>(),
        "leaving": status.leaving().map(ToString::to_string).collect::<Vec<_>>(),
        "waits_for": status.waits_for().map(ToString::to_string).collect::<Vec<_>>(),
        "partitions_left": status.left(),
    })
}

// ------------------------------------------------------------------------------------------------------ ring

pub(crate) async fn ring(State(front_end): State<Arc<FrontEnd>>) -> Response {
    // An idle front end may have missed a membership change. If the refresh fails, serve the ring it has.
    let _ = timeout(STATUS_TIME_MAX, front_end.client.refresh()).await;
    let id = front_end.client.ring().id();
    let mut last = front_end.ring.lock();
    let text = match last.take() {
        Some((of, text)) if of == id => text,
        _ => ring_json(&front_end.client),
    };
    *last = Some((id, text.clone()));
    drop(last);
    json(text)
}

/// The ring as JSON. `share` is the fraction of keys for which a server heads the preference list, and `owned` the
/// fraction for which it is any of the N owners.
fn ring_json(client: &Client) -> String {
    let ring = client.ring();
    let quorum = client.quorum(None, None, None);
    let (n, r, w) = quorum.map_or((1, 1, 1), |quorum| (quorum.n(), quorum.r(), quorum.w()));
    let mut headed = vec![0.0_f64; ring.servers().len()];
    for partition in Partition::all() {
        headed[ring.owners(partition, 1)[0].as_usize()] += 1.0 / PARTITIONS as f64;
    }
    let rounded = |part: f64| (part * 1e4).round() / 1e4;
    let server = |((entry, share), owned): ((&ServerEntry, f64), f64)| {
        let name = entry.name.to_string();
        let nodes = entry.nodes;
        json!({ "server": name, "nodes": nodes, "share": rounded(share), "owned": rounded(owned) })
    };
    let servers: Vec<Value> = ring.servers().iter().zip(headed).zip(ring.shares()).map(server).collect();
    let node = |node: &dkvs::Node| {
        let server = ring.servers()[node.server].name.to_string();
        json!({ "token": node.token.to_string(), "server": server })
    };
    let is_short = ring.nodes().len() <= NODES_SHOWN_MAX;
    let nodes: Vec<Value> = if is_short { ring.nodes().iter().map(node).collect() } else { Vec::new() };
    let left_out = ring.nodes().len() - nodes.len();
    json!({
        "ok": true,
        "ring": ring.id().to_string(),
        "n": n,
        "r": r,
        "w": w,
        "servers": servers,
        "nodes": nodes,
        "nodes_left_out": left_out,
    })
    .to_string()
}

// --------------------------------------------------------------------------------------------------- explain

#[derive(Debug, Deserialize)]
pub(crate) struct Explaining {
    /// If present, the key is in the database with this number.
    db: Option<String>,
    /// If present, the key is the partition key of an item.
    sort: Option<String>,
}

pub(crate) async fn explain(
    State(front_end): State<Arc<FrontEnd>>,
    uri: Uri,
    query: Result<Query<Explaining>, QueryRejection>,
) -> Result<Json<Value>, Response> {
    let answer = |(_, answer): Early| answer;
    let client = &front_end.client;
    let Explaining { db, sort } = settings(query).map_err(answer)?;
    let key = match rest_of(uri.path(), "/explain/") {
        Some(escaped) => request::key(escaped).map_err(answer)?,
        None => bytes_in_query(&uri, "key").ok_or_else(|| answer(usage("the parameter `key` is missing")))?,
    };
    let sort_key = sort.and(bytes_in_query(&uri, "sort"));
    if let Some(db) = db {
        if sort_key.is_some() {
            return Err(answer(usage("a register has no sort key: leave out db or sort")));
        }
        let number = numbering::parse(&db).map_err(|wrong| answer(usage(&wrong.to_string())))?;
        let space = Space::numbered(client, number).await.map_err(|wrong| answer(error(&wrong)))?;
        if let Space::Database(stored) = space {
            return Ok(Json(inspect_registers::explain(client, number, stored, key).await));
        }
    }
    let name = if let Some(sort_key) = sort_key {
        item_name(&key, &sort_key).map_err(answer)?
    } else {
        check_key(&key).map_err(|wrong| answer(error(&wrong)))?;
        key
    };
    Ok(Json(explain_key(client, name).await))
}

async fn explain_key(client: &Client, key: Bytes) -> Value {
    let copies = Copies::ask(client, &key, client.ring().copies()).await;
    let mut json = json!(copies.json());
    json["ok"] = copies.has_answer().into();
    json
}
