//! Lists a server's metrics. Each mechanism updates its own on the server's thread, and any thread may read them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dkvs_metrics::busy_keys::BusyKeys;
use dkvs_metrics::{KeyFigures, Metric, Requests, Source, US, Value, to_f64};
use dkvs_net::{Counters, Endpoint, Silences};
use dkvs_proto::message::admin::Operation;
use dkvs_proto::message::health::Health;
use dkvs_replica::{CommitTimes, Replica};
use dkvs_storage::Usage;
use parking_lot::Mutex;

use crate::background::eviction::metrics::EvictionMetrics;
use crate::membership::metrics::MembershipMetrics;
use crate::observation::health::Findings;
use crate::requests::register::metrics::RegisterMetrics;
use crate::requests::watch::budgets::WatchBudgets;
use crate::shared::cluster_clock::ClusterClock;

/// The value of the `door` label for the native protocol.
const FRONT_END: &str = "dkvs";

/// The metrics of one server.
#[derive(Debug)]
pub struct Metrics {
    pub(crate) requests: Arc<Requests>,
    pub(crate) busy_keys: Arc<BusyKeys>,
    pub(crate) health: Arc<Mutex<Findings>>,
    pub(crate) registers: Arc<RegisterMetrics>,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) watches: WatchBudgets,
    pub(crate) read_barriers: AtomicU64,
    pub(crate) read_barrier_resets: AtomicU64,
    pub(crate) eviction: Arc<EvictionMetrics>,
    expired_keys: Arc<AtomicU64>,
    commits: Arc<CommitTimes>,
    /// The disk usage of the store; `None` if the data is in memory.
    disk: Option<Arc<Usage>>,
    network: Arc<Counters>,
    silences: Silences,
    gc_watched: Arc<dkvs_metrics::Gauge>,
    pub(crate) membership: Arc<MembershipMetrics>,
}

impl Metrics {
    pub(crate) fn new(
        replica: &Replica,
        endpoint: &Endpoint,
        clock: Arc<ClusterClock>,
        eviction: EvictionMetrics,
    ) -> Self {
        Self {
            requests: Arc::new(Requests::new(FRONT_END, &Operation::ALL)),
            busy_keys: Arc::default(),
            health: Arc::default(),
            registers: Arc::new(RegisterMetrics::new()),
            clock,
            watches: WatchBudgets::new(),
            read_barriers: AtomicU64::new(0),
            read_barrier_resets: AtomicU64::new(0),
            eviction: eviction.into(),
            expired_keys: replica.expired_keys.clone(),
            commits: replica.commit_times.clone(),
            disk: replica.usage(),
            network: endpoint.counters().clone(),
            silences: endpoint.silences(),
            gc_watched: replica.in_use().gauge().clone(),
            membership: Arc::default(),
        }
    }
}

