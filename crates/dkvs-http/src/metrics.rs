//! `/metrics`, in the Prometheus text format or as OpenMetrics.
//!
//! ```text
//!   counted by servers' threads ──> Source ──┐
//!   the servers' status ──> gauges ──────────┼──> families, sorted by name ──> text
//!   this front end, and the process ─────────┘
//! ```
//! A process may host several servers, so each server's metrics carry its name in the label `server`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use dkvs::{HealthState, Liveness, Peer, Status};
use dkvs_metrics::{Metric, Source, Value, to_f64};
use dkvs_net::join::join_all;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, prometheus_text, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::exemplar::Exemplar;
use prometheus_client::registry::Registry;

use crate::answer::failed;
use crate::{FrontEnd, process};

const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(crate) async fn metrics(State(front_end): State<Arc<FrontEnd>>, headers: HeaderMap) -> Response {
    let is_open = crate::syntax::prefers(&headers, "application/openmetrics-text");
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Families::collect(&front_end).await));
    let mut body = String::new();
    let (kind, encoded) = match is_open {
        true => (OPEN_METRICS, text::encode(&mut body, &registry)),
        false => (PROMETHEUS, prometheus_text::encode(&mut body, &registry)),
    };
    match encoded {
        Ok(()) => ([(header::CONTENT_TYPE, kind)], body).into_response(),
        Err(fmt::Error) => {
            failed(StatusCode::INTERNAL_SERVER_ERROR, "io", "the metrics cannot be written as text")
        }
    }
}

/// Metrics grouped by name, as the text format requires.
#[derive(Debug, Default)]
struct Families(BTreeMap<String, Vec<Metric>>);

impl Families {
    async fn collect(front_end: &FrontEnd) -> Self {
        let mut families = Self::default();
        let statuses = front_end.servers.iter().map(|(server, _)| front_end.client.status(server));
        for ((server, source), status) in front_end.servers.iter().zip(join_all(statuses).await) {
            let name = server.to_string();
            let answers =
                flag("server_answers", "Whether the server answers this front end: 1 or 0.", status.is_ok());
            // A silent server's state may be stale, so omit it unless the server is excluded from the cluster.
            let state = source.health().map(|health| health.state);
            let state = state.filter(|state| status.is_ok() || state.is_excluded());
            let mut gauges = status.map(|status| gauges(front_end, &status)).unwrap_or_default();
            gauges.extend(state.into_iter().flat_map(health_gauges));
            for metric in source.metrics().into_iter().chain([answers]).chain(gauges) {
                families.add(metric.label("server", &*name));
            }
        }
        let connections = front_end.connections.level("connections").now;
        let connections = gauge("connections", "Open connections of clients.", to_f64(connections));
        // The label `door` names the front end.
        families.add(connections.label("door", "http"));
        front_end.read_caches.metrics("http").into_iter().for_each(|metric| families.add(metric));
        let waiters = to_f64(front_end.waiters.level("waiters").now);
        families
            .add(gauge("waiters", "Clients that wait for a key to change.", waiters).label("door", "http"));
        let build = gauge("build_info", "The version of this process.", 1.0);
        let commit = dkvs_metrics::build_info::commit().unwrap_or_default();
        families.add(build.label("version", env!("CARGO_PKG_VERSION")).label("commit", commit));
        let front_ends = front_end.front_ends.iter().flat_map(|source| source.metrics());
        for metric in front_ends.chain(front_end.requests.metrics()) {
            families.add(metric);
        }
        if let Some(memory) = dkvs_metrics::memory::report() {
            let help = "The memory by which the process sizes its caches and budgets.";
            let limit = gauge("memory_limit_bytes", help, to_f64(memory.limit));
            families.add(limit.label("source", memory.source.name()));
        }
        for metric in process::metrics() {
            families.0.insert(metric.name.into(), vec![metric]);
        }
        families
    }

    fn add(&mut self, metric: Metric) {
        self.0.entry(format!("dkvs_{}", metric.name)).or_default().push(metric);
    }
}

