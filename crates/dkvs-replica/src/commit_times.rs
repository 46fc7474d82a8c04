//! Commit metrics. The event loop records them, and any thread may read them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dkvs_metrics::{DURATION_BOUNDS_US, Histogram, Metric, US, Value};
use tokio::time::Instant;

const RECORD_BOUNDS: [u64; 12] = [1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000];

/// Distinguishes a hung disk from an idle one.
const COMMIT_AGE: &str = "commit_age_seconds";

/// The durations and sizes of commits.
#[derive(Debug)]
pub struct CommitTimes {
    start: Instant,
    /// Start of the commit in flight, in milliseconds since `start` and at least 1; 0 if there is none.
    began_ms: AtomicU64,
    times_us: Histogram,
    records: Histogram,
}

impl Default for CommitTimes {
    fn default() -> Self {
        Self {
            start: Instant::now(),
            began_ms: AtomicU64::new(0),
            times_us: Histogram::new(&DURATION_BOUNDS_US),
            records: Histogram::new(&RECORD_BOUNDS),
        }
    }
}

impl CommitTimes {
    pub(crate) fn begin(&self, records: usize) -> Instant {
        self.records.record(records as u64);
        self.began_ms.store(self.now_ms().max(1), Ordering::Relaxed);
        Instant::now()
    }

    pub(crate) fn end(&self, began: Instant) {
        self.times_us.record_time(began.elapsed());
        self.began_ms.store(0, Ordering::Relaxed);
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// The age of the commit in flight; zero if there is none.
    #[must_use]
    pub fn age(&self) -> Duration {
        match self.began_ms.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            began_ms => Duration::from_millis(self.now_ms().saturating_sub(began_ms)),
        }
    }

    /// Appends the metrics.
    pub fn list(&self, metrics: &mut Vec<Metric>) {
        metrics.extend([
            Metric::new(
                "commit_duration_seconds",
                "Time to write changed records to the disk. Acknowledgements wait for it.",
                self.times_us.value(US),
            ),
            Metric::new("commit_records", "Changed records in a commit.", self.records.value(1.0)),
            Metric::new(
                COMMIT_AGE,
                "How long the present commit has lasted; 0 if there is none.",
                Value::Gauge(self.age().as_secs_f64()),
            ),
        ]);
    }
}
