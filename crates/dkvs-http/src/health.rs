//! `/health` and `/ready`: liveness and readiness probes for the servers in this process.
//!
//! By default, neither depends on other servers. Otherwise one failure would make a supervisor restart healthy servers,
//! and a rolling update would block itself.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use dkvs::{HealthState, Liveness, Scope, ServerIndex, ServerName, Status};
use dkvs_metrics::Source;
use dkvs_net::join::join_all;
use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::FrontEnd;
use crate::answer::failed;
use crate::request::settings;
use crate::syntax::Flag;

/// A healthy server answers within this time.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(10);

/// Pause between retries, because some failures return at once.
const PAUSE: Duration = Duration::from_millis(100);

/// The query of `/ready`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Readiness {
    quorum: Flag,
    filled: Flag,
}

/// The liveness probe: 200 unless a restart may help a server of this process. A server that waits for its operator
/// passes.
pub(crate) async fn health(State(front_end): State<Arc<FrontEnd>>) -> Response {
    let check = async |(name, source): &(ServerName, Arc<dyn Source>)| {
        let start = Instant::now();
        // An answer proves that the server's event loop runs, so its health state is current.
        while let Err(error) = front_end.client.status(name).await {
            // The client cannot reach a server that has left the cluster.
            if front_end.client.ring().servers().position(name).is_none() || has_left(&**source) {
                break;
            }
            if start.elapsed() >= ANSWER_TIME_MAX {
                return Err(format!("{error}; restart it"));
            }
            sleep(PAUSE).await;
        }
        require(name, &**source, |state| !state.needs_restart())
    };
    answer(join_all(front_end.servers.iter().map(check)).await)
}

/// The readiness probe: 200 if all servers of this process should get traffic. With `?quorum`, every key must also have
/// a quorum up. With `?filled`, none of these servers may still be receiving its data, so that it is safe to stop
/// another server.
pub(crate) async fn ready(
    State(front_end): State<Arc<FrontEnd>>,
    query: Result<Query<Readiness>, QueryRejection>,
) -> Response {
    let Readiness { quorum: Flag(needs_quorum), filled: Flag(needs_data) } = match settings(query) {
        Ok(readiness) => readiness,
        Err((_, refusal)) => return refusal,
    };
    let check = async |(name, source): &(ServerName, Arc<dyn Source>)| {
        let status = front_end.client.status(name).await;
        require(name, &**source, HealthState::is_ready)?;
        if needs_data {
            require(name, &**source, |state| state != HealthState::Filling)?;
            if source.is_unsure() {
                return Err(format!("{name} may still lack what it has missed"));
            }
        }
        let status = status.map_err(|error| error.to_string())?;
        if needs_quorum { has_quorum(&front_end, &status) } else { Ok(()) }
    };
    answer(join_all(front_end.servers.iter().map(check)).await)
}

fn has_left(server: &dyn Source) -> bool {
    server.health().is_some_and(|health| health.state == HealthState::Left)
}

/// Fails with a description of the server's health unless its state `passes`.
fn require(name: &ServerName, server: &dyn Source, passes: fn(HealthState) -> bool) -> Result<(), String> {
    let health = server.health().filter(|health| !passes(health.state));
    health.map_or(Ok(()), |health| Err(health.describe(name)))
}

/// Checks that every key has a quorum. Other datacenters do not count: one that is cut off keeps its clients.
fn has_quorum(front_end: &FrontEnd, status: &Status) -> Result<(), String> {
    let client = front_end.client.in_scope(Scope::Local);
    let ring = front_end.client.ring();
    let quorum = client.quorum(None, None, None).map_err(|error| error.to_string())?;
    let home = client.datacenter().and_then(|name| ring.datacenter_named(&name));
    let is_near = |server: &ServerIndex| ring.datacenter_of(*server) == home;
    let down = status.peers.iter().filter(|peer| peer.liveness == Liveness::Down);
    let down: Vec<_> = down.map(|peer| peer.server).filter(is_near).collect();
    let is_placed = !down.is_empty() && !ring.is_changing() && status.ring == ring.id();
    // If the placement of the down servers is unknown, the worst is assumed: that all of them own one key.
    let missing = if is_placed { ring.most_copies_on(|server| down.contains(&server)) } else { down.len() };
    // `missing` is the most copies that any key has lost, and the rest must suffice for both R and W.
    if missing + quorum.r().max(quorum.w()) <= quorum.n() {
        return Ok(());
    }
    let down = down.len();
    let servers = ring.servers().indices().filter(is_near).count();
    Err(format!("{down} of {servers} servers are down, so some keys have no quorum: start them"))
}

fn answer(checks: Vec<Result<(), String>>) -> Response {
    let reasons: Vec<String> = checks.into_iter().filter_map(Result::err).collect();
    if reasons.is_empty() {
        return Json(json!({ "ok": true })).into_response();
    }
    failed(StatusCode::SERVICE_UNAVAILABLE, "unhealthy", &reasons.join("; "))
}
