//! Chooses the next operation and its key.

use rand::{RngExt, SeedableRng};
use rand_xoshiro::SplitMix64;

use super::data::scrambled;
use crate::args::bench::{BenchOp, Distribution, Workload};

/// Skew of YCSB's popular keys: the key of rank `i` is chosen in proportion to `1 / i^THETA`.
const THETA: f64 = 0.99;

/// YCSB draws a rank among this many items and hashes it to a key, even if there are fewer keys.
const RANKS: f64 = 1e10;

/// The sum of `1 / i^THETA` for all ranks.
const ZETA: f64 = 26.469_028_2;

/// An operation. The key's number counts from the benchmark's first key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Get(u64),
    /// The second number distinguishes the values of a key.
    Put(u64, u64),
}

/// Chooses operations. The same seed gives the same choices.
#[derive(Clone, Debug)]
pub(super) struct Chooser {
    workload: Workload,
    keys: u64,
    zipfian: Option<Zipfian>,
    random: SplitMix64,
}

impl Chooser {
    pub(super) fn new(op: &BenchOp, seed: u64) -> Self {
        let zipfian = match op.distribution() {
            Distribution::Uniform => None,
            Distribution::Zipfian => Some(Zipfian::new()),
        };
        Self { workload: op.workload, keys: op.keys, zipfian, random: SplitMix64::seed_from_u64(seed) }
    }

    /// Returns operation `number`, counted from 0.
    pub(super) fn choose(&mut self, number: u64) -> Action {
        let random = &mut self.random;
        if self.workload == Workload::Load {
            return Action::Put(number, random.random());
        }
        let is_get = random.random_range(0..100) < self.workload.gets_percent();
        let key = match &self.zipfian {
            None => random.random_range(0..self.keys),
            Some(zipfian) => zipfian.key(random.random(), self.keys),
        };
        if is_get { Action::Get(key) } else { Action::Put(key, random.random()) }
    }
}

/// A Zipf distribution: a few popular keys, spread over all keys. Ranks are drawn with the approximation of
/// Gray and others, *Quickly generating billion-record synthetic databases*, 1994.
#[derive(Clone, Debug)]
struct Zipfian {
    /// The sum of `1 / i^THETA` for the first two ranks. In `rank`, a `share` between 1 and this sum selects the second
    /// rank.
    second: f64,
    eta: f64,
}

impl Zipfian {
    fn new() -> Self {
        let second = 1.0 + 0.5_f64.powf(THETA);
        let eta = (1.0 - (2.0 / RANKS).powf(1.0 - THETA)) / (1.0 - second / ZETA);
        Self { second, eta }
    }

    /// Returns the rank, from 0, for a fraction from 0 to 1.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "ranks are from 0 to RANKS")]
    fn rank(&self, fraction: f64) -> u64 {
        match fraction * ZETA {
            share if share < 1.0 => 0,
            share if share < self.second => 1,
            _ => (RANKS * (self.eta * (fraction - 1.0) + 1.0).powf(1.0 / (1.0 - THETA))) as u64,
        }
    }

    fn key(&self, fraction: f64, keys: u64) -> u64 {
        scrambled(self.rank(fraction)) % keys
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::args::{Args, Op};

    fn actions(options: &str, count: u64) -> Vec<Action> {
        let line = format!("dkvs-client bench {options}");
        let Op::Bench(op) = Args::read(line.split(' ').map(Into::into)).unwrap().op else { panic!("{line}") };
        let mut chooser = Chooser::new(&op, 7);
        (0..count).map(|number| chooser.choose(number)).collect()
    }

    fn keys(actions: &[Action]) -> BTreeMap<u64, u32> {
        let mut keys = BTreeMap::new();
        for action in actions {
            let (Action::Get(key) | Action::Put(key, _)) = action;
            *keys.entry(*key).or_default() += 1;
        }
        keys
    }

    #[test]
    fn workloads_mix_gets_and_puts_as_they_say() {
        for (workload, gets) in [("put", 0), ("get", 100), ("mixed", 50), ("a", 50), ("b", 95), ("c", 100)] {
            let actions = actions(&format!("--workload {workload}"), 100_000);
            let found = actions.iter().filter(|action| matches!(action, Action::Get(_))).count();
            assert!(found.abs_diff(gets * 1_000) < 500, "{workload}: {found}");
        }
    }

    #[test]
    fn load_puts_every_key_once_in_order() {
        let numbers = actions("--workload load --keys 50", 50).into_iter().map(|action| match action {
            Action::Put(number, _) => number,
            Action::Get(_) => panic!("a get"),
        });
        assert!(numbers.eq(0..50));
    }

    #[test]
    fn uniform_keys_are_all_chosen_alike() {
        let keys = keys(&actions("--keys 100", 100_000));
        assert_eq!(keys.len(), 100);
        assert!(keys.values().all(|hits| (850..1_150).contains(hits)), "{keys:?}");
    }

    #[test]
    fn zipfian_keys_are_as_popular_as_zipfs_law_has_it() {
        let keys = keys(&actions("--keys 1000000 --distribution zipfian", 1_000_000));
        assert!(keys.keys().all(|&key| key < 1_000_000));
        let mut hits: Vec<_> = keys.into_values().collect();
        hits.sort_unstable_by(|a, b| b.cmp(a));
        for rank in [1_u32, 2, 10, 100] {
            let expected = 1e6 / ZETA / f64::from(rank).powf(THETA);
            let found = f64::from(hits[usize::try_from(rank).unwrap() - 1]);
            // Several ranks share a key, and the approximation is up to a fifth off for the first ranks.
            assert!((0.8..1.3).contains(&(found / expected)), "{rank}: {found} instead of {expected}");
        }
    }

    #[test]
    fn popular_keys_are_spread_over_all_keys() {
        let zipfian = Zipfian::new();
        let popular: BTreeSet<_> = (0..10).map(|rank| scrambled(rank) % 1_000 / 100).collect();
        assert!(popular.len() > 4, "{popular:?}");
        assert_eq!(zipfian.rank(0.0), 0);
        assert!(zipfian.rank(1.0 - f64::EPSILON) as f64 <= RANKS);
    }

    /// Euler and Maclaurin: the first terms, and an integral for all others.
    #[test]
    fn zeta_is_the_sum_over_all_ranks() {
        let term = |rank: f64| rank.powf(-THETA);
        let first: f64 = (1..1_000).map(|rank| term(f64::from(rank))).sum();
        let integral = (RANKS.powf(1.0 - THETA) - 1_000_f64.powf(1.0 - THETA)) / (1.0 - THETA);
        let sum = first + integral + (term(1_000.0) + term(RANKS)) / 2.0;
        assert!((sum - ZETA).abs() < 1e-6, "{sum}");
    }
}
