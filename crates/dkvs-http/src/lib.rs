//! The HTTP front end of DKVS, for scripts, probes, Prometheus and browsers.
//!
//! ```text
//!   connection ──> guard ──┬─> keys       get, put and delete, as bytes
//!   (limits, time)         ├─> items      the same under a partition key, and ranges
//!                          ├─> merging    counters, sets and hashes that merge
//!                          ├─> registers  keys with ETags and preconditions, and counters
//!                          ├─> locks      take, renew and free
//!                          ├─> browse     lists and pages of all kinds of keys, for people
//!                          ├─> inspect    the ring, the servers, one key's copies
//!                          ├─> health     probes
//!                          ├─> metrics    Prometheus
//!                          └─> page       the live page
//! ```
//! - `guard` refuses cross-site requests and DNS rebinding.
//! - `access` checks credentials in a cluster with a key. Without one, it refuses the proxies that `caller` detects.
//! - `limit` keeps a credential within its databases.
//! - `exchange` and `linger` ensure that a refusal reaches its client, with the field `kind` that names its cause.
//! - `keys` and `registers` map outcomes to status codes, and `watch` lets their reads wait.
//!
//! Invariants: every request but a stream of events ends in bounded time, values in flight count against a memory
//! budget, and no input crashes the process.
//!
//! The front end is an ordinary client of the cluster. It uses the servers of its own process only for their
//! [metrics](dkvs_metrics) and for the probes.

mod connections;

mod exchange;

mod presence;

mod linger;

mod progress;

mod detached;

mod stop;

mod guard;

mod access;

mod limit;

mod caller;

mod escape;

mod timeout;

mod syntax;

mod memory;

mod answer;

mod value_body;

mod request;

mod query;

mod json_body;

mod keys;

mod items;

mod range_json;

mod merging;

mod registers;

mod locks;

mod watch;

mod browse;

mod inspect;

mod inspect_registers;

mod activity;

mod health;

mod metrics;

mod process;

mod page;

mod description;

use std::sync::Arc;

use axum::Router;
use axum::http::{StatusCode, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, put};
pub use connections::CONNECTIONS_MAX;
use dkvs::{Client, Operation, RingId, ServerName};
use dkvs_auth::Keys;
use dkvs_driver::front_end::cache_metrics::ReadCacheMetrics;
use dkvs_driver::read::cache::ReadCacheConfig;
use dkvs_metrics::{Budget, Requests, Source};
use dkvs_net::threads::Threads;
use dkvs_tls::Tls;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::answer::{Early, failed};
use crate::connections::Limits;
use crate::memory::ValueMemory;

/// The front end's settings, and its handles to the rest of the process.
#[derive(Debug)]
pub struct Config {
    /// A client of the cluster.
    pub client: Client,
    /// The servers of this process, which the probes and metrics report on.
    pub servers: Vec<(ServerName, Arc<dyn Source>)>,
    /// Further metrics to export, such as those of the Redis front end.
    pub front_ends: Vec<Arc<dyn Source>>,
    /// Extra names to allow in `Host`, such as that of a proxy. IP addresses, `localhost` and the names of the
    /// cluster's servers are always allowed.
    pub hosts: Vec<String>,
    /// The longest value that a put may have, in bytes.
    pub value_len_max: usize,
    /// The keys that verify clients' credentials. Clients need none if the keys are [open](Keys::open).
    pub credentials: Keys,
    /// The certificate. Without one, connections are not encrypted.
    pub tls: Option<Tls>,
    /// The most connections at the same time, usually [`CONNECTIONS_MAX`].
    pub connections_max: usize,
}

/// The state that all requests share. Each thread has a client of its own.
#[derive(Clone, Debug)]
struct FrontEnd {
    /// The client, which accepts the encoded names of items as keys. So a plain key must pass [`request::key`], which
    /// rejects such names.
    client: Client,
    servers: Vec<(ServerName, Arc<dyn Source>)>,
    front_ends: Vec<Arc<dyn Source>>,
    hosts: Vec<String>,
    value_len_max: usize,
    credentials: Keys,
    memory: ValueMemory,
    connections: Budget,
    /// Limits the requests that wait for a key: long polls, event streams and lock waits.
    waiters: Budget,
    /// The requests that browse.
    browsers: Budget,
    stop: CancellationToken,
    /// Cancelled when the grace period of a shutdown ends.
    cutoff: CancellationToken,
    requests: Arc<Requests>,
    read_caches: Arc<ReadCacheMetrics>,
    page_policy: String,
    /// Caches the response to `/v2/ring`, which takes milliseconds to build.
    ring: Arc<Mutex<Option<(RingId, String)>>>,
}

