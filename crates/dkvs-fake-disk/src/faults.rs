//! How a running disk misbehaves.

use std::sync::Arc;
use std::time::Duration;

use dkvs_storage::Keyspace;
use rand::RngExt;
use rand::rngs::StdRng;

/// The current behaviour of a disk.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct DiskConditions {
    /// Longest read.
    pub read_max: Duration,
    /// Longest commit without a flush.
    pub write_max: Duration,
    /// Longest commit with a flush.
    pub flush_max: Duration,
    /// Probability that a read fails. It succeeds when repeated.
    pub read_fault: f64,
    /// Probability that a commit fails. After that the store accepts no more writes.
    pub write_fault: f64,
    /// Free bytes. At 0, every commit fails.
    pub free: u64,
    /// Whether all operations are stalled, because the machine is paused.
    pub frozen: bool,
}

impl DiskConditions {
    /// A good disk.
    #[must_use]
    pub fn healthy() -> Self {
        Self {
            read_max: Duration::from_micros(500),
            write_max: Duration::from_millis(1),
            flush_max: Duration::from_millis(4),
            read_fault: 0.0,
            write_fault: 0.0,
            free: u64::MAX,
            frozen: false,
        }
    }

    /// A disk whose reads and commits complete at their first poll.
    #[must_use]
    pub fn instant() -> Self {
        Self {
            read_max: Duration::ZERO,
            write_max: Duration::ZERO,
            flush_max: Duration::ZERO,
            ..Self::healthy()
        }
    }
}

/// Faults at moments that a test chooses.
#[derive(Debug, Default)]
pub struct Script {
    /// The next commit fails for this reason, and writes nothing.
    pub failing: Option<Arc<str>>,
    /// This many more commits complete. The next commit hangs forever.
    pub commits_left: Option<usize>,
    /// The next read by key in this keyspace fails.
    pub unreadable: Option<Keyspace>,
    /// Reads of this keyspace block while this is set.
    pub held_reads: Option<Keyspace>,
    /// Commits block before they begin while this is set.
    pub are_commits_held: bool,
    /// Counts the reads of records by their keys.
    pub records_read: usize,
    /// Counts the reads of pages. A scan is one read.
    pub page_reads: usize,
}

/// Flips one to four bits.
pub fn flip(bytes: &mut [u8], random: &mut StdRng) {
    for _ in 0..random.random_range(1..=4) {
        if !bytes.is_empty() {
            let at = random.random_range(0..bytes.len());
            bytes[at] ^= 1 << random.random_range(0..8);
        }
    }
}
