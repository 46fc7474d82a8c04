//! The metrics of eviction, and the warning that the caches cannot be brought within their budget.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use dkvs_metrics::Metric;

#[derive(Debug, Default)]
pub(crate) struct EvictionMetrics {
    /// The budget of the caches; 0 if there are none.
    bytes_max: u64,
    pub(crate) bytes: AtomicU64,
    pub(crate) bytes_peak: AtomicU64,
    pub(crate) evicted: AtomicU64,
    /// Whether the values that cannot be evicted alone exceed the budget.
    is_stuck: AtomicBool,
}

impl EvictionMetrics {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    pub(super) fn note(&self, bytes: u64, is_stuck: bool) {
        self.bytes_peak.fetch_max(bytes, Relaxed);
        self.bytes.store(bytes, Relaxed);
        if !self.is_stuck.swap(is_stuck, Relaxed) && is_stuck {
            tracing::warn!(
                bytes,
                evict_above_bytes = self.bytes_max,
                "values without a TTL exceed the budget of the caches, so all others are evicted at once: give them \
                 a TTL, delete them, or raise evict_above_bytes (registers also stay while they lack a majority)"
            );
        }
    }

    pub(super) fn is_stuck(&self) -> bool {
        self.is_stuck.load(Relaxed)
    }

    pub(crate) fn list(&self) -> [Metric; 4] {
        [
            Metric::counter(
                "evicted_keys",
                "Keys that this server has evicted, at all their owners.",
                &self.evicted,
            ),
            Metric::gauge(
                "eviction_budget_bytes",
                "The budget of the caches; 0 without eviction.",
                self.bytes_max,
            ),
            Metric::gauge("eviction_used_bytes", "The live bytes of the caches.", self.bytes.load(Relaxed)),
            Metric::gauge(
                "eviction_stuck",
                "1 if values without a TTL alone exceed that budget.",
                self.is_stuck.load(Relaxed).into(),
            ),
        ]
    }
}
