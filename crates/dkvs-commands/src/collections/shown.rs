//! Finds entries in a [table](super::table), and makes replies of them.

use std::ops::Range;

use dkvs_core::register::{Kind, Value};

use super::table::{Element, Table, read, set_order};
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

impl<'a> Table<'a> {
    /// Opens a value of one of `kinds`. No value is an empty table of the first.
    pub(super) fn of(value: Option<&'a Value>, kinds: &[Kind]) -> Result<Self, CommandError> {
        match value {
            None => Ok(Self::empty(kinds[0])),
            Some(value) if kinds.contains(&value.kind) => Self::open(value.kind, &value.bytes),
            Some(_) => Err(CommandError::WrongType),
        }
    }

    pub(super) fn is_empty(self) -> bool {
        self.ends.is_empty()
    }

    /// The position of a field or member.
    pub(super) fn position(self, name: &[u8]) -> Option<usize> {
        let position = match self.kind {
            Kind::SET => self.rank_in_set(name),
            _ => read(self.index.get(self.rank_by_name(name))?),
        };
        (position < self.len() && self.entry(position).name == name).then_some(position)
    }

    pub(super) fn find(self, name: &[u8]) -> Option<Element<'a>> {
        self.position(name).map(|position| self.entry(position))
    }

    /// The position at which a set has `member`, or would have it.
    pub(super) fn rank_in_set(self, member: &[u8]) -> usize {
        let order = set_order(member);
        self.partition_point(|entry| set_order(entry.name) < order)
    }

    /// The number of entries that are before something, by binary search.
    pub(super) fn partition_point(self, is_before: impl Fn(Element<'a>) -> bool) -> usize {
        let mut low = 0;
        let mut high = self.len();
        while low < high {
            let middle = low.midpoint(high);
            (low, high) = if is_before(self.entry(middle)) { (middle + 1, high) } else { (low, middle) };
        }
        low
    }

    /// The positions from `first` to `last`, inclusive. Negative ones count from the end.
    pub(super) fn span(self, first: i64, last: i64) -> Range<usize> {
        let len = self.len();
        let end = if last < 0 { len.saturating_sub(size(last) - 1) } else { size(last).saturating_add(1) };
        let start = if first < 0 { len.saturating_sub(size(first)) } else { size(first) };
        if start < end.min(len) { start..end.min(len) } else { 0..0 }
    }

    /// Up to `count` positions at one end.
    pub(super) fn end(self, count: usize, is_last: bool) -> Range<usize> {
        if is_last { self.len().saturating_sub(count)..self.len() } else { 0..count.min(self.len()) }
    }

    /// The entries at `positions`, from the last to the first if `is_reversed`.
    pub(super) fn directed(
        self,
        positions: Range<usize>,
        is_reversed: bool,
    ) -> impl Iterator<Item = Element<'a>> {
        directed(positions, is_reversed).map(move |position| self.entry(position))
    }
}

impl Shown {
    pub(super) fn scores_if(with_scores: bool) -> Self {
        if with_scores { Self::WithScores } else { Self::Names }
    }

    /// A list of names, or of pairs.
    pub(super) fn list<'a>(self, entries: impl Iterator<Item = Element<'a>>) -> Result<Reply, CommandError> {
        self.shaped(if self == Self::Names { Shape::Array } else { Shape::Pairs }, entries)
    }

    pub(super) fn shaped<'a>(
        self,
        shape: Shape,
        entries: impl Iterator<Item = Element<'a>>,
    ) -> Result<Reply, CommandError> {
        let items = entries.flat_map(|entry| {
            let second = match self {
                Self::Names => None,
                Self::WithValues => Some(Item::Bulk(entry.value)),
                Self::WithScores => Some(Item::Double(entry.score)),
            };
            std::iter::once(Item::Bulk(entry.name)).chain(second)
        });
        Ok(Reply::Items(shape, Items::pack(items)?))
    }
}

pub(super) fn directed(positions: Range<usize>, is_reversed: bool) -> impl Iterator<Item = usize> {
    let Range { start, end } = positions;
    positions.map(move |position| if is_reversed { end - 1 - (position - start) } else { position })
}

/// A number without its sign.
pub(super) fn size(number: i64) -> usize {
    usize::try_from(number.unsigned_abs()).unwrap_or(usize::MAX)
}
