//! The Merkle tree for anti-entropy (DeCandia et al. 2007, §4.7): two replicas find where they differ, at a cost
//! proportional to the difference.
//!
//! Each [`Partition`] has one *leaf*: the XOR of the [`EntryHash`]es of its keys. A write XORs the old and the new hash
//! into the leaf, and reads no other record. An inner node covers the partitions with a common hexadecimal prefix. Its
//! hash is the XOR of their leaves, computed on demand.
//!
//! ```text
//!   LEVEL     PREFIX      PARTITIONS
//!   level 0   root        all 65,536 partitions
//!         1   d           those that begin with the hexadecimal digit d
//!         2   db
//!         3   dbd
//!         4   dbdb        one partition: a leaf
//! ```
//! Two servers compare the partitions that both own: first the root, then the sixteen children of each node that
//! differs. Unlike in Merkle 1987, inner hashes are XOR sums. Each pair of servers shares a different set of
//! partitions, and one array of leaves gives the sum over any set.
//!
//! # Invariants
//! - Equal entries give equal sums. Different entries collide with probability 2^-128. Choosing keys cannot raise that,
//!   because an entry's hash depends on the random incarnations in its dots.
//! - A leaf is *unknown* until a scan of the partition's records has computed it. A sum over an unknown leaf is unknown
//!   too: [`Leaves::sum`] returns `None`.
//!
//! # Limits
//! Values are not hashed. A dot names only one value, so the vector and the dots identify a record. Checksums detect
//! corrupt values.

mod partition_set;

use std::fmt;
use std::ops::{BitXor, BitXorAssign, RangeInclusive};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

pub use self::partition_set::PartitionSet;
use self::partition_set::words_of;
use crate::causal::record::Record;
use crate::ring::position::{PARTITIONS, Partition};

/// Children of a node.
pub(crate) const FAN_OUT: u16 = 16;

/// The level of the leaves; the root's is 0.
pub const LEAF_LEVEL: u8 = 4;

const LEVEL_BITS: u32 = FAN_OUT.ilog2();

const _: () = assert!(1 << (LEVEL_BITS * LEAF_LEVEL as u32) == PARTITIONS, "a leaf is one partition");

/// The digest of a key and its record (16 bytes of SHA-256), or the XOR of several.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct EntryHash([u8; 16]);

impl EntryHash {
    /// The sum over no entries.
    pub const ZERO: Self = Self([0; 16]);

    /// The digest of a key and its record. It covers the vector and the dots, not the values' bytes.
    #[must_use]
    pub fn of(key: &[u8], record: &Record) -> Self {
        let mut hash = Sha256::new();
        hash.update((key.len() as u64).to_be_bytes());
        hash.update(key);
        record.feed(|bytes| hash.update(bytes));
        let digest: [u8; 32] = hash.finalize().into();
        let (head, _) = digest.split_at(16);
        Self(head.try_into().expect("a SHA-256 digest is longer than 16 bytes"))
    }

    /// The hash with these bytes.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// The 16 bytes.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }
}

impl BitXor for EntryHash {
    type Output = Self;

    fn bitxor(self, other: Self) -> Self {
        Self((u128::from_ne_bytes(self.0) ^ u128::from_ne_bytes(other.0)).to_ne_bytes())
    }
}

impl BitXorAssign for EntryHash {
    fn bitxor_assign(&mut self, other: Self) {
        *self = *self ^ other;
    }
}

impl fmt::Debug for EntryHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// A node of the Merkle tree: the partitions with a common prefix of hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Node {
    level: u8,
    digits: u16,
}

impl Node {
    /// The node that covers all partitions.
    pub const ROOT: Self = Self { level: 0, digits: 0 };

    /// The node at `level` with the prefix `digits`; `None` if either is out of range.
    #[must_use]
    pub fn new(level: u8, digits: u16) -> Option<Self> {
        let nodes = 1_u32.checked_shl(LEVEL_BITS * u32::from(level.min(LEAF_LEVEL)))?;
        if level > LEAF_LEVEL || u32::from(digits) >= nodes {
            return None;
        }
        Some(Self { level, digits })
    }

