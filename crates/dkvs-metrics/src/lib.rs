//! Metrics and budgets: lock-free counters, gauges and histograms, and limits that report their own use.
//!
//! A server runs on one thread, which a scrape must not block. So that thread updates atomics, and others read them.
//!
//! ```text
//!   event loop ──updates──> Gauge, Budget, Histogram, Requests <──reads── the thread that serves Prometheus
//! ```
//! Counting a request takes a few relaxed additions, about 10 ns. Reads are not snapshots: a request may show in one
//! number and not yet in another.
//!
//! A [`Gauge`] measures a level against its limit. A [`Budget`] also enforces the limit, by handing out [`Permit`]s.
//!
//! This crate knows no exposition format. A [`Source`] lists its [`Metric`]s, and `dkvs-http` renders them. Names here
//! have no prefix, and counters no `_total`.

mod backoff;
mod budget;
pub mod build_info;
pub mod busy_keys;
mod estimate;
mod gauge;
pub mod log_filter;
pub mod memory;
pub mod process;

use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dkvs_proto::message::admin::{Operation, RequestsReport};
use dkvs_proto::message::health::Health;

pub use self::backoff::Backoff;
pub use self::budget::{Budget, Permit};
pub use self::estimate::LenEstimate;
pub use self::gauge::{Gauge, Level};

/// Bucket bounds for latencies: 100 µs to 10 s.
pub const DURATION_BOUNDS_US: [u64; 16] = [
    100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000, 500_000, 1_000_000,
    2_000_000, 5_000_000, 10_000_000,
];

/// Microseconds per second: the scale for [`Histogram::value`] of durations.
pub const US: f64 = 1e6;

/// A histogram with fixed buckets.
#[derive(Debug)]
pub struct Histogram {
    bounds: &'static [u64],
    counts: Box<[AtomicU64]>,
    sum: AtomicU64,
}

impl Histogram {
    /// One bucket for each inclusive upper bound, and one for overflow. The bounds must ascend.
    #[must_use]
    pub fn new(bounds: &'static [u64]) -> Self {
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        Self { bounds, counts, sum: AtomicU64::new(0) }
    }

    /// Records a sample.
    pub fn record(&self, number: u64) {
        let bucket = self.bounds.partition_point(|bound| *bound < number);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(number, Ordering::Relaxed);
    }

    /// Records a duration in microseconds.
    pub fn record_time(&self, time: Duration) {
        self.record(u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
    }

    /// The number of samples in each bucket.
    #[must_use]
    pub fn counts(&self) -> Vec<u64> {
        self.counts.iter().map(|count| count.load(Ordering::Relaxed)).collect()
    }

    /// The sum of all samples.
    #[must_use]
    pub fn sum(&self) -> u64 {
        self.sum.load(Ordering::Relaxed)
    }

    /// The histogram as a metric, with its bounds and sum divided by `one`, the number of sample units in one unit of
    /// the metric, such as [`US`].
    #[must_use]
    pub fn value(&self, one: f64) -> Value {
        let bounds = self.bounds.iter().map(|bound| to_f64(*bound) / one).chain([f64::INFINITY]);
        Value::Histogram { buckets: bounds.zip(self.counts()).collect(), sum: to_f64(self.sum()) / one }
    }
}

/// One time series and its current value.
#[derive(Clone, Debug, PartialEq)]
pub struct Metric {
    /// The name, with the unit at its end.
    pub name: &'static str,
    /// The help text.
    pub help: &'static str,
    /// Label names and values. They must not contain keys or other client data.
    pub labels: Vec<(&'static str, String)>,
    /// The current value.
    pub value: Value,
}

/// The value of a metric.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A value that only grows, until a restart.
    Counter(f64),
    /// A value that can rise and fall.
    Gauge(f64),
    /// A distribution of samples.
    Histogram {
        /// Each bucket's upper bound and count. Counts are not cumulative.
        buckets: Vec<(f64, u64)>,
        /// The sum of all samples.
        sum: f64,
    },
}

impl Metric {
    /// A metric without labels.
    #[must_use]
    pub fn new(name: &'static str, help: &'static str, value: Value) -> Self {
        Self { name, help, labels: Vec::new(), value }
    }

