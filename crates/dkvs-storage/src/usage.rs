//! A store's metrics. Its threads update them, and any thread may read them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A store's disk usage and write stalls.
#[derive(Debug, Default)]
pub struct Usage {
    /// Bytes of the WAL, the tables and the blob files, with their garbage.
    pub disk_bytes: AtomicU64,
    /// Free bytes that flushes and compactions may need. New data must leave them free.
    pub reserved_bytes: AtomicU64,
    /// Commits that backpressure has delayed.
    pub stalls: AtomicU64,
    /// The total time during which backpressure has delayed some commit, in microseconds.
    pub stalled_us: AtomicU64,
}

impl Usage {
    pub(crate) fn stalled(&self, commits: usize, time: Duration) {
        self.stalls.fetch_add(commits as u64, Ordering::Relaxed);
        self.stalled_us.fetch_add(u64::try_from(time.as_micros()).unwrap_or(0), Ordering::Relaxed);
    }
}
