//! Metrics of the Redis front end.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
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
    /// How often quorum keys have refused each command.
    refused: Mutex<BTreeMap<String, u64>>,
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
            refused: Mutex::default(),
        }
    }
}

impl Metrics {
    /// The commands that database 0 has refused because it has quorum keys, each with how often.
    #[must_use]
    pub fn refused_commands(&self) -> Vec<(String, u64)> {
        let refused = self.refused();
        refused.iter().filter(|(_, count)| **count > 0).map(|(name, count)| (name.clone(), *count)).collect()
    }

    /// Adds `count` refusals of a command, and returns their number. Adding none makes the series appear, so that a
    /// monitor sees the first refusal as an increase.
    pub(crate) fn count_refusals(&self, command: &str, count: u64) -> u64 {
        *self.refused().entry(command.to_owned()).and_modify(|sum| *sum += count).or_insert(count)
    }

    fn refused(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.refused.lock().unwrap_or_else(PoisonError::into_inner)
    }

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
        let help = "Commands that Redis database 0 has refused, because they need atomic keys.";
        metrics.extend(self.refused().iter().map(|(command, count)| {
            Metric::new("redis_refused_commands", help, Value::Counter(to_f64(*count)))
                .label("command", command)
        }));
        metrics
    }
}
