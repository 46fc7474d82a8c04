//! The sizes of trees, and the limits of a run.

use dkvs_core::register::COLLECTION_LEN_MAX;

/// Most bytes of new pages in one proposal.
pub(crate) const CHANGE_LEN_MAX: usize = 16 << 20;

/// The same if a sorted set or a bundle shrinks, since a range of scores is scattered over all pages of the names. Such
/// a proposal still leaves a part of the budget for votes that are under way to one owner.
pub(crate) const SHRINKING_LEN_MAX: usize = 48 << 20;

/// Most bytes that a transaction commits, as a flat collection or as commands.
pub(crate) const UNPAGED_LEN_MAX: usize = 4 << 20;

/// Most bytes of pages that one command reads.
pub(crate) const READ_LEN_MAX: usize = 256 << 20;

/// The sizes of trees. Tests lower them, so that a few elements make a deep tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageLimits {
    /// A longer collection gets pages. Below a quarter of this it becomes flat again.
    pub flat_len_max: usize,
    /// Most entries in a page; at least 2.
    pub entries_max: usize,
    /// No collection grows beyond this many bytes.
    pub collection_len_max: usize,
    /// Whether each change makes a sweep due, however little garbage it leaves.
    pub sweeps_always: bool,
}

impl Default for PageLimits {
    fn default() -> Self {
        Self {
            flat_len_max: 4 << 10,
            entries_max: 256,
            collection_len_max: COLLECTION_LEN_MAX,
            sweeps_always: false,
        }
    }
}
