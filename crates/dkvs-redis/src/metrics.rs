//! Metrics of the Redis front end.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dkvs::Operation;
use dkvs_core::numbering;
use dkvs_driver::front_end::cache_metrics::ReadCacheMetrics;
use dkvs_metrics::{Budget, Metric, Permit, Requests, Source, Value, to_f64};
use dkvs_proto::message::front_end::LongStepReport;
use dkvs_proto::message::refused::RefusalReason;
use parking_lot::Mutex;

/// The value of the metric label `door`, which names the front end.
const FRONT_END: &str = "redis";

/// Counts connections, and commands that read or write keys. Any thread may read the counts.
#[derive(Debug)]
pub struct Metrics {
    pub(crate) requests: Requests,
    connections: Budget,
    /// The connections that wait in a blocking command.
    pub(crate) blocked: Budget,
    /// Set when the front end starts.
    pub(crate) reply_bytes: OnceLock<Budget>,
    pub(crate) read_caches: ReadCacheMetrics,
    evicted: AtomicU64,
    is_draining: AtomicBool,
    long_steps: Mutex<Vec<LongStepReport>>,
    /// How often each command was refused. The names are those of Redis, so their number is bounded.
    refused: Mutex<BTreeMap<(RefusalReason, String), u64>>,
}

impl Default for Metrics {
    fn default() -> Self {
        let operations = &[Operation::Get, Operation::Put, Operation::Delete, Operation::List];
        // `connections` is only a gauge. `Clients` enforces the limit.
        Self {
            requests: Requests::new(FRONT_END, operations),
            connections: Budget::new(usize::MAX),
            blocked: Budget::new(usize::MAX),
            reply_bytes: OnceLock::new(),
            read_caches: ReadCacheMetrics::default(),
            evicted: AtomicU64::new(0),
            is_draining: AtomicBool::new(false),
            long_steps: Mutex::default(),
            refused: Mutex::default(),
        }
    }
}

impl Metrics {
    /// The number of refusals of commands that Redis would have run, by [label](RefusalReason::label).
    #[must_use]
    pub fn refusals(&self) -> Vec<(String, u64)> {
        let refused = self.refused.lock();
        let counted = refused.iter().filter(|(_, count)| **count > 0);
        counted.map(|((reason, command), count)| (reason.label(command), *count)).collect()
    }

    /// Adds `count` refusals of a command, and returns the new total. Adding 0 creates the series, so that a monitor
    /// sees the first refusal as an increase.
    pub(crate) fn count_refusals(&self, reason: RefusalReason, command: &str, count: u64) -> u64 {
        *self
            .refused
            .lock()
            .entry((reason, command.to_owned()))
            .and_modify(|sum| *sum += count)
            .or_insert(count)
    }

    pub(crate) fn set_draining(&self, is_draining: bool) {
        self.is_draining.store(is_draining, Ordering::Relaxed);
    }

    pub(crate) fn set_long_steps(&self, mut steps: Vec<LongStepReport>) {
        for step in &mut steps {
            step.db = numbering::number_of_stored(step.db);
        }
        *self.long_steps.lock() = steps;
    }

    /// The age of the oldest long step. Only an overdue step gets labels, to avoid many short-lived series.
    fn long_step_metric(&self) -> Metric {
        let steps = self.long_steps.lock();
        let oldest = steps.iter().max_by_key(|step| step.age_ms);
        let age = Duration::from_millis(oldest.map_or(0, |step| step.age_ms));
        let help =
            "How long the oldest long script or transaction of this server has held up its key or bundle.";
        let metric = Metric::new("redis_long_step_seconds", help, Value::Gauge(age.as_secs_f64()));
        match oldest.filter(|step| step.is_overdue()) {
            Some(step) => metric.label("db", step.db.to_string()).label("script", &step.script),
            None => metric.label("db", "").label("script", ""),
        }
    }

    /// Counts a connection until the result is dropped.
    pub(crate) fn connected(&self) -> Permit {
        self.connections.charge(1)
    }

    /// Counts a connection that was closed to free the memory of its replies.
    pub(crate) fn evicted(&self) {
        self.evicted.fetch_add(1, Ordering::Relaxed);
    }
}

impl Source for Metrics {
    fn metrics(&self) -> Vec<Metric> {
        let taken = |budget: &Budget| Value::Gauge(to_f64(budget.taken() as u64));
        let mut metrics = self.requests.metrics();
        let help = "Open connections of clients.";
        metrics.push(Metric::new("connections", help, taken(&self.connections)).label("door", FRONT_END));
        metrics.extend(self.read_caches.metrics(FRONT_END));
        let help = "Clients that wait for a key to change.";
        metrics.push(Metric::new("waiters", help, taken(&self.blocked)).label("door", FRONT_END));
        let help = "Memory that waits for Redis clients to read.";
        let reply_bytes = self.reply_bytes.get().map_or(Value::Gauge(0.0), taken);
        metrics.push(Metric::new("redis_reply_bytes", help, reply_bytes));
        let help = "Redis clients that were disconnected, because they did not read their replies.";
        metrics.push(Metric::new("redis_evicted_clients", help, Value::count(&self.evicted)));
        let help = "1 while the Redis front end sends its clients to other servers.";
        let is_draining = Value::Gauge(self.is_draining.load(Ordering::Relaxed).into());
        metrics.push(Metric::new("redis_draining", help, is_draining));
        metrics.push(self.long_step_metric());
        let help =
            "Refused commands that Redis would have done. Without a reason, database 0 has quorum keys.";
        metrics.extend(self.refused.lock().iter().map(|((reason, command), count)| {
            let metric = Metric::new("redis_refused_commands", help, Value::Counter(to_f64(*count)));
            let metric = metric.label("command", command);
            if *reason == RefusalReason::QuorumKeys { metric } else { metric.label("reason", reason.name()) }
        }));
        metrics
    }
}
