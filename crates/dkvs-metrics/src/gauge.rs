//! The present and the highest fill level of a table, queue or buffer.
//!
//! A [`Gauge`] only measures, so a limit that is not kept shows as a peak above it. Other threads read it without locks.

use std::sync::atomic::{AtomicU64, Ordering};

/// Measures one table, queue or buffer.
#[derive(Debug)]
pub struct Gauge {
    limit: u64,
    now: AtomicU64,
    peak: AtomicU64,
    full: AtomicU64,
}

/// A gauge's numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Level {
    /// The name of the table, queue or buffer.
    pub name: &'static str,
    /// The present level.
    pub now: u64,
    /// The most there ever was.
    pub peak: u64,
    /// The most there may be.
    pub limit: u64,
    /// How often there was no room: something was refused, lost, given up, or had to wait.
    pub full: u64,
}

impl Gauge {
    /// A gauge at 0, for something that may hold `limit`.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        let limit = to_u64(limit);
        Self { limit, now: AtomicU64::new(0), peak: AtomicU64::new(0), full: AtomicU64::new(0) }
    }

    /// The most there may be.
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// Sets the present level.
    pub fn set(&self, now: usize) {
        self.now.store(to_u64(now), Ordering::Relaxed);
        self.rose_to(now);
    }

    /// There was no room.
    pub fn was_full(&self) {
        self.full.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether there is no room at all.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.now.load(Ordering::Relaxed) >= self.limit
    }

    /// Its numbers, under the name of the table, queue or buffer.
    #[must_use]
    pub fn level(&self, name: &'static str) -> Level {
        let [now, peak, full] = [&self.now, &self.peak, &self.full].map(|part| part.load(Ordering::Relaxed));
        Level { name, now, peak, limit: self.limit, full }
    }

    /// Peaks are rare: most of the time this only reads.
    pub(crate) fn rose_to(&self, now: usize) {
        let now = to_u64(now);
        if now > self.peak.load(Ordering::Relaxed) {
            self.peak.fetch_max(now, Ordering::Relaxed);
        }
    }
}

fn to_u64(amount: usize) -> u64 {
    u64::try_from(amount).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(gauge: &Gauge) -> [u64; 4] {
        let Level { now, peak, limit, full, .. } = gauge.level("of a test");
        [now, peak, limit, full]
    }

    #[test]
    fn a_peak_stays_and_may_be_above_the_limit() {
        let gauge = Gauge::new(3);
        [1, 4, 2].into_iter().for_each(|now| gauge.set(now));
        assert_eq!(shown(&gauge), [2, 4, 3, 0]);
    }
}
