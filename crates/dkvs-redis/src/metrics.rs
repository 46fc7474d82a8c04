//! Metrics of the Redis front end.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dkvs::Operation;
use dkvs_metrics::{Budget, Metric, Outcome, Permit, Requests, Source, Value, to_f64};

/// The value of the metric label `door`.
const FRONT_END: &str = "redis";

/// Counts connections, and commands that read or write keys. Any thread may read the counts.
#[derive(Debug)]
pub struct Metrics {
    requests: Requests,
    connections: Budget,
    /// Set when the front end starts.
    pub(crate) reply_bytes: OnceLock<Budget>,
    evicted: AtomicU64,
}

impl Default for Metrics {
    fn default() -> Self {
        let operations = &[Operation::Get, Operation::Put, Operation::Delete, Operation::List];
        // `connections` is only a gauge. `Clients` enforces the limit.
        Self {
            requests: Requests::new(FRONT_END, operations),
            connections: Budget::new(usize::MAX),
            reply_bytes: OnceLock::new(),
            evicted: AtomicU64::new(0),
        }
    }
}

impl Metrics {
    /// Counts a connection until the result is dropped.
    pub(crate) fn connected(&self) -> Permit {
        self.connections.charge(1)
    }

    /// Counts a connection that was closed to free the memory of its replies.
    pub(crate) fn evicted(&self) {
        self.evicted.fetch_add(1, Ordering::Relaxed);
    }

    /// Records a command's outcome and latency.
    pub(crate) fn answered(&self, operation: Operation, outcome: Outcome, time: Duration) {
        self.requests.answered(operation, outcome, time);
    }
}

impl Source for Metrics {
    fn metrics(&self) -> Vec<Metric> {
        let connections = Value::Gauge(to_f64(self.connections.level("connections").now));
        let connections = Metric::new("connections", "Open connections of clients.", connections);
        let mut metrics = self.requests.metrics();
        metrics.push(connections.label("door", FRONT_END));
        let reply_bytes =
            Value::Gauge(to_f64(self.reply_bytes.get().map_or(0, |budget| budget.level("replies").now)));
        metrics.push(Metric::new(
            "redis_reply_bytes",
            "Memory that waits for Redis clients to read.",
            reply_bytes,
        ));
        let help = "Redis clients that were disconnected, because they did not read their replies.";
        metrics.push(Metric::new("redis_evicted_clients", help, Value::count(&self.evicted)));
        metrics
    }
}
