//! Builds replies from the entries of a [table](super::table).

use super::flat::Element;
use crate::error::CommandError;
use crate::items::{BULK_OVERHEAD, Item, Items};
use crate::reply::{Reply, Shape};

/// A read that asks for at most this many elements is expected to have a short reply.
pub(super) const FEW: u64 = 128;

/// Which parts of each entry a reply includes.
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

    /// The bytes of an element's items.
    pub(super) fn len_of(self, element: Element<'_>) -> usize {
        let second_len = match self {
            Self::Names => 0,
            Self::WithValues => BULK_OVERHEAD + element.value.len(),
            Self::WithScores => 1 + size_of::<f64>(),
        };
        BULK_OVERHEAD + element.name.len() + second_len
    }

    /// Fails if `count` elements cannot fit a reply, however short they are.
    pub(super) fn check_count(self, count: usize, len_max: usize) -> Result<(), CommandError> {
        if count > len_max / self.len_of(Element::default()) {
            Err(CommandError::reply_beyond(len_max))
        } else {
            Ok(())
        }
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
