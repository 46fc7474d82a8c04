//! Estimates how many gets find their blocks in memory. The page cache does not tell, so a get's duration decides.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// A get from memory takes a fifth of this or less, and one from the fastest disks about as long.
const MISS_TIME_MIN: Duration = Duration::from_micros(100);

/// The share of misses if all gets miss.
const ALL: usize = 1 << 16;

/// The average spans about this many gets.
const WINDOW: usize = 32;

/// A moving average of the share of misses, in parts of [`ALL`].
#[derive(Debug, Default)]
pub(crate) struct HitRate(AtomicUsize);

impl HitRate {
    /// Counts a get. One of two concurrent calls may be lost.
    pub(crate) fn saw(&self, took: Duration) {
        let missed = if took < MISS_TIME_MIN { 0 } else { ALL };
        let share = (self.0.load(Ordering::Relaxed) * (WINDOW - 1) + missed) / WINDOW;
        self.0.store(share, Ordering::Relaxed);
    }

    pub(crate) fn gets_per_miss(&self) -> usize {
        ALL / self.0.load(Ordering::Relaxed).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_follows_the_recent_gets() {
        let rate = HitRate::default();
        for (every, expected) in [(1, 1..=1), (8, 7..=9), (usize::MAX, ALL..=ALL)] {
            (1..=1_000).for_each(|get| rate.saw(MISS_TIME_MIN / if get % every == 0 { 1 } else { 5 }));
            assert!(expected.contains(&rate.gets_per_miss()), "{}", rate.gets_per_miss());
        }
    }
}
