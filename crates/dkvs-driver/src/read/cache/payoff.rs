//! Stops caching where it costs more than it saves.
//!
//! A read whose entry turns out to be stale takes two round trips. Its key then has a [`Debt`], which later reads
//! repay. So a key that changes often is mostly read in the ordinary way.
//!
//! If few reads hit, storing results and asking the owners about changes is wasted work. The whole cache then pauses,
//! and tries again later.

/// The debt for a second round trip. So at most one in this many reads of a key needs two round trips.
const PENALTY: u16 = 16;

/// The debt for a value that cannot be cached.
pub(super) const UNFIT_PENALTY: u16 = 128;

/// A key with a higher debt is not cached.
const DEBT_ALLOWED: u16 = 2 * PENALTY;
const DEBT_MAX: u16 = 4_096;

/// The cache is evaluated after each *trial* of this many reads. It pays if enough of them were hits.
const TRIAL_READS: u32 = 16_384;
const TRIAL_HITS_MIN: u32 = TRIAL_READS / 4;

/// The longest pause, in reads. A pause doubles after each failed trial.
const PAUSE_MAX: u32 = 16 * TRIAL_READS;

/// A key's penalty for wasted caching, measured in reads of that key.
#[derive(Clone, Copy, Default)]
pub(super) struct Debt(u16);

/// Whether the cache as a whole pays.
#[derive(Default)]
pub(super) struct Payoff {
    is_eager: bool,
    /// The reads and hits of the current trial.
    reads: u32,
    hits: u32,
    /// The rest of the current pause, and the length of the last one, in reads. `last_pause` is 0 after a successful
    /// trial.
    pause_left: u32,
    last_pause: u32,
}

impl Debt {
    pub(super) fn plus(self, reads: u16) -> Self {
        Self((self.0 + reads).min(DEBT_MAX))
    }

    pub(super) fn after_read(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    pub(super) fn allows_caching(self) -> bool {
        self.0 <= DEBT_ALLOWED
    }
}

impl Payoff {
    pub(super) fn new(is_eager: bool) -> Self {
        Self { is_eager, ..Self::default() }
    }

    pub(super) fn is_paused(&self) -> bool {
        self.pause_left > 0
    }

    pub(super) fn penalty(&self) -> u16 {
        if self.is_eager { 0 } else { PENALTY }
    }

    /// Whether to cache results from far owners. Normally not: a second round trip to a far owner costs more than any
    /// number of hits save.
    pub(super) fn allows_far_owners(&self) -> bool {
        self.is_eager
    }

    pub(super) fn count_hit(&mut self) {
        self.hits += 1;
        self.count_read();
    }

    pub(super) fn count_miss(&mut self) {
        if self.is_paused() {
            self.pause_left -= 1;
        } else {
            self.count_read();
        }
    }

    fn count_read(&mut self) {
        self.reads += 1;
        if self.reads < TRIAL_READS {
            return;
        }
        let pays = self.hits >= TRIAL_HITS_MIN || self.is_eager;
        let pause = if pays { 0 } else { (2 * self.last_pause).clamp(TRIAL_READS, PAUSE_MAX) };
        *self = Self { pause_left: pause, last_pause: pause, ..Self::new(self.is_eager) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of a million reads, how many find the cache active, if every `nth` of those hits.
    fn active_reads(payoff: &mut Payoff, nth: u32) -> u32 {
        let mut active = 0;
        for read in 0..1_000_000 {
            active += u32::from(!payoff.is_paused());
            if !payoff.is_paused() && read % nth == 0 { payoff.count_hit() } else { payoff.count_miss() }
        }
        active
    }

    #[test]
    fn the_cache_pauses_while_few_reads_hit_and_returns_when_more_do() {
        let mut payoff = Payoff::new(false);
        assert_eq!(active_reads(&mut payoff, 2), 1_000_000);
        assert!(active_reads(&mut payoff, 10) < 150_000);
        assert!(active_reads(&mut payoff, 2) > 700_000);
    }
}
