//! The current and peak level of a bounded map, queue or buffer.
//!
//! A [`Gauge`] enforces nothing, so a violated limit shows as a peak above it. Other threads read it without locks.

use std::sync::atomic::{AtomicU64, Ordering};

/// Measures one map, queue or buffer.
#[derive(Debug)]
pub struct Gauge {
    limit: u64,
    now: AtomicU64,
    peak: AtomicU64,
    full: AtomicU64,
}

/// A snapshot of a gauge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Level {
    /// The name of what is measured.
    pub name: &'static str,
    /// The current level.
    pub now: u64,
    /// The highest level so far.
    pub peak: u64,
    /// The highest level allowed.
    pub limit: u64,
    /// How often the limit was hit, so that something was refused, dropped, evicted or delayed.
    pub full: u64,
}

impl Gauge {
    /// A gauge at 0.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        let limit = limit as u64;
        Self { limit, now: AtomicU64::new(0), peak: AtomicU64::new(0), full: AtomicU64::new(0) }
    }

    /// The highest level allowed.
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// Sets the current level.
    pub fn set(&self, now: usize) {
        self.now.store(now as u64, Ordering::Relaxed);
        self.rose_to(now);
    }

    /// Counts a hit of the limit.
    pub fn was_full(&self) {
        self.full.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether the level has reached the limit.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.now.load(Ordering::Relaxed) >= self.limit
    }

    /// A snapshot under this name.
    #[must_use]
    pub fn level(&self, name: &'static str) -> Level {
        let [now, peak, full] = [&self.now, &self.peak, &self.full].map(|part| part.load(Ordering::Relaxed));
        Level { name, now, peak, limit: self.limit, full }
    }

    /// Raises the peak. New peaks are rare, so the common case is a plain load.
    pub(crate) fn rose_to(&self, now: usize) {
        let now = now as u64;
        if now > self.peak.load(Ordering::Relaxed) {
            self.peak.fetch_max(now, Ordering::Relaxed);
        }
    }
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
