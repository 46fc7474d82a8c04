//! Estimates how many gets find their blocks in the page cache. A blocking read does not report that, so it counts as a
//! miss if it is slow.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// A get that takes this long is a miss. A get from memory takes a fifth of this or less, and one from the fastest
/// disks about as long.
const MISS_TIME_MIN: Duration = Duration::from_micros(100);

/// The fixed-point value of a miss rate of 100%.
const ALL: usize = 1 << 16;

/// An average spans about this many gets.
const WINDOW: usize = 32;

/// Moving averages of the share of misses, in parts of [`ALL`]. One of two concurrent updates may be lost.
#[derive(Debug)]
pub(crate) struct HitRate {
    /// The average over all gets, including those that a caller serves at once.
    of_all: AtomicUsize,
    /// The average over only the gets that the read threads make.
    of_waiting: AtomicUsize,
}

impl HitRate {
    /// Starts with a miss rate of 100%, because the page cache may well be empty after a start.
    pub(crate) fn new() -> Self {
        Self { of_all: AtomicUsize::new(ALL), of_waiting: AtomicUsize::new(0) }
    }

    /// Records a get that a read thread has made, and how long it took.
    pub(crate) fn saw(&self, took: Duration) {
        let missed = if took < MISS_TIME_MIN { 0 } else { ALL };
        add(&self.of_all, missed);
        add(&self.of_waiting, missed);
    }

    /// Records a get that was served without waiting.
    pub(crate) fn saw_hit(&self) {
        add(&self.of_all, 0);
    }

    /// Records that a get is known to need the disk, and will be passed to the read threads.
    pub(crate) fn expect_miss(&self) {
        self.of_waiting.store(ALL, Ordering::Relaxed);
    }

    pub(crate) fn mostly_hits(&self) -> bool {
        self.of_all.load(Ordering::Relaxed) < ALL / 2
    }

    /// The number of gets for each miss, among those of the read threads.
    pub(crate) fn gets_per_miss(&self) -> usize {
        ALL / self.of_waiting.load(Ordering::Relaxed).max(1)
    }
}

fn add(average: &AtomicUsize, missed: usize) {
    average.store((average.load(Ordering::Relaxed) * (WINDOW - 1) + missed) / WINDOW, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_follows_the_recent_gets() {
        let rate = HitRate::new();
        for (every, expected) in [(1, 1..=1), (8, 7..=9), (usize::MAX, ALL..=ALL)] {
            (1..=1_000).for_each(|get| rate.saw(MISS_TIME_MIN / if get % every == 0 { 1 } else { 5 }));
            assert!(expected.contains(&rate.gets_per_miss()), "{}", rate.gets_per_miss());
            assert_eq!(rate.mostly_hits(), every > 1);
        }
        rate.expect_miss();
        assert!(rate.mostly_hits() && rate.gets_per_miss() == 1, "a rare miss gets a read of its own");
    }
}
