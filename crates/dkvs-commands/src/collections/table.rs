//! A collection as commands see it: entries at positions, whether it is [flat](super::flat) (one byte string) or
//! [paged](super::paged) (a B-tree).
//!
//! Lists and sorted sets have the same positions in both forms. Hashes and sets do not, so a reply with all their
//! elements comes from [`Table::all`].

use std::ops::Range;

use dkvs_core::register::{Kind, Value};
use dkvs_proto::page::key_of;

use super::flat::{Element, Flat, Number, partition_point};
use super::paged::Paged;
use super::shown::Shown;
use crate::error::CommandError;
use crate::items::ITEMS_LEN_MAX;
use crate::reply::Reply;
use crate::tree::Route;

/// A view of a stored collection.
#[derive(Clone, Copy)]
pub(crate) enum Table<'a> {
    Flat(Flat<'a>),
    Paged(&'a Paged<'a>),
}

type Elements<'a> = Box<dyn DoubleEndedIterator<Item = Element<'a>> + 'a>;

impl<'a> Table<'a> {
    /// Opens a flat value of one of `kinds`. An absent value is an empty table of the first kind.
    pub(crate) fn of(value: Option<&'a Value>, kinds: &[Kind]) -> Result<Self, CommandError> {
        match value {
            None => Ok(Self::Flat(Flat::empty(kinds[0]))),
            Some(value) if kinds.contains(&value.kind) => {
                Flat::open(value.kind, &value.bytes).map(Self::Flat)
            }
            Some(_) => Err(CommandError::WrongType),
        }
    }

    /// See [`Flat::checked`]. Pages are verified when they are read.
    pub(crate) fn checked(self) -> Result<Self, CommandError> {
        match self {
            Self::Flat(flat) => flat.checked().map(Self::Flat),
            Self::Paged(_) => Ok(self),
        }
    }

    pub(crate) fn kind(self) -> Kind {
        match self {
            Self::Flat(flat) => flat.kind,
            Self::Paged(paged) => paged.kind,
        }
    }

    pub(crate) fn len(self) -> usize {
        match self {
            Self::Flat(flat) => flat.len(),
            Self::Paged(paged) => paged.len(),
        }
    }

    pub(super) fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The collection's length in flat form, in bytes.
    pub(crate) fn flat_len(self) -> usize {
        match self {
            Self::Flat(flat) => {
                size_of::<Number>() * (1 + flat.ends.len() + flat.index.len()) + flat.data.len()
            }
            Self::Paged(paged) => paged.descriptor.flat_len,
        }
    }

    /// The limit for a reply with its elements. A flat collection always fits as a whole.
    pub(super) fn reply_len_max(self) -> usize {
        match self {
            Self::Flat(flat) => ITEMS_LEN_MAX.max(flat.data.len() + 2 * size_of_val(flat.ends)),
            Self::Paged(paged) => paged.pager.reply_len_max(),
        }
    }