    /// The length of the prefix, in digits.
    #[must_use]
    pub const fn level(self) -> u8 {
        self.level
    }

    /// The prefix, as a number.
    #[must_use]
    pub const fn digits(self) -> u16 {
        self.digits
    }

    /// The node's children; none for a leaf.
    pub fn children(self) -> impl Iterator<Item = Self> {
        let children = if self.level < LEAF_LEVEL { FAN_OUT } else { 0 };
        (0..children)
            .map(move |child| Self { level: self.level + 1, digits: self.digits << LEVEL_BITS | child })
    }

    /// The partitions that the node covers.
    #[must_use]
    pub fn partitions(self) -> RangeInclusive<u16> {
        let free = LEVEL_BITS * u32::from(LEAF_LEVEL - self.level);
        let first = u32::from(self.digits) << free;
        let last = first + (1 << free) - 1;
        let number = |number| u16::try_from(number).expect("a node lies among the partitions");
        number(first)..=number(last)
    }
}

/// The leaves of one replica's tree: 1 MiB.
#[derive(Clone, Debug)]
pub struct Leaves {
    sums: Box<[EntryHash]>,
    /// The partitions with non-zero leaves. Summing skips the others, which is fast on a replica with few keys.
    not_zero: PartitionSet,
    unknown: PartitionSet,
    unknown_len: usize,
}

impl Leaves {
    /// The leaves of a replica without entries.
    #[must_use]
    pub fn empty() -> Self {
        Self {
            sums: [EntryHash::ZERO].repeat(PARTITIONS).into_boxed_slice(),
            not_zero: PartitionSet::empty(),
            unknown: PartitionSet::empty(),
            unknown_len: 0,
        }
    }

    /// The leaves of a replica whose records have not been scanned yet.
    #[must_use]
    pub fn unknown() -> Self {
        let mut unknown = PartitionSet::empty();
        unknown.add_range(&(0..=u16::MAX));
        Self { unknown, unknown_len: PARTITIONS, ..Self::empty() }
    }

    /// A partition's leaf, if it is known.
    #[must_use]
    pub fn get(&self, partition: Partition) -> Option<EntryHash> {
        if self.unknown.contains(partition) {
            return None;
        }
        Some(self.sums[usize::from(partition.number())])
    }

    /// Sets the sum of a partition, as computed from its entries; `None` if it is unknown.
    pub fn set(&mut self, partition: Partition, sum: Option<EntryHash>) {
        self.unknown_len -= usize::from(self.unknown.contains(partition));
        self.unknown_len += usize::from(sum.is_none());
        self.unknown.set(partition, sum.is_none());
        self.sums[usize::from(partition.number())] = sum.unwrap_or_default();
        self.not_zero.set(partition, sum.is_some_and(|sum| sum != EntryHash::ZERO));
    }

    /// Marks the leaves between `after` and `next` as empty, because a scan found no entry there. Without `next`, the
    /// range extends to the last partition. Marking stops at the first known leaf. Returns whether it reached `next`,
    /// and the leaf of `next` is unknown.
    pub fn set_empty_between(&mut self, after: Partition, next: Option<Partition>) -> bool {
        let Some(first) = after.number().checked_add(1) else { return false };
        let known = self.unknown.first_missing(&(first..=next.map_or(u16::MAX, Partition::number)));
        let last = known.or(next).map_or(u16::MAX, |end| end.number().saturating_sub(1));
        let empty = first..=last;
        // The sum of an unknown leaf is zero already.
        self.unknown.remove_range(&empty);
        self.unknown_len -= empty.len();
        known.is_none() && next.is_some()
    }

    /// Updates a leaf after an entry has changed. `change` is the XOR of its hashes before and after, with
    /// [`EntryHash::ZERO`] for a missing entry. An unknown leaf stays unknown.
    pub fn add(&mut self, partition: Partition, change: EntryHash) {
        if !self.unknown.contains(partition) {
            let sum = &mut self.sums[usize::from(partition.number())];
            *sum ^= change;
            self.not_zero.set(partition, *sum != EntryHash::ZERO);
        }
    }