impl Collector for Families {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, metrics) in &self.0 {
            let Some(first) = metrics.first() else { continue };
            let kind = match first.value {
                Value::Counter(_) => MetricType::Counter,
                Value::Gauge(_) => MetricType::Gauge,
                Value::Histogram { .. } => MetricType::Histogram,
            };
            let mut family = encoder.encode_descriptor(name, first.help, None, kind)?;
            for Metric { labels, value, .. } in metrics {
                let mut metric = family.encode_family(labels)?;
                match value {
                    Value::Counter(value) => {
                        metric.encode_counter(value, None::<&Exemplar<NoLabelSet, f64>>)?;
                    }
                    Value::Gauge(value) => metric.encode_gauge(value)?,
                    Value::Histogram { buckets, sum } => {
                        let count = buckets.iter().map(|(_, count)| count).sum();
                        metric.encode_histogram::<NoLabelSet>(*sum, count, buckets, None)?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// A sample for each state, so that all labels are there from the start.
fn health_gauges(present: HealthState) -> impl Iterator<Item = Metric> {
    let states = HealthState::REPORTED.iter().map(move |&state| {
        let help = "1 for the server's health state, and 0 for the others.";
        flag("health", help, state == present).label("state", state.name())
    });
    states.chain([flag("takes_writes", "Whether the server accepts puts: 1 or 0.", present.takes_writes())])
}

/// The metrics derived from a server's status.
fn gauges(front_end: &FrontEnd, status: &Status) -> Vec<Metric> {
    let mut metrics = vec![
        gauge("uptime_seconds", "Time since the start of the server.", seconds(status.uptime_ms)),
        gauge("keys", "Keys with a value.", to_f64(status.keys)),
        gauge("tombstones", "Deleted keys that the server still remembers.", to_f64(status.tombstones)),
        counter("reaped", "Deleted keys that the server has removed from its disk.", status.reaped),
        gauge("store_bytes", "Bytes of stored keys and values.", to_f64(status.bytes)),
        gauge(
            "live_bytes",
            "Bytes that the store has to keep: records and hints.",
            to_f64(status.bytes + status.peers.iter().map(|peer| peer.hint_bytes).sum::<u64>()),
        ),
        gauge(
            "disk_free_bytes_min",
            "Free bytes that the server needs to accept puts.",
            to_f64(status.disk_free_min),
        ),
        gauge(
            "damaged_records",
            "Corrupt records that are not repaired yet.",
            to_f64(status.damaged_waiting),
        ),
        counter("damaged_records_found", "Corrupt records that the server has found.", status.damaged_found),
        counter(
            "siblings_over_limit",
            "Puts that left a key with more siblings than siblings_warn.",
            status.siblings_warned,
        ),
        gauge(
            "clock_skew_seconds",
            "The most that the clock of another server was ahead.",
            seconds(status.clock_skew_ms),
        ),
    ];
    let disk_free = status.disk_free.map(to_f64);
    metrics.extend(disk_free.map(|free| gauge("disk_free_bytes", "Free bytes on the disk.", free)));
    // With anti-entropy off there is no convergence bound, and so no alert on it.
    metrics.extend(status.converges_ms.map(|ms| {
        let help = "Longest time after the end of all faults until all servers hold the same records.";
        gauge("converges_seconds", help, seconds(ms))
    }));
    let ring = front_end.client.ring();
    if status.ring != ring.id() {
        return metrics; // On another ring a peer's index means another server.
    }
    for peer in &status.peers {
        let Some(entry) = ring.servers().get(peer.server) else { continue };
        let name = entry.name.to_string();
        metrics.extend(peer_gauges(peer, status).into_iter().map(|metric| metric.label("peer", &*name)));
    }
    metrics
}

fn seconds(ms: u64) -> f64 {
    Duration::from_millis(ms).as_secs_f64()
}

fn peer_gauges(peer: &Peer, status: &Status) -> [Metric; 6] {
    let is_up = peer.liveness == Liveness::Up;
    let agreed_ms = peer.agreed_ms.unwrap_or(status.uptime_ms);
    [
        flag("peer_up", "Whether the other server answers this one: 1 or 0.", is_up),
        gauge("hints", "Missed writes that wait for the other server.", to_f64(peer.hints)),
        gauge("hint_bytes", "Bytes of these writes.", to_f64(peer.hint_bytes)),
        gauge(
            "agreed_age_seconds",
            "Time since anti-entropy found the two servers equal, or else since the start.",
            seconds(agreed_ms),
        ),
        gauge(
            "differing_partitions",
            "Partitions in which the two servers differ, and that wait for repair.",
            to_f64(peer.differing_partitions),
        ),
        counter(
            "compared_records_copied",
            "Records that anti-entropy has copied between the two servers.",
            peer.records_moved,
        ),
    ]
}

fn gauge(name: &'static str, help: &'static str, value: f64) -> Metric {
    Metric::new(name, help, Value::Gauge(value))
}

fn counter(name: &'static str, help: &'static str, count: u64) -> Metric {
    Metric::new(name, help, Value::Counter(to_f64(count)))
}

fn flag(name: &'static str, help: &'static str, is_set: bool) -> Metric {
    gauge(name, help, f64::from(u8::from(is_set)))
}
