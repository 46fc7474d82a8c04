//! The HTTP door: scripts, probes, Prometheus and browsers reach a DKVS cluster.
//!
//! ```text
//!   connection ──> guard ──┬─> keys       get, put and delete, as bytes
//!   (limits, time)         ├─> inspect    the ring, the servers, one key's copies
//!                          ├─> health     probes
//!                          ├─> metrics    Prometheus
//!                          └─> page       the live page
//! ```
//! - `guard` keeps other web pages out, which run in the browser of somebody who can reach this door.
//! - `access` asks for credentials in a cluster with a key.
//! - `keys` holds the rules by which an outcome becomes a status code.
//!
//! Invariants: every request ends in time, and values under way have a budget of memory. Nothing a client sends
//! ends the process.
//!
//! The door is a client of the cluster like any other. It needs no server of its process, except for their
//! [metrics](dkvs_metrics) and the probes.

mod connections;

mod guard;

mod access;

mod answer;

mod keys;

mod inspect;

mod health;

mod metrics;

mod process;

mod page;

use std::sync::{Arc, Mutex};

use axum::Router;
use axum::http::{StatusCode, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use dkvs::{Client, Operation, RingId, ServerName};
use dkvs_auth::Keys;
use dkvs_metrics::Budget;
use dkvs_metrics::{Requests, Source};
use dkvs_tls::Tls;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::answer::failed;
use crate::page::Page;

pub use connections::CONNECTIONS_MAX;

/// Bytes of values that all requests together may hold. It has room for a few of the longest.
const VALUE_BYTES_MAX: usize = 64 << 20;

/// The parts of its process that the door uses.
#[derive(Debug)]
pub struct Config {
    /// A client of the cluster.
    pub client: Client,
    /// The servers of this process, with their numbers. Probes and metrics are about them.
    pub servers: Vec<(ServerName, Arc<dyn Source>)>,
    /// The numbers of other doors.
    pub front_ends: Vec<Arc<dyn Source>>,
    /// Names by which clients may call the door, such as that of a proxy. They may always use an IP address,
    /// `localhost` and the names of the cluster's servers.
    pub hosts: Vec<String>,
    /// The longest value that a put may have, in bytes.
    pub value_len_max: usize,
    /// The credentials that clients may have. They need none if these keys are [open](Keys::open).
    pub credentials: Keys,
    /// The certificate. Without one, connections are not encrypted.
    pub tls: Option<Tls>,
    /// The most connections at the same time, usually [`CONNECTIONS_MAX`].
    pub connections_max: usize,
}

/// The state that all requests share.
#[derive(Debug)]
struct FrontEnd {
    client: Client,
    servers: Vec<(ServerName, Arc<dyn Source>)>,
    front_ends: Vec<Arc<dyn Source>>,
    hosts: Vec<String>,
    value_len_max: usize,
    credentials: Keys,
    value_bytes: Budget,
    connections: Budget,
    requests: Requests,
    page: Page,
    /// The last answer to `/v1/ring`, and its ring. To make one takes milliseconds.
    ring: Mutex<Option<(RingId, String)>>,
}

/// Serves HTTP clients on `listener` until `stop` is cancelled.
pub async fn serve(listener: TcpListener, config: Config, stop: CancellationToken) {
    let Config { client, servers, front_ends, hosts, value_len_max, credentials, tls, connections_max } =
        config;
    let front_end = Arc::new(FrontEnd {
        servers,
        front_ends,
        hosts,
        value_len_max,
        credentials,
        value_bytes: Budget::new(VALUE_BYTES_MAX.max(2 * value_len_max)),
        connections: Budget::new(connections_max),
        requests: Requests::new("http", &[Operation::Get, Operation::Put, Operation::Delete]),
        page: Page::new(),
        ring: Mutex::default(),
        client,
    });
    let connections = front_end.connections.clone();
    connections::serve(listener, tls, router(front_end), connections, stop).await;
}

fn router(front_end: Arc<FrontEnd>) -> Router {
    let not_found = || async {
        failed(StatusCode::NOT_FOUND, "not_found", "there is no such page; /openapi.json lists all")
    };
    let not_allowed = || async {
        failed(
            StatusCode::METHOD_NOT_ALLOWED,
            "usage",
            "this page does not know the method; see /openapi.json",
        )
    };
    Router::new()
        .route("/", get(page::page))
        .route("/health", get(health::health))
        .route("/ready", get(health::ready))
        .route("/metrics", get(metrics::metrics))
        .route("/openapi.json", get(|| async { json(include_str!("openapi.json")) }))
        .route("/v1/status", get(inspect::status))
        .route("/v1/ring", get(inspect::ring))
        .route("/v1/explain/{*key}", get(inspect::explain))
        .route("/v1/keys/{*key}", get(keys::get).put(keys::put).delete(keys::delete))
        .fallback(not_found)
        .method_not_allowed_fallback(not_allowed)
        .layer(from_fn_with_state(front_end.clone(), guard::guard))
        .with_state(front_end)
}

/// An answer that is JSON already.
fn json(text: impl IntoResponse) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], text).into_response()
}