    /// The first partition at or after `from` whose leaf is not known.
    #[must_use]
    pub fn next_unknown(&self, from: Partition) -> Option<Partition> {
        self.unknown.next_from(from)
    }

    /// How many leaves are not known.
    #[must_use]
    pub fn unknown_len(&self) -> usize {
        self.unknown_len
    }

    /// The hash of a node over the partitions that two servers share; `None` when one of the leaves is not known.
    #[must_use]
    pub fn sum(&self, node: Node, shared: &PartitionSet) -> Option<EntryHash> {
        let mut sum = EntryHash::ZERO;
        for (word, bits) in words_of(&node.partitions()) {
            let here = shared.word(word) & bits;
            if here & self.unknown.word(word) != 0 {
                return None;
            }
            let mut left = here & self.not_zero.word(word);
            while left != 0 {
                sum ^= self.sums[word * 64 + left.trailing_zeros() as usize];
                left &= left - 1;
            }
        }
        Some(sum)
    }

    /// The leaves that are known and not zero, in order.
    pub fn non_zero(&self) -> impl Iterator<Item = (Partition, EntryHash)> {
        self.not_zero.iter().map(|partition| (partition, self.sums[usize::from(partition.number())]))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::causal::record::Record;

    fn hash(number: u8) -> EntryHash {
        EntryHash::of(&[number], &Record::initial(&[number], Vec::new().into()))
    }

    #[test]
    fn an_entrys_hash_depends_on_its_key_and_its_record() {
        let record = Record::initial(b"k", Vec::new().into());
        assert_eq!(EntryHash::of(b"k", &record), EntryHash::of(b"k", &record.clone()));
        assert_ne!(EntryHash::of(b"k", &record), EntryHash::of(b"l", &record));
        assert_ne!(EntryHash::of(b"k", &record), EntryHash::of(b"k", &Record::new()));
    }

    #[test]
    fn a_nodes_children_divide_its_partitions() {
        let mut level = vec![Node::ROOT];
        for depth in 0..=LEAF_LEVEL {
            assert!(level.iter().all(|node| node.level() == depth));
            let all: Vec<u16> = level.iter().flat_map(|node| node.partitions()).collect();
            assert!(all.iter().copied().eq(0..=u16::MAX), "level {depth}");
            level = level.into_iter().flat_map(Node::children).collect();
        }
        assert!(level.is_empty(), "leaves have no children");
        assert_eq!(Node::new(4, 0xdbdb).map(Node::partitions), Some(0xdbdb..=0xdbdb));
        assert_eq!(Node::new(1, 0xd).map(Node::partitions), Some(0xd000..=0xdfff));
        for (level, digits) in [(0, 1), (1, 16), (3, 4_096), (5, 0), (u8::MAX, 0)] {
            assert_eq!(Node::new(level, digits), None, "{level} {digits}");
        }
    }

    #[test]
    fn sums_are_over_what_is_shared_and_never_over_what_is_not_known() {
        let mut leaves = Leaves::empty();
        let [a, b, c] = [0x0001, 0x0010, 0xffff].map(Partition::new);
        leaves.add(a, hash(1));
        leaves.add(b, hash(2));
        leaves.add(c, hash(3));
        let all = PartitionSet::of(|_| true);
        let some = PartitionSet::of(|partition| partition != b);
        assert_eq!(leaves.sum(Node::ROOT, &all), Some(hash(1) ^ hash(2) ^ hash(3)));
        assert_eq!(leaves.sum(Node::ROOT, &some), Some(hash(1) ^ hash(3)));
        leaves.set(b, None);
        leaves.add(b, hash(4));
        assert_eq!(leaves.sum(Node::ROOT, &all), None);
        assert_eq!(leaves.sum(Node::ROOT, &some), Some(hash(1) ^ hash(3)));
        assert_eq!((leaves.next_unknown(a), leaves.next_unknown(c)), (Some(b), None));
        assert_eq!(Vec::from_iter(leaves.non_zero()), [(a, hash(1)), (c, hash(3))]);
        leaves.set(b, Some(hash(5)));
        assert_eq!(Vec::from_iter(leaves.non_zero()), [(a, hash(1)), (b, hash(5)), (c, hash(3))]);
    }

    #[test]
    fn a_node_is_the_sum_of_the_partitions_that_begin_with_its_digits() {
        let mut leaves = Leaves::empty();
        let numbers = [0, 63, 64, 0x0fff, 0x1000, 0x1234, 0x123f, 0x1240, 0xfffe, 0xffff];
        for (partition, number) in numbers.map(Partition::new).into_iter().zip(0..) {
            leaves.add(partition, hash(number));
        }
        let shared = PartitionSet::of(|partition| partition.number() != 0x1000);
        let mut nodes = vec![Node::ROOT];
        while let Some(node) = nodes.pop() {
            let shared_here = |partition: &Partition| shared.contains(*partition);
            let partitions = node.partitions().map(Partition::new).filter(shared_here);
            let sum = partitions
                .filter_map(|partition| leaves.get(partition))
                .fold(EntryHash::ZERO, BitXor::bitxor);
            assert_eq!(leaves.sum(node, &shared), Some(sum), "{node:?}");
            nodes.extend(node.children());
        }
    }

    #[test]
    fn unknown_leaves_are_found_in_order() {
        let mut leaves = Leaves::unknown();
        assert_eq!(leaves.next_unknown(Partition::new(77)), Some(Partition::new(77)));
        Partition::all().for_each(|partition| leaves.set(partition, Some(EntryHash::ZERO)));
        assert_eq!(leaves.next_unknown(Partition::new(0)), None);
        for number in [63, 64, 200] {
            leaves.set(Partition::new(number), None);
        }
        let next = |from| leaves.next_unknown(Partition::new(from)).map(Partition::number);
        assert_eq!(
            [0, 63, 64, 65, 200, 201].map(next),
            [Some(63), Some(63), Some(64), Some(200), Some(200), None]
        );
    }

    #[test]
    fn a_scan_empties_the_leaves_before_its_next_entry_or_a_known_leaf() {
        let mut leaves = Leaves::unknown();
        leaves.set(Partition::new(200), Some(hash(1)));
        for (after, next, is_reached, emptied) in [
            (3, Some(4), true, 0),
            (4, Some(63), true, 58),
            (63, Some(64), true, 0),
            (64, Some(300), false, 135),
            (199, Some(200), false, 0),
            (0xff00, None, false, 255),
            (0xffff, None, false, 0),
        ] {
            let before = leaves.unknown_len();
            assert_eq!(leaves.set_empty_between(Partition::new(after), next.map(Partition::new)), is_reached);
            assert_eq!(before - leaves.unknown_len(), emptied, "after {after}");
            assert_eq!(leaves.unknown.len(), leaves.unknown_len());
        }
        let found = [64, 199, 200, 201].map(|number| leaves.get(Partition::new(number)));
        assert_eq!(found, [None, Some(EntryHash::ZERO), Some(hash(1)), None]);
    }

    proptest! {
        /// Entries come, change and go in any order. The leaf always matches the current entries.
        #[test]
        fn a_leaf_is_the_sum_of_what_is_there(changes in prop::collection::vec((0_u8..8, 0_u8..4), 0..64)) {
            let mut entries = std::collections::BTreeMap::new();
            let mut leaves = Leaves::empty();
            let partition = Partition::new(9);
            let entry = |key: u8, version: u8| {
                if version == 0 { EntryHash::ZERO } else { hash(key * 4 + version) }
            };
            for (key, version) in changes {
                let before = entries.insert(key, version).unwrap_or(0);
                leaves.add(partition, entry(key, before) ^ entry(key, version));
            }
            let expected = entries.iter().fold(EntryHash::ZERO, |sum, (&key, &version)| sum ^ entry(key, version));
            prop_assert_eq!(leaves.get(partition), Some(expected));
        }
    }
}
