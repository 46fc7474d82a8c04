//! `/v1/status`, `/v1/ring` and `/v1/explain/{key}`: the state of the cluster, as JSON.
//!
//! Servers and copies have the same fields as in `dkvs-client status --json` and `explain --json`.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::Uri;
use axum::response::Response;
use bytes::Bytes;
use dkvs::{
    Client, Dot, HintReport, KeyReport, Liveness, Partition, Peer, Position, RequestsReport, Ring,
    ServerHealth, ServerIndex, SiblingReport, SiblingState, Status,
};
use futures::future::{join, join_all};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::answer::Early;
use crate::request::{database, key_in, settings};
use crate::{FrontEnd, inspect_registers, json};

/// `/v1/ring` omits the virtual nodes if there are more than this, which no screen could show.
const NODES_SHOWN_MAX: usize = 16_384;

/// A server that does not answer within this time is reported as down. The live page asks again to confirm.
const STATUS_TIME_MAX: Duration = Duration::from_millis(500);

const PARTITIONS: f64 = 65_536.0;

fn name(ring: &Ring, server: ServerIndex) -> Option<String> {
    ring.servers().get(server).map(|entry| entry.name.to_string())
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

// ---------------------------------------------------------------------------------------------------- status

/// Queries all servers concurrently, with a short timeout.
pub(crate) async fn status(State(front_end): State<Arc<FrontEnd>>) -> Json<Value> {
    let client = &front_end.client;
    let registers = inspect_registers::statuses(client, STATUS_TIME_MAX);
    let ((ring, reports), mut registers) = join(client.health(STATUS_TIME_MAX), registers).await;
    let change = if ring.is_changing() { change(client).await } else { Value::Null };
    let server = |(server, report)| {
        let mut json = server_json(&ring, server, report);
        json["registers"] = registers.remove(&ring.servers()[server].name).into();
        json
    };
    let servers: Vec<Value> = ring.servers().indices().zip(&reports).map(server).collect();
    Json(json!({
        "ok": reports.iter().any(|report| report.status.is_ok()),
        "ring": ring.id().to_string(),
        "change": change,
        "has_registers": client.has_registers(),
        "redis_db0": client.redis_db0().name(),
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

fn server_json(
    ring: &Ring,
    server: ServerIndex,
    ServerHealth { health, status, .. }: &ServerHealth,
) -> Value {
    let mut json = status_json(ring, server, status);
    let health = health.as_ref().ok();
    json["health"] = health.map_or("down", |health| health.state.name()).into();
    json["health_reason"] = health.map(|health| &*health.reason).filter(|reason| !reason.is_empty()).into();
    json["health_advice"] = health.and_then(|health| health.state.advice()).into();
    json["takes_writes"] = health.is_some_and(|health| health.state.takes_writes()).into();
    json
}

fn status_json(ring: &Ring, server: ServerIndex, status: &Result<Status, dkvs::Error>) -> Value {
    let name = name(ring, server);
    let status = match status {
        Ok(status) => status,
        Err(error) => return json!({ "server": name, "state": "down", "error": error.to_string() }),
    };
    let peers: Vec<Value> = status.peers.iter().filter_map(|peer| peer_json(ring, peer)).collect();
    json!({
        "server": name,
        "state": "up",
        "version": status.version,
        "ring": status.ring,
        "uptime_ms": ms(status.uptime),
        "keys": status.keys,
        "tombstones": status.tombstones,
        "bytes": status.bytes,
        "data_dir": status.data_dir,
        "clock_skew_ms": ms(status.clock_skew),
        "junk_datagrams": status.junk_datagrams,
        "poisoned": status.poisoned,
        "disk_free": status.disk_free,
        "disk_free_min": status.disk_free_min,
        "damaged_found": status.damaged_found,
        "damaged_waiting": status.damaged_waiting,
        "scrubs": status.scrubs,
        "siblings_warned": status.siblings_warned,
        "partitions_unread": status.partitions_unread,
        "reaped": status.reaped,
        "longest_turn_us": u64::try_from(status.longest_turn.as_micros()).unwrap_or(u64::MAX),
        "converges_ms": status.converges.map(ms),
        "secret": status.secret,
        "secrets_shown": status.secrets_shown,
        "requests": status.requests.iter().map(requests_json).collect::<Vec<_>>(),
        "peers": peers,
    })
}

fn requests_json(report: &RequestsReport) -> Value {
    let RequestsReport { operation, ok, not_found, unknown, unavailable, refused, total_us, times } = report;
    json!({
        "operation": operation.name(),
        "ok": ok,
        "not_found": not_found,
        "unknown": unknown,
        "unavailable": unavailable,
        "refused": refused,
        "total_us": total_us,
        "times": times,
    })
}

/// Returns `None` if the peer is not on this client's ring.
fn peer_json(ring: &Ring, peer: &Peer) -> Option<Value> {
    let liveness = match peer.liveness {
        Liveness::Up => "up",
        Liveness::Suspect => "suspect",
        Liveness::Down => "down",
    };
    Some(json!({
        "server": name(ring, peer.server)?,
        "liveness": liveness,
        "since_ms": ms(peer.since),
        "reason": peer.reason,
        "hints": peer.hints,
        "hint_bytes": peer.hint_bytes,
        "agreed_ms": peer.agreed.map(ms),
        "differing_partitions": peer.differing_partitions,
        "records_moved": peer.records_moved,
    }))
}

// ------------------------------------------------------------------------------------------------------ ring

pub(crate) async fn ring(State(front_end): State<Arc<FrontEnd>>) -> Response {
    // An idle front end may have missed a membership change. If the refresh fails, serve the ring it has.
    let _ = timeout(STATUS_TIME_MAX, front_end.client.refresh()).await;
    let id = front_end.client.ring().id();
    let mut last = front_end.ring.lock().unwrap_or_else(PoisonError::into_inner);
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
    let n = client.quorum(None, None, None);
    let (n, r, w) = n.map_or((1, 1, 1), |quorum| (quorum.n(), quorum.r(), quorum.w()));
    let mut counts = vec![(0_u32, 0_u32); ring.servers().len()];
    for partition in (0..=u16::MAX).map(Partition::new) {
        for (place, owner) in ring.owners(partition, n).iter().enumerate() {
            let (first, all) = &mut counts[owner.as_usize()];
            *first += u32::from(place == 0);
            *all += 1;
        }
    }
    let part = |count| (f64::from(count) / PARTITIONS * 1e4).round() / 1e4;
    let server = |(entry, (first, all)): (&dkvs::servers::ServerEntry, &(u32, u32))| {
        let (name, nodes) = (entry.name.to_string(), entry.nodes);
        json!({ "server": name, "nodes": nodes, "share": part(*first), "owned": part(*all) })
    };
    let servers: Vec<Value> = ring.servers().iter().zip(&counts).map(server).collect();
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
    /// If present, the key is a register of this database.
    db: Option<String>,
}

pub(crate) async fn explain(
    State(front_end): State<Arc<FrontEnd>>,
    uri: Uri,
    query: Result<Query<Explaining>, QueryRejection>,
) -> Result<Json<Value>, Response> {
    let answer = |(_, answer): Early| answer;
    let key = key_in(&uri, "/v1/explain/").map_err(answer)?;
    Ok(Json(match settings(query).map_err(answer)?.db {
        Some(db) => inspect_registers::explain(&front_end.client, database(&db).map_err(answer)?, key).await,
        None => explain_key(&front_end.client, key).await,
    }))
}

/// Shows each owner's replica of the key, and the hints that other servers hold for it. Triggers no read repair.
async fn explain_key(client: &Client, key: Bytes) -> Value {
    let ring = client.ring();
    let n = client.quorum(None, None, None).map_or(1, dkvs::Quorum::n);
    let ask = async |server: &ServerIndex| (*server, client.explain(*server, key.clone()).await);
    let mut owners = join_all(ring.owners_of_key(&key, ring.servers().len()).iter().map(ask)).await;
    let others = owners.split_off(n.min(owners.len()));
    let may_have_hints = |(_, report): &&(ServerIndex, Result<KeyReport, _>)| {
        report.as_ref().map_or(true, |report: &KeyReport| !report.hints.is_empty())
    };
    let owner = |(server, report): &(ServerIndex, Result<KeyReport, dkvs::Error>)| {
        copy_json(&ring, *server, report, true)
    };
    let other = |(server, report): &(ServerIndex, Result<KeyReport, dkvs::Error>)| {
        copy_json(&ring, *server, report, false)
    };
    json!({
        "ok": owners.iter().any(|(_, report)| report.is_ok()),
        "position": Position::of_key(&key).to_string(),
        "partition": Partition::of_key(&key).to_string(),
        "agree": agree(&owners),
        "owners": owners.iter().map(owner).collect::<Vec<_>>(),
        "others": others.iter().filter(may_have_hints).map(other).collect::<Vec<_>>(),
    })
}

/// Whether all owners hold the same record; `None` if one did not answer, or its record is corrupt.
fn agree(owners: &[(ServerIndex, Result<KeyReport, dkvs::Error>)]) -> Option<bool> {
    let whole = owners.iter().map(|(_, report)| report.as_ref().ok().filter(|report| !report.is_damaged));
    let hashes: Option<BTreeSet<_>> = whole.map(|report| Some(report?.hash)).collect();
    hashes.map(|hashes| hashes.len() <= 1)
}

fn copy_json(
    ring: &Ring,
    server: ServerIndex,
    report: &Result<KeyReport, dkvs::Error>,
    is_owner: bool,
) -> Value {
    let name = name(ring, server);
    let report = match report {
        Ok(report) => report,
        Err(error) => return json!({ "server": name, "state": "down", "error": error.to_string() }),
    };
    let hints: Vec<Value> =
        report.hints.iter().filter_map(|hint| hint_json(ring, hint, report.clock_ms)).collect();
    if !is_owner {
        return json!({ "server": name, "state": "up", "hints": hints });
    }
    json!({
        "server": name,
        "state": "up",
        "clock_ms": report.clock_ms,
        "damaged": report.is_damaged,
        "hash": format!("{:?}", report.hash),
        "bytes": report.bytes,
        "version_vector": dots_json(&report.vv),
        "siblings": siblings_json(&report.siblings, report.clock_ms),
        "hints": hints,
    })
}

fn dots_json(dots: &[Dot]) -> Vec<String> {
    dots.iter().map(|dot| format!("{dot:?}")).collect()
}

fn siblings_json(siblings: &[SiblingReport], clock_ms: u64) -> Vec<Value> {
    let sibling = |sibling: &SiblingReport| {
        let state = match sibling.state {
            SiblingState::Value => "value",
            SiblingState::Tombstone => "deletion",
            SiblingState::Dropped => "dropped",
        };
        json!({
            "dot": format!("{:?}", sibling.dot),
            "op": format!("{:?}", sibling.op),
            "written_ms": sibling.hlc.wall_ms(),
            "hlc": sibling.hlc.bits(),
            "state": state,
            "bytes": sibling.len,
            "expires_ms": sibling.expires,
            "expired": sibling.expires.is_some_and(|at| at <= clock_ms),
        })
    };
    siblings.iter().map(sibling).collect()
}

fn hint_json(ring: &Ring, hint: &HintReport, clock_ms: u64) -> Option<Value> {
    Some(json!({
        "for": name(ring, hint.target)?,
        "hash": hint.hash.map(|hash| format!("{hash:?}")),
        "bytes": hint.bytes,
        "version_vector": dots_json(&hint.vv),
        "siblings": siblings_json(&hint.siblings, clock_ms),
    }))
}
