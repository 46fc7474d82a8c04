//! How full every table, queue and buffer is, was at most, and may be.
//!
//! A [`Gauge`] stands beside a table, queue or buffer and is told its length after each change; it decides
//! nothing, unless asked to by [`Gauge::try_hold`]. So a limit that is not kept shows as a peak above it.
//! Reading is free of locks and costs a few relaxed atomic operations for each change.

use std::ops::Deref;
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

    /// The present level.
    pub fn now(&self) -> u64 {
        self.now.load(Ordering::Relaxed)
    }

    /// Sets the present level.
    pub fn set(&self, now: usize) {
        let now = to_u64(now);
        self.now.store(now, Ordering::Relaxed);
        self.rose_to(now);
    }

    /// There was no room.
    pub fn was_full(&self) {
        self.full.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts `amount` as there until the answer is dropped.
    pub fn hold<G: Deref<Target = Self>>(gauge: G, amount: usize) -> Held<G> {
        let amount = to_u64(amount);
        let before = gauge.now.fetch_add(amount, Ordering::Relaxed);
        gauge.rose_to(before.saturating_add(amount));
        Held { gauge, amount }
    }

    /// [`Gauge::hold`] if that keeps the limit; otherwise counts as full.
    pub fn try_hold<G: Deref<Target = Self>>(gauge: G, amount: usize) -> Option<Held<G>> {
        let amount = to_u64(amount);
        let before = gauge.now.fetch_add(amount, Ordering::Relaxed);
        let now = before.saturating_add(amount);
        if now > gauge.limit {
            gauge.now.fetch_sub(amount, Ordering::Relaxed);
            gauge.was_full();
            return None;
        }
        gauge.rose_to(now);
        Some(Held { gauge, amount })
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
    fn rose_to(&self, now: u64) {
        if now > self.peak.load(Ordering::Relaxed) {
            self.peak.fetch_max(now, Ordering::Relaxed);
        }
    }
}

/// Part of a gauge's count, until dropped.
#[derive(Debug)]
pub struct Held<G: Deref<Target = Gauge>> {
    gauge: G,
    amount: u64,
}

impl<G: Deref<Target = Gauge>> Drop for Held<G> {
    fn drop(&mut self) {
        self.gauge.now.fetch_sub(self.amount, Ordering::Relaxed);
    }
}

/// One request's share of a budget, which grows with the request. A request that alone would exceed the
/// budget may take all of it.
pub struct Share<'a> {
    budget: &'a Gauge,
    parts: Vec<Held<&'a Gauge>>,
}

impl<'a> Share<'a> {
    /// An empty share.
    pub fn of(budget: &'a Gauge) -> Self {
        Self { budget, parts: Vec::new() }
    }

    /// Its budget.
    pub fn budget(&self) -> &'a Gauge {
        self.budget
    }

    /// Takes so much more; false if others have taken it.
    pub fn grow(&mut self, amount: usize) -> bool {
        let taken: u64 = self.parts.iter().map(|part| part.amount).sum();
        let left = usize::try_from(self.budget.limit - taken).unwrap_or(usize::MAX);
        let part = Gauge::try_hold(self.budget, amount.min(left));
        let is_taken = part.is_some();
        self.parts.extend(part);
        is_taken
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

    #[test]
    fn what_is_held_counts_until_it_is_dropped() {
        let gauge = Gauge::new(3);
        let two = Gauge::hold(&gauge, 2);
        assert!(Gauge::try_hold(&gauge, 2).is_none());
        assert_eq!(shown(&gauge), [2, 2, 3, 1]);
        drop(two);
        let mut share = Share::of(&gauge);
        assert!(share.grow(2) && share.grow(5), "a long one may take all");
        assert!(Gauge::try_hold(&gauge, 1).is_none() && !Share::of(&gauge).grow(1));
        drop(share);
        let three = Gauge::try_hold(&gauge, 3);
        assert!(three.is_some());
        assert_eq!(shown(&gauge), [3, 3, 3, 3]);
    }
}