    /// A gauge with a whole number.
    #[must_use]
    pub fn gauge(name: &'static str, help: &'static str, level: u64) -> Self {
        Self::new(name, help, Value::Gauge(to_f64(level)))
    }

    /// A counter of events.
    #[must_use]
    pub fn counter(name: &'static str, help: &'static str, events: &AtomicU64) -> Self {
        Self::new(name, help, Value::count(events))
    }

    /// Adds a label.
    #[must_use]
    pub fn label(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.labels.push((name, value.into()));
        self
    }
}

impl Value {
    /// A counter of events.
    #[must_use]
    pub fn count(events: &AtomicU64) -> Self {
        Self::Counter(to_f64(events.load(Ordering::Relaxed)))
    }
}

/// A component that exports metrics.
pub trait Source: Debug + Send + Sync {
    /// The current values. Every call returns the same names and labels.
    fn metrics(&self) -> Vec<Metric>;

    /// The latest health of a server; `None` for other sources.
    fn health(&self) -> Option<Health> {
        None
    }

    /// A server's summary of busy keys, to which the HTTP front end of its process adds.
    fn busy_keys(&self) -> Option<&busy_keys::BusyKeys> {
        None
    }

    /// A server's counts of requests, to which the Redis front end of its process adds the commands on bundles.
    fn requests(&self) -> Option<&Requests> {
        None
    }

    /// The server's figures for the `INFO` command of the Redis front end.
    fn key_figures(&self) -> KeyFigures {
        KeyFigures::default()
    }

    /// Adds keys that the Redis front end has evicted from a bundle to the server's count.
    fn count_evicted(&self, _keys: u64) {}

    /// The other servers that a server has not heard for this long, although it has called them.
    fn silent_peers(&self, _silence: Duration) -> Vec<SocketAddr> {
        Vec::new()
    }

    /// Whether the server is back after an absence, and has yet to learn what it has missed.
    fn is_unsure(&self) -> bool {
        false
    }
}

/// A server's figures on expiry and eviction.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyFigures {
    /// The number of expired keys that the server has removed. Each key is counted by only one of its owners.
    pub expired_keys: u64,
    /// The live bytes of the keys that may be evicted (`evict_from`). The eviction budget limits this number.
    pub cache_bytes: u64,
    /// The peak of `cache_bytes` since the server's start.
    pub cache_bytes_peak: u64,
}

/// The outcome of a request, as the client sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request succeeded.
    Ok,
    /// The request succeeded, and there is no value.
    NotFound,
    /// A write that may or may not take effect.
    Unknown,
    /// Too few servers answered. Nothing was written.
    Unavailable,
    /// The request was refused. Nothing was written.
    Refused,
}

impl Outcome {
    /// All outcomes, in declaration order.
    pub const ALL: [Self; 5] = [Self::Ok, Self::NotFound, Self::Unknown, Self::Unavailable, Self::Refused];

    /// The outcome's name, as the value of a label.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::NotFound => "not_found",
            Self::Unknown => "unknown",
            Self::Unavailable => "unavailable",
            Self::Refused => "refused",
        }
    }
}

/// Counts and latencies of client requests, for a server's native port or for one front end.
#[derive(Debug)]
pub struct Requests {
    front_end: &'static str,
    /// The operations that this protocol supports.
    operations: &'static [Operation],
    /// One tally for each operation, in the order of [`Operation::ALL`].
    tallies: [Tally; Operation::ALL.len()],
}

#[derive(Debug)]
struct Tally {
    /// One count for each outcome, in the order of [`Outcome::ALL`].
    outcomes: [AtomicU64; Outcome::ALL.len()],
    times_us: Histogram,
}

impl Requests {
    /// `front_end` is the protocol's name, exported as the label `door`. `operations` are those that it supports.
    #[must_use]
    pub fn new(front_end: &'static str, operations: &'static [Operation]) -> Self {
        let tally = |_| Tally { outcomes: Default::default(), times_us: Histogram::new(&DURATION_BOUNDS_US) };
        Self { front_end, operations, tallies: Operation::ALL.map(tally) }
    }