impl Source for Metrics {
    fn metrics(&self) -> Vec<Metric> {
        let mut metrics = self.requests.metrics();
        self.commits.list(&mut metrics);
        self.registers.list(&mut metrics);
        metrics.extend(self.eviction.list());
        metrics.extend(self.disk.iter().flat_map(|usage| disk_metrics(usage)));
        let Counters { received, sent, junk, greeted, unsent, overloaded, expired, .. } = &*self.network;
        let datagrams = |direction: &str, count| {
            Metric::counter("datagrams", "Datagrams that arrived and left.", count)
                .label("direction", direction)
        };
        metrics.extend([datagrams("in", received), datagrams("out", sent)]);
        let reasons = [("junk", junk), ("unsent", unsent), ("overloaded", overloaded), ("expired", expired)];
        metrics.extend(reasons.into_iter().map(|(reason, count)| {
            let help = "Messages that had no effect. Their senders repeat them if they still need an answer.";
            Metric::counter("datagrams_dropped", help, count).label("reason", reason)
        }));
        metrics.push(Metric::counter(
            "handshakes",
            "Handshakes that callers began. Each caller begins one when it starts and one every half minute.",
            greeted,
        ));
        metrics.push(Metric::counter(
            "retransmissions",
            "Requests to other servers that were sent again.",
            &self.network.retransmitted,
        ));
        let help =
            "Answers that asked their callers to slow down, because requests waited in the admission queue.";
        metrics.push(Metric::counter("busy_answers", help, &self.network.busy));
        let help =
            "Read barriers that were answered. Each confirms any number of reads from a front end's cache.";
        metrics.push(Metric::counter("read_barriers", help, &self.read_barriers));
        let help = "Read barriers whose answer was that everything may have changed.";
        metrics.push(Metric::counter("read_barrier_resets", help, &self.read_barrier_resets));
        metrics.push(Metric::new(
            "turn_duration_seconds",
            "Time of a tick of the server's event loop. All requests wait during a tick.",
            self.network.ticks_us.value(US),
        ));
        metrics.extend([
            Metric::gauge(
                "gc_watched_keys",
                "Deleted keys in the present cycles of tombstone GC.",
                self.gc_watched.level("").now,
            ),
            Metric::gauge(
                "watched_keys",
                "Keys that clients watch here, once for each client.",
                self.watches.keys.level("").now,
            ),
        ]);
        metrics.extend(self.membership.list());
        let error_ms = self.clock.time().error_ms;
        let error_s = to_f64(error_ms.unsigned_abs()) / 1_000.0;
        metrics.push(Metric::new(
            "clock_error_seconds",
            "How far this server's clock is ahead of the median of its own and its peers'. Negative if it is behind.",
            Value::Gauge(if error_ms < 0 { -error_s } else { error_s }),
        ));
        metrics.extend(self.health.lock().lags.iter().map(|lag| {
            let help = "Age of this server's oldest write that another datacenter may lack.";
            let lag_s = Value::Gauge(to_f64(lag.lag_ms) / 1_000.0);
            Metric::new("datacenter_lag_seconds", help, lag_s).label("datacenter", &lag.datacenter)
        }));
        metrics.extend(self.health.lock().certificate_expires.map(|time| {
            let help = "When the certificate of the process expires, in seconds since 1970.";
            Metric::gauge("certificate_expiry_timestamp_seconds", help, time / 1_000)
        }));
        metrics
    }

    fn busy_keys(&self) -> Option<&BusyKeys> {
        Some(&self.busy_keys)
    }

    fn requests(&self) -> Option<&Requests> {
        Some(&self.requests)
    }

    fn silent_peers(&self, silence: Duration) -> Vec<SocketAddr> {
        self.silences.of_at_least(silence)
    }

    fn key_figures(&self) -> KeyFigures {
        KeyFigures {
            expired_keys: self.expired_keys.load(Ordering::Relaxed),
            cache_bytes: self.eviction.bytes.load(Ordering::Relaxed),
            cache_bytes_peak: self.eviction.bytes_peak.load(Ordering::Relaxed),
        }
    }

    fn count_evicted(&self, keys: u64) {
        self.eviction.evicted.fetch_add(keys, Ordering::Relaxed);
    }

    fn is_unsure(&self) -> bool {
        self.health.lock().is_unsure
    }

    fn health(&self) -> Option<Health> {
        Some(self.health.lock().health.clone())
    }
}

fn disk_metrics(Usage { disk_bytes, reserved_bytes, stalls, stalled_us }: &Usage) -> [Metric; 4] {
    let read = |number: &AtomicU64| number.load(Ordering::Relaxed);
    [
        Metric::gauge("disk_bytes", "Bytes of the store's files, garbage included.", read(disk_bytes)),
        Metric::gauge(
            "disk_reserved_bytes",
            "Free bytes that are kept for flushes and compactions.",
            read(reserved_bytes),
        ),
        Metric::counter("write_stalls", "Commits that were delayed because the disk was behind.", stalls),
        Metric::new(
            "write_stall_seconds",
            "Time for which commits were delayed because the disk was behind.",
            Value::Counter(to_f64(read(stalled_us)) / US),
        ),
    ]
}
