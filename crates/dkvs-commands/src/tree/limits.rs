//! The sizes of trees, and the limits of one attempt at some commands.
//!
//! A short step keeps all its pages in memory, and a [long](super::long_attempt) one fetches and uploads them as it
//! goes. Both execute the same code. They differ in their [`SizeLimits`], and in their [source of
//! pages](super::PageSource).

use dkvs_core::register::bundle::BUNDLE_LEN_MAX;
use dkvs_core::register::{COLLECTION_LEN_MAX, Kind, SHORT_STRING_LEN_MAX, VALUE_LEN_MAX, Value};
use dkvs_proto::page::Descriptor;

use crate::error::LONG_REPLY_LEN_MAX;

/// Limit on the bytes of new pages in one proposal.
pub(crate) const CHANGE_LEN_MAX: usize = 16 << 20;

/// The higher limit on new pages if a sorted set or a bundle shrinks. A sorted set also lists its members by name, and
/// there the members of one range of scores are scattered over all pages. The limit stays below the budget for the
/// proposals in flight to one owner.
pub(crate) const SHRINKING_LEN_MAX: usize = 48 << 20;

/// Limit on the bytes that a transaction commits as a collection in one value, without pages.
pub(crate) const UNPAGED_LEN_MAX: usize = 4 << 20;

/// Limit on the bytes of pages that one command reads.
const READ_LEN_MAX: usize = 256 << 20;

/// Limit on the bytes of all sources of a combination, which bounds its work. A key counts each time that it is named.
pub(crate) const SOURCES_LEN_MAX: usize = 32 * VALUE_LEN_MAX;

/// The sizes of trees. Tests lower them, so that a few elements make a deep tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageLimits {
    /// A longer collection gets pages. Below a quarter of this it becomes flat again.
    pub flat_len_max: usize,
    /// The most entries in a page; at least 2.
    pub entries_max: usize,
    /// No collection grows beyond this many bytes.
    pub collection_len_max: usize,
    /// Whether each change makes a sweep due, however little garbage it leaves.
    pub sweeps_always: bool,
    /// The most bytes that a bundle logs while its checkpoint passes all keys once. With 0, it logs no values.
    pub lap_len: usize,
}

impl Default for PageLimits {
    fn default() -> Self {
        Self {
            flat_len_max: 4 << 10,
            entries_max: 256,
            collection_len_max: COLLECTION_LEN_MAX,
            sweeps_always: false,
            lap_len: 32 << 20,
        }
    }
}

impl PageLimits {
    /// The size limit of a bundle. A lowered limit for collections applies to bundles too.
    #[must_use]
    pub fn bundle_len_max(self) -> usize {
        if self.collection_len_max < COLLECTION_LEN_MAX {
            return self.collection_len_max;
        }
        usize::try_from(BUNDLE_LEN_MAX).unwrap_or(usize::MAX)
    }

    /// The longest string that stays flat.
    pub(crate) fn flat_string_len_max(self, is_in_bundle: bool) -> usize {
        // This gives 4 KiB and 1 MiB by default. Scaling keeps their ratio under the small limits of tests.
        let factor = if is_in_bundle { 1 } else { VALUE_LEN_MAX / Self::default().flat_len_max };
        self.flat_len_max.saturating_mul(factor).min(VALUE_LEN_MAX)
    }
}

/// How much one attempt may do. Each length is in bytes, and `usize::MAX` means no limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SizeLimits {
    /// The commands of one transaction. A front end sets it to `StepLimits::short_commands_max` if a long step may
    /// follow.
    pub(crate) commands_max: usize,
    /// The arguments of a command on a collection.
    pub(crate) arguments_len_max: usize,
    /// The stored pages that one command reads.
    pub(crate) read_len_max: usize,
    /// The entries of one *pass*, an iteration over the tree. A longer pass is refused before it reads them.
    pub(crate) pass_len_max: usize,

    /// The new pages or records of one change.
    pub(crate) change_len_max: usize,
    /// The new pages of a change that shrinks a sorted set or a bundle.
    pub(crate) shrinking_len_max: usize,
    /// What one command writes to a string, with the zeros before it.
    pub(crate) string_write_len_max: usize,
    /// A collection that a command has written, before it gets pages.
    pub(crate) unpaged_len_max: usize,

    /// The reply of one command.
    pub(crate) reply_len_max: usize,
    /// The values that a command on several keys reads whole.
    pub(crate) sources_len_max: usize,
    /// The value that a command on several keys stores.
    pub(crate) result_len_max: usize,
    /// The keys that one `SORT` looks up, each with its memory overhead in the attempt.
    pub(crate) looked_up_len_max: usize,

    /// The number of touched keys beyond which a bundle writes them to its directory.
    pub(crate) touched_keys_max: usize,
    /// The bytes of new entries beyond which a bundle writes its touched keys to its directory.
    pub(crate) touched_len_max: usize,
}

impl SizeLimits {
    /// The limits of an attempt that keeps all its pages in memory, and commits them in one proposal.
    pub(crate) const SHORT: Self = Self {
        commands_max: usize::MAX,
        arguments_len_max: VALUE_LEN_MAX,
        read_len_max: READ_LEN_MAX,
        pass_len_max: READ_LEN_MAX,
        change_len_max: CHANGE_LEN_MAX,
        shrinking_len_max: SHRINKING_LEN_MAX,
        string_write_len_max: SHORT_STRING_LEN_MAX,
        unpaged_len_max: UNPAGED_LEN_MAX,
        reply_len_max: LONG_REPLY_LEN_MAX,
        sources_len_max: SOURCES_LEN_MAX,
        result_len_max: CHANGE_LEN_MAX,
        looked_up_len_max: 64 << 20,
        touched_keys_max: usize::MAX,
        touched_len_max: usize::MAX,
    };

    /// The most bytes of new pages that may lead from one value to another.
    pub(crate) fn proposal_len_max(&self, before: Option<&Value>, after: Option<&Value>) -> usize {
        let may_have_scores =
            after.is_some_and(|after| matches!(after.kind, Kind::SORTED_SET | Kind::BUNDLE));
        let has_shrunk = after.map(Descriptor::flat_len_of) < before.map(Descriptor::flat_len_of);
        if may_have_scores && has_shrunk { self.shrinking_len_max } else { self.change_len_max }
    }
}
