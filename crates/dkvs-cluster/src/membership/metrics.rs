//! The metrics of membership changes: the epoch, and the progress of the current change.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dkvs_metrics::Metric;

#[derive(Debug, Default)]
pub(crate) struct MembershipMetrics {
    pub(super) epoch: AtomicU64,
    pub(super) is_changing: AtomicBool,
    /// Partitions that this server must still sync with their new owners.
    pub(super) to_compare: AtomicU64,
}

impl MembershipMetrics {
    pub(crate) fn list(&self) -> [Metric; 3] {
        [
            Metric::gauge("epoch", "Counts the changes of servers.", self.epoch.load(Ordering::Relaxed)),
            Metric::gauge(
                "servers_changing",
                "Whether servers come or go at the moment: 1 or 0.",
                u64::from(self.is_changing.load(Ordering::Relaxed)),
            ),
            Metric::gauge(
                "change_partitions_left",
                "Partitions that this server has to copy to new owners before the change can end.",
                self.to_compare.load(Ordering::Relaxed),
            ),
        ]
    }
}
