//! Makes replies of the entries of a [table](super::table).

use super::flat::Element;
use crate::error::CommandError;
use crate::items::{Item, Items};
use crate::reply::{Reply, Shape};

/// A read that asks for at most this many elements is expected to have a short reply.
pub(super) const FEW: u64 = 128;

/// What a reply tells of each entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shown {
    Names,
    WithValues,
    WithScores,
}

impl Shown {
    pub(super) fn scores_if(with_scores: bool) -> Self {
        if with_scores { Self::WithScores } else { Self::Names }
    }

    /// A list of names, or of pairs.
    pub(super) fn list<'a>(
        self,
        entries: impl Iterator<Item = Element<'a>>,
        len_max: usize,
    ) -> Result<Reply, CommandError> {
        self.shaped(if self == Self::Names { Shape::Array } else { Shape::Pairs }, entries, len_max)
    }

    pub(super) fn shaped<'a>(
        self,
        shape: Shape,
        entries: impl Iterator<Item = Element<'a>>,
        len_max: usize,
    ) -> Result<Reply, CommandError> {
        Ok(Reply::Items(shape, Items::pack_within(self.items(entries), len_max)?))
    }

    pub(super) fn items<'a>(
        self,
        entries: impl Iterator<Item = Element<'a>>,
    ) -> impl Iterator<Item = Item<'a>> {
        entries.flat_map(move |entry| {
            let second = match self {
                Self::Names => None,
                Self::WithValues => Some(Item::Bulk(entry.value)),
                Self::WithScores => Some(Item::Double(entry.score)),
            };
            std::iter::once(Item::Bulk(entry.name)).chain(second)
        })
    }
}