    /// Records an answered request and its latency.
    pub fn answered(&self, operation: Operation, outcome: Outcome, time: Duration) {
        let tally = &self.tallies[operation as usize];
        tally.outcomes[outcome as usize].fetch_add(1, Ordering::Relaxed);
        tally.times_us.record_time(time);
    }

    /// Counts successful requests with negligible latency. They go into the lowest bucket.
    pub fn answered_at_once(&self, operation: Operation, count: u64) {
        let tally = &self.tallies[operation as usize];
        tally.outcomes[Outcome::Ok as usize].fetch_add(count, Ordering::Relaxed);
        tally.times_us.counts[0].fetch_add(count, Ordering::Relaxed);
    }

    /// Counts requests without recording their latency, which would distort that of the others.
    pub fn count_untimed(&self, operation: Operation, outcome: Outcome, count: u64) {
        self.tallies[operation as usize].outcomes[outcome as usize].fetch_add(count, Ordering::Relaxed);
    }

    /// The counts and latencies as a report for an admin answer. Omits operations that were never requested.
    #[must_use]
    pub fn report(&self) -> Vec<RequestsReport> {
        let report = |(operation, tally): (Operation, &Tally)| {
            let [ok, not_found, unknown, unavailable, refused] =
                tally.outcomes.each_ref().map(|count| count.load(Ordering::Relaxed));
            let total_us = tally.times_us.sum();
            let times = tally.times_us.counts();
            RequestsReport { operation, ok, not_found, unknown, unavailable, refused, total_us, times }
        };
        let is_used = |tally: &Tally| tally.outcomes.iter().any(|count| count.load(Ordering::Relaxed) > 0);
        Operation::ALL
            .into_iter()
            .zip(&self.tallies)
            .filter(|(_, tally)| is_used(tally))
            .map(report)
            .collect()
    }
}

impl Source for Requests {
    fn metrics(&self) -> Vec<Metric> {
        let mut metrics = Vec::new();
        for operation in self.operations {
            let tally = &self.tallies[*operation as usize];
            let labelled = |name, help, value| {
                Metric::new(name, help, value)
                    .label("door", self.front_end)
                    .label("operation", operation.name())
            };
            metrics.extend(Outcome::ALL.into_iter().zip(&tally.outcomes).map(|(outcome, count)| {
                labelled("requests", "Requests that clients were answered.", Value::count(count))
                    .label("outcome", outcome.name())
            }));
            metrics.push(labelled(
                "request_duration_seconds",
                "Time from the arrival of a request to its answer.",
                tally.times_us.value(US),
            ));
        }
        metrics
    }
}

/// Converts to a Prometheus value, which is always floating-point. Exact up to 2^53.
#[must_use]
#[expect(clippy::cast_precision_loss, reason = "as Prometheus itself does")]
pub fn to_f64(number: u64) -> f64 {
    number as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_counted_up_to_its_bound() {
        let histogram = Histogram::new(&[10, 20]);
        [0, 10, 11, 20, 21, 1_000].into_iter().for_each(|number| histogram.record(number));
        assert_eq!(histogram.counts(), [2, 2, 2]);
        let buckets = vec![(1.0, 2), (2.0, 2), (f64::INFINITY, 2)];
        assert_eq!(histogram.value(10.0), Value::Histogram { buckets, sum: 106.2 });
    }

    #[test]
    fn every_label_is_there_before_the_first_request() {
        let requests = Requests::new("http", &[Operation::Get, Operation::Put]);
        let names = |metrics: Vec<Metric>| -> Vec<_> {
            metrics.into_iter().map(|metric| (metric.name, metric.labels)).collect()
        };
        let before = names(requests.metrics());
        assert_eq!(before.len(), 2 * (Outcome::ALL.len() + 1));
        assert_eq!(requests.report(), []);

        requests.answered(Operation::Put, Outcome::Unknown, Duration::from_millis(3));
        assert_eq!(names(requests.metrics()), before);
        let [report] = &requests.report()[..] else { panic!("one operation") };
        assert_eq!(
            (report.operation, report.unknown, report.ok, report.total_us),
            (Operation::Put, 1, 0, 3_000)
        );
        assert_eq!(report.times.iter().position(|count| *count == 1), Some(5), "up to 5 ms");
    }
}
