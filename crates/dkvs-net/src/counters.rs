//! Event counters for monitoring.

use std::sync::atomic::{AtomicU64, Ordering};

use dkvs_metrics::Histogram;

const TICK_BOUNDS_US: [u64; 13] =
    [10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 100_000, 1_000_000, 10_000_000];

/// Events on one port, counted since it started.
#[derive(Debug)]
pub struct Counters {
    /// Datagrams received.
    pub received: AtomicU64,
    /// Datagrams sent.
    pub sent: AtomicU64,
    /// Datagrams that were unauthenticated, corrupt or malformed, and answers that matched no call.
    pub junk: AtomicU64,
    /// Hellos, the first messages of handshakes, that were answered.
    pub greeted: AtomicU64,
    /// Retransmissions of requests.
    pub retransmitted: AtomicU64,
    /// Messages dropped locally: the outbox was full, no handshake had succeeded, or the socket refused them.
    pub unsent: AtomicU64,
    /// Requests answered as overloaded.
    pub overloaded: AtomicU64,
    /// Answers that asked their callers to slow down.
    pub busy: AtomicU64,
    /// Requests whose lease had expired on arrival.
    pub expired: AtomicU64,
    /// The longest tick of the event loop, in microseconds.
    pub longest_tick_us: AtomicU64,
    /// The duration of each tick, in microseconds.
    pub ticks_us: Histogram,
}

impl Default for Counters {
    fn default() -> Self {
        Self {
            received: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            junk: AtomicU64::new(0),
            greeted: AtomicU64::new(0),
            retransmitted: AtomicU64::new(0),
            unsent: AtomicU64::new(0),
            overloaded: AtomicU64::new(0),
            busy: AtomicU64::new(0),
            expired: AtomicU64::new(0),
            longest_tick_us: AtomicU64::new(0),
            ticks_us: Histogram::new(&TICK_BOUNDS_US),
        }
    }
}

impl Counters {
    pub(crate) fn count(counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::Relaxed);
    }
}