impl FrontEnd {
    /// Like [`FrontEnd::count`], but for a get. A get that `waits` for a change is not counted, because its duration is
    /// not a latency.
    async fn count_get(&self, waits: bool, answer: impl Future<Output = Result<Early, Early>>) -> Response {
        if waits {
            answer.await.unwrap_or_else(|early| early).1
        } else {
            self.count(Operation::Get, answer).await
        }
    }

    /// Awaits the answer to a request on keys, and counts it in the metrics.
    async fn count(
        &self,
        operation: Operation,
        answer: impl Future<Output = Result<Early, Early>>,
    ) -> Response {
        let start = Instant::now();
        let (outcome, answer) = answer.await.unwrap_or_else(|early| early);
        self.requests.answered(operation, outcome, start.elapsed());
        answer
    }
}

/// Serves HTTP clients on `listener` until `stop` is cancelled. Then it answers the requests that are in flight.
///
/// It shares the connections with other `threads`. Each has a runtime, which must run until the future ends, and a
/// client that was made on it.
///
/// The future is boxed, so that the front end is compiled here, and not in each crate that awaits it.
pub fn serve_on(
    listener: TcpListener,
    threads: Vec<(Handle, Client)>,
    config: Config,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let Config { client, servers, front_ends, hosts, value_len_max, credentials, tls, connections_max } =
        config;
    let read_caches = Arc::<ReadCacheMetrics>::default();
    for client in threads.iter().map(|(_, client)| client).chain([&client]) {
        client.driver().enable_read_cache(ReadCacheConfig::default());
        read_caches.add(client.driver());
    }
    let front_end = Arc::new(FrontEnd {
        read_caches,
        servers,
        front_ends,
        hosts,
        value_len_max,
        credentials,
        memory: ValueMemory::new(value_len_max),
        connections: Budget::new(connections_max),
        waiters: Budget::new(connections_max - connections_max.div_ceil(8)),
        browsers: Budget::new(browse::AT_ONCE_MAX),
        stop: stop.clone(),
        cutoff: CancellationToken::new(),
        requests: Arc::new(Requests::new(
            "http",
            &[Operation::Get, Operation::Put, Operation::Delete, Operation::List],
        )),
        page_policy: page::policy(),
        ring: Arc::default(),
        client: client.driver().with_item_names().into(),
    });
    let limits = Limits {
        connections: front_end.connections.clone(),
        memory: front_end.memory.clone(),
        cutoff: front_end.cutoff.clone(),
        absences: client.driver().absences().clone(),
    };
    let other = |(runtime, client): (Handle, Client)| {
        (
            runtime,
            router(Arc::new(FrontEnd {
                client: client.driver().with_item_names().into(),
                ..(*front_end).clone()
            })),
        )
    };
    let routers = Threads::new(router(front_end.clone()), threads.into_iter().map(other));
    Box::pin(connections::serve(listener, tls, routers, limits, stop))
}

fn router(front_end: Arc<FrontEnd>) -> Router {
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
        .route("/v2/status", get(inspect::status))
        .route("/v2/ring", get(inspect::ring))
        .route("/v2/activity", get(activity::activity))
        .route("/v2/keys/{*key}", get(keys::get).put(keys::put).delete(keys::delete))
        .route("/v2/items/{partition}", get(items::range).post(items::put_many).delete(items::delete_range))
        .route("/v2/items/{partition}/{*sort}", get(keys::get).put(keys::put).delete(keys::delete))
        .route("/v2/counters/{*key}", get(merging::get).post(merging::change).delete(merging::delete))
        .route("/v2/sets/{*key}", get(merging::get).post(merging::change).delete(merging::delete))
        .route("/v2/hashes/{*key}", get(merging::get).post(merging::change).delete(merging::delete))
        .route("/v2/registers/{db}", get(registers::list))
        .route(
            "/v2/registers/{db}/{*key}",
            get(registers::get).put(registers::put).post(registers::post).delete(registers::delete),
        )
        .route("/v2/locks/{db}/{*key}", put(locks::take).post(locks::renew).delete(locks::free))
        .route("/v2/browse", get(browse::databases))
        .route("/v2/browse/{space}", get(browse::list))
        .route("/v2/browse/{space}/value", get(browse::open))
        .route("/v2/explain", get(inspect::explain))
        .route("/v2/explain/{*key}", get(inspect::explain))
        .route("/openapi.json", get(|| async { json(description::text()) }))
        .fallback(not_found)
        .method_not_allowed_fallback(not_allowed)
        .layer(from_fn_with_state(front_end.clone(), guard::guard))
        .with_state(front_end)
}

async fn not_found() -> Response {
    failed(StatusCode::NOT_FOUND, "not_found", "there is no such page; /openapi.json lists all")
}

/// Responds with text that is already JSON.
fn json(text: impl IntoResponse) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], text).into_response()
}