    pub(super) fn entry(self, position: usize) -> Element<'a> {
        match self {
            Self::Flat(flat) => flat.entry(position),
            Self::Paged(paged) => paged.element(position),
        }
    }

    /// The entries at `positions`, from the last to the first if `is_reversed`.
    pub(super) fn directed(self, positions: Range<usize>, is_reversed: bool) -> Elements<'a> {
        let forward: Elements<'a> = match self {
            Self::Flat(flat) => Box::new(positions.map(move |position| flat.entry(position))),
            Self::Paged(paged) => Box::new(paged.elements(positions)),
        };
        if is_reversed { Box::new(forward.rev()) } else { forward }
    }

    /// Like [`directed`](Self::directed), for a reply. A range that is too long for one is not even read.
    pub(crate) fn range(
        self,
        positions: Range<usize>,
        is_reversed: bool,
    ) -> Result<Elements<'a>, CommandError> {
        self.check_reply(&positions)?;
        Ok(self.directed(positions, is_reversed))
    }

    /// All entries in the order of the flat form, for a reply.
    pub(crate) fn all(self) -> Result<Elements<'a>, CommandError> {
        let Self::Paged(paged) = self else { return self.range(0..self.len(), false) };
        paged.check_reply(&(0..self.len()))?;
        Ok(Box::new(paged.in_flat_order()))
    }

    /// Fails if the pages show that these entries do not fit a reply.
    pub(super) fn check_reply(self, positions: &Range<usize>) -> Result<(), CommandError> {
        if let Self::Paged(paged) = self { paged.check_reply(positions) } else { Ok(()) }
    }

    /// Lists only the names or only the values of a hash, even if the other part is too long for any reply.
    pub(super) fn column(self, part: fn(Element<'_>) -> &[u8]) -> Result<Reply, CommandError> {
        match self {
            Self::Flat(flat) => {
                Shown::Names.list(flat.all().map(part).map(Element::named), self.reply_len_max())
            }
            Self::Paged(paged) => paged.column(part),
        }
    }

    /// Calls `visit` with positions and their entries, until it returns `false`. It keeps no pages in memory, and fails
    /// if any is missing.
    pub(super) fn pass(
        self,
        route: Route<'_>,
        mut visit: impl FnMut(usize, Element<'_>) -> bool,
    ) -> Result<(), CommandError> {
        if let Self::Paged(paged) = self {
            return paged.pass(&route, visit);
        }
        let visit_at = |position| visit(position, self.entry(position));
        match route {
            Route::Forward(mut positions) => positions.all(visit_at),
            Route::Backward(positions) => positions.rev().all(visit_at),
            Route::Listed(positions) => positions.iter().copied().all(visit_at),
            Route::Ranges(ranges) => ranges.iter().cloned().flatten().all(visit_at),
        };
        Ok(())
    }

    /// The position of a field or member.
    pub(super) fn position(self, name: &[u8]) -> Option<usize> {
        match self {
            Self::Flat(flat) => flat.position(name),
            Self::Paged(paged) => paged.position(name),
        }
    }

    pub(super) fn find(self, name: &[u8]) -> Option<Element<'a>> {
        match self {
            Self::Flat(flat) => flat.position(name).map(|position| flat.entry(position)),
            Self::Paged(paged) => paged.find(name),
        }
    }

    /// The position at which a set or sorted set has `member`, or would have it.
    pub(super) fn rank(self, member: Element<'_>) -> usize {
        match self {
            Self::Flat(flat) => flat.rank(member),
            Self::Paged(paged) => paged.rank(member),
        }
    }

    /// The number of members with a lower score, or also with an equal one.
    pub(super) fn rank_of_score(self, score: f64, counts_equal: bool) -> usize {
        match self {
            Self::Flat(_) => {
                self.partition_point(|entry| entry.score < score || (counts_equal && entry.score == score))
            }
            Self::Paged(paged) => paged.rank_of_score(score, counts_equal),
        }
    }

    /// In a stream, the first position whose first eight bytes are at least `key`, and its record if they are equal.
    pub(super) fn seek(self, key: u64) -> (usize, Option<&'a [u8]>) {
        if let Self::Paged(paged) = self {
            return paged.tree.find(&(0..self.len()), key);
        }
        let position = self.partition_point(|record| key_of(record.name) < key);
        (
            position,
            Some(self.entry(position).name).filter(|record| position < self.len() && key_of(record) == key),
        )
    }

    /// Whether the records of a stream at these positions have more than `len_max` bytes.
    pub(super) fn is_longer(self, positions: &Range<usize>, len_max: usize) -> bool {
        match self {
            Self::Flat(flat) => {
                flat.start(positions.end).saturating_sub(flat.start(positions.start)) > len_max
            }
            Self::Paged(paged) => paged.tree.is_longer(positions, len_max),
        }
    }

    /// The number of leading entries for which `is_before` holds, by binary search.
    pub(super) fn partition_point(self, is_before: impl Fn(Element<'a>) -> bool) -> usize {
        partition_point(0..self.len(), |position| is_before(self.entry(position)))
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
}

/// A number without its sign.
pub(super) fn size(number: i64) -> usize {
    usize::try_from(number.unsigned_abs()).unwrap_or(usize::MAX)
}
