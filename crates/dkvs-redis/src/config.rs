//! The settings of the Redis front end, and the handles that it shares with the servers of its process.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use dkvs_auth::Keys;
use dkvs_core::eviction::Eviction;
use dkvs_tls::Tls;

use crate::address::Address;
use crate::inbox::Inbox;
use crate::metrics::Metrics;

/// The settings of the Redis front end.
#[derive(Clone, Debug)]
pub struct Config {
    /// The maximum number of open connections.
    pub connections_max: usize,
    /// After this time without a request, a connection is closed. `None` for never.
    pub idle_max: Option<Duration>,
    /// Memory for long requests, in bytes.
    pub request_bytes_max: usize,
    /// Memory for unsent replies and for the requests read ahead behind them, in bytes.
    pub reply_bytes_max: usize,
    /// The keys that verify clients' credentials. Clients need none if the keys are [open](Keys::open).
    pub credentials: Keys,
    /// The certificate. Without one, connections are not encrypted.
    pub tls: Option<Tls>,
    /// Whether clients may delete all keys with `FLUSHALL` and `FLUSHDB`. `None` allows only `FLUSHDB` of a bundle, and
    /// only while the databases 0 to 15 are open.
    pub flush: Option<bool>,
    /// Glob patterns of the quorum keys that merge, and so accept commands for counters and collections.
    pub merge_keys: Vec<String>,
    /// The servers' eviction settings. The front end itself evicts keys from the bundles that they name as caches.
    pub eviction: Eviction,
    /// The count of evicted keys, shared by the front end and the servers of this process.
    pub evicted_keys: Arc<AtomicU64>,
    /// The name by which Sentinel clients ask for the master.
    pub master_name: String,
    /// Whether the front end describes itself as a node of a Redis Cluster.
    pub is_cluster: bool,
    /// The address to announce to Sentinel clients. `None` announces the address to which each client has connected.
    pub announce: Option<Address>,
    /// The queue through which the server of this process delivers the requests of other front ends.
    pub inbox: Inbox,
    /// The front end's counts of requests and connections.
    pub metrics: Arc<Metrics>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            connections_max: 10_000,
            idle_max: Some(Duration::from_secs(60 * 60)),
            request_bytes_max: 512 * 1024 * 1024,
            reply_bytes_max: 512 * 1024 * 1024,
            credentials: Keys::open(),
            tls: None,
            flush: None,
            merge_keys: Vec::new(),
            eviction: Eviction::default(),
            evicted_keys: Arc::default(),
            master_name: "mymaster".into(),
            is_cluster: false,
            announce: None,
            inbox: Inbox::default(),
            metrics: Arc::default(),
        }
    }
}

impl Config {
    /// The mode that `HELLO` and `INFO` report.
    pub(crate) fn mode(&self) -> &'static str {
        if self.is_cluster { "cluster" } else { "standalone" }
    }
}
