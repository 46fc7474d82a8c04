//! Random numbers from a seed.

use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Clone)]
pub(crate) struct Random {
    seed: u64,
    drawn: u64,
}

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, drawn: 0 }
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.drawn += 1;
        xxh3_64_with_seed(&u128::from(self.drawn).to_le_bytes(), self.seed)
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.next() % end as u64).expect("it is less than a usize")
    }

    pub(crate) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub(crate) fn pick<A: Copy>(&mut self, choices: &[A]) -> A {
        choices[self.below(choices.len())]
    }
}
