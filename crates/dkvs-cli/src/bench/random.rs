//! Random numbers that choose keys and fill values. They are cheap and repeatable, and easy to predict.

/// SplitMix64: Steele, Lea and Flood, *Fast splittable pseudorandom number generators*, 2014.
#[derive(Clone, Debug)]
pub(super) struct Random(u64);

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(super) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    /// Returns a number below `limit`. All are equally likely.
    pub(super) fn below(&mut self, limit: u64) -> u64 {
        // The high half of the product is below the limit, so it fits.
        ((u128::from(self.next()) * u128::from(limit)) >> 64) as u64
    }

    /// Returns a number from 0 up to, but not including, 1.
    pub(super) fn fraction(&mut self) -> f64 {
        // A float holds 53 bits exactly.
        (self.next() >> 11) as f64 / (1_u64 << 53) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_spread_evenly_below_their_limit() {
        let mut random = Random::new(1);
        let mut hits = [0_u32; 10];
        for _ in 0..100_000 {
            hits[usize::try_from(random.below(10)).unwrap()] += 1;
        }
        assert!(hits.iter().all(|hits| (9_500..10_500).contains(hits)), "{hits:?}");
    }

    #[test]
    fn fractions_average_a_half() {
        let mut random = Random::new(1);
        let sum: f64 = (0..100_000).map(|_| random.fraction()).sum();
        assert!((49_500.0..50_500.0).contains(&sum), "{sum}");
    }
}
