//! What clients did with keys that merge. Each edit is also a write among the operations, and each read a get.
//!
//! All three types are sums under numbered names. A counter has only name 0, and a member of a set has the sum 1.
//! Each increment of a name is another power of four, so a sum tells how often each one counts.

use std::collections::BTreeMap;

use super::Count;

/// So many powers of four fit a sum.
pub const DIGITS: u32 = 31;

/// The details of the operations, by their ids.
#[derive(Clone, Debug, Default)]
pub struct Merging {
    /// The edits.
    pub edits: BTreeMap<usize, RecordedEdit>,
    /// The sum of each name, in the reads that were answered.
    pub sums: BTreeMap<usize, BTreeMap<u32, u64>>,
    /// Whether servers evict keys with a TTL.
    pub evicts: bool,
    /// When each server stored its first view, in microseconds. Before that it takes no edits.
    pub first_views: BTreeMap<usize, u64>,
}

/// An edit. Its operation has its write quorum and its TTL.
#[derive(Clone, Debug)]
pub struct RecordedEdit {
    /// What it does.
    pub change: Change,
    /// The quorum of its read.
    pub read_quorum: usize,
    /// The same in its scope.
    pub read_counts: Vec<Count>,
}

/// A member or an increment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Term {
    /// The number of the member or field.
    pub name: u32,
    /// The exponent of its power of four.
    pub digit: u32,
}

/// What an edit does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a member to a set. Other edits add the same one.
    Insert(Term),
    /// Raises a counter or a field.
    Increment(Term),
    /// Replaces a counter by a plain number.
    Set(Term),
    /// Removes a member or a field.
    Remove(u32),
    /// Reads a quorum, and removes all that it has read.
    Delete,
    /// A plain delete without a context.
    BlindDelete,
    /// Sets the expiry.
    Expire,
    /// Removes the expiry.
    Persist,
}

impl Term {
    /// What it adds to its sum.
    #[must_use]
    pub fn amount(self) -> i64 {
        1 << (2 * self.digit)
    }

    /// How often it counts in these sums.
    #[must_use]
    pub fn count_in(self, sums: &BTreeMap<u32, u64>) -> u64 {
        sums.get(&self.name).map_or(0, |sum| (sum >> (2 * self.digit)) % 4)
    }
}

impl Change {
    /// The term that it brings.
    #[must_use]
    pub fn term(self) -> Option<Term> {
        if let Self::Insert(term) | Self::Increment(term) | Self::Set(term) = self {
            Some(term)
        } else {
            None
        }
    }

    /// Whether it removes this term, if it sees it.
    #[must_use]
    pub fn removes(self, term: Term) -> bool {
        self == Self::Remove(term.name) || matches!(self, Self::Set(_) | Self::Delete | Self::BlindDelete)
    }
}
