//! A set of partitions, as a bitmap that leaves out its empty blocks.
//!
//! A server has a set for each peer. In a large cluster two servers share few partitions, so most blocks are empty.

use std::fmt;
use std::ops::RangeInclusive;

use crate::ring::position::{PARTITIONS, Partition};

const WORDS: usize = PARTITIONS / 64;
const BLOCK_WORDS: usize = 8;

/// A set of partitions: up to 8 KiB.
#[derive(Clone)]
pub struct PartitionSet {
    /// For each block of the bitmap, its index in `blocks`.
    block_indices: Box<[u8; WORDS / BLOCK_WORDS]>,
    /// The blocks of the bitmap. Block 0 stays empty, and is shared by all blocks that were never written.
    blocks: Vec<[u64; BLOCK_WORDS]>,
}

impl PartitionSet {
    /// The partitions for which `is_member` holds.
    #[must_use]
    pub fn of(is_member: impl Fn(Partition) -> bool) -> Self {
        let mut set = Self::empty();
        Partition::all()
            .filter(|&partition| is_member(partition))
            .for_each(|member| _ = set.set(member, true));
        set
    }

    /// The empty set.
    #[must_use]
    pub fn empty() -> Self {
        Self { block_indices: Box::new([0; _]), blocks: vec![[0; _]] }
    }

    /// Adds a range of partitions.
    pub fn add_range(&mut self, range: &RangeInclusive<u16>) {
        for (word, bits) in words_of(range) {
            *self.word_mut(word) |= bits;
        }
    }

    /// Removes a range of partitions.
    pub fn remove_range(&mut self, range: &RangeInclusive<u16>) {
        for (word, bits) in words_of(range) {
            *self.word_mut(word) &= !bits;
        }
    }

    /// Whether the set contains the partition.
    #[must_use]
    pub fn contains(&self, partition: Partition) -> bool {
        let number = usize::from(partition.number());
        self.word(number / 64) >> (number % 64) & 1 == 1
    }

    /// Adds or removes a partition. Returns whether it was there.
    pub fn set(&mut self, partition: Partition, is_member: bool) -> bool {
        let was_member = self.contains(partition);
        let number = usize::from(partition.number());
        if was_member != is_member {
            *self.word_mut(number / 64) ^= 1 << (number % 64);
        }
        was_member
    }

    /// The number of partitions in the set.
    #[must_use]
    pub fn len(&self) -> usize {
        self.blocks.iter().flatten().map(|word| word.count_ones() as usize).sum()
    }

    /// Whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.blocks.iter().flatten().all(|&word| word == 0)
    }

    /// Whether some partition is in both sets.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        (0..WORDS).any(|word| self.word(word) & other.word(word) != 0)
    }

    /// The first partition in the set at or after `from`.
    #[must_use]
    pub fn next_from(&self, from: Partition) -> Option<Partition> {
        first_bit(&(from.number()..=u16::MAX), |index| self.word(index))
    }

    /// The partitions in the set, in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = Partition> {
        let after = |last: &Partition| self.next_from(Partition::new(last.number().checked_add(1)?));
        std::iter::successors(self.next_from(Partition::new(0)), after)
    }

    /// The first partition of `range` that is not in the set.
    pub(super) fn first_missing(&self, range: &RangeInclusive<u16>) -> Option<Partition> {
        first_bit(range, |index| !self.word(index))
    }

    /// The bits of 64 partitions.
    pub(super) fn word(&self, word: usize) -> u64 {
        self.blocks[usize::from(self.block_indices[word / BLOCK_WORDS])][word % BLOCK_WORDS]
    }

    fn word_mut(&mut self, word: usize) -> &mut u64 {
        let index = &mut self.block_indices[word / BLOCK_WORDS];
        if *index == 0 {
            *index = u8::try_from(self.blocks.len()).expect("there are 128 blocks");
            self.blocks.push([0; _]);
        }
        &mut self.blocks[usize::from(*index)][word % BLOCK_WORDS]
    }
}

/// The first partition of a range whose bit is set in a bitmap.
fn first_bit(range: &RangeInclusive<u16>, word_at: impl Fn(usize) -> u64) -> Option<Partition> {
    let mut words = words_of(range).map(|(index, bits)| (index, word_at(index) & bits));
    let (index, word) = words.find(|(_, word)| *word != 0)?;
    let number = index * 64 + word.trailing_zeros() as usize;
    u16::try_from(number).ok().map(Partition::new)
}

/// The words of a [`PartitionSet`] that a range of partitions touches, each with the bits of the range.
pub(super) fn words_of(range: &RangeInclusive<u16>) -> impl Iterator<Item = (usize, u64)> + use<> {
    let first = usize::from(*range.start());
    let last = usize::from(*range.end());
    (first / 64..last / 64 + 1).map(move |word| {
        let from = u64::MAX << first.saturating_sub(word * 64);
        let to = u64::MAX >> (word * 64 + 63).saturating_sub(last);
        (word, from & to)
    })
}

impl PartialEq for PartitionSet {
    fn eq(&self, other: &Self) -> bool {
        (0..WORDS).all(|word| self.word(word) == other.word(word))
    }
}

impl Eq for PartitionSet {}

impl fmt::Debug for PartitionSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PartitionSet({} of {PARTITIONS})", self.len())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn a_set_holds_what_was_added_and_not_removed(
            ranges in prop::collection::vec((any::<u16>(), 0_u16..2_000, any::<bool>()), 0..24),
        ) {
            let mut set = PartitionSet::empty();
            let mut model = BTreeSet::new();
            for (first, len, is_added) in ranges {
                let range = first..=first.saturating_add(len);
                let mut alone = PartitionSet::empty();
                alone.add_range(&range);
                prop_assert_eq!(set.overlaps(&alone), model.range(range.clone()).next().is_some());
                let next = set.next_from(Partition::new(first));
                prop_assert_eq!(next.map(Partition::number), model.range(first..).next().copied());
                if is_added {
                    set.add_range(&range);
                    model.extend(range);
                } else {
                    set.remove_range(&range);
                    model.retain(|number| !range.contains(number));
                }
            }
            prop_assert_eq!((set.len(), set.is_empty()), (model.len(), model.is_empty()));
            prop_assert_eq!(set, PartitionSet::of(|partition| model.contains(&partition.number())));
        }
    }
}
