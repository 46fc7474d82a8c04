//! Tells whether two collections are equal, without holding either.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use dkvs::register::Kind;
use dkvs_commands::Element;

/// Its key is random, so nobody can write a collection that a restore would take for that of its backup.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// The sum of the elements' hashes. Their order counts only in a list and in a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint {
    pub(super) kind: Kind,
    pub(super) count: u64,
    sum: u64,
}

impl Fingerprint {
    pub(super) fn new(kind: Kind) -> Self {
        Self { kind, count: 0, sum: 0 }
    }

    pub(super) fn add(&mut self, Element { name, value, score }: Element<'_>) {
        let position = if matches!(self.kind, Kind::LIST | Kind::HASH) { self.count } else { 0 };
        // A register stores -0 as 0.
        let score = (score + 0.0).to_bits();
        self.sum = self.sum.wrapping_add(HASHER.hash_one((position, name, value, score)));
        self.count += 1;
    }
}
