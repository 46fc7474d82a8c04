//! The *flat* form of a collection: one byte string, which a lookup reads without decoding it.
//!
//! This format is stored on disk, so it must never change. Numbers are little-endian, and have 32 bits unless they are
//! scores.
//!
//! ```text
//! count | ends: count numbers | index: count numbers (hashes and sorted sets only) | entries
//! ```
//!
//! | kind | an entry | order of the entries |
//! |---|---|---|
//! | hash | length of the field, field, value | as inserted |
//! | list | element | the list's |
//! | stream | [record](super::streams) | by their bytes |
//! | set | member | integers by value, then the others by their bytes |
//! | sorted set | score (IEEE 754, 64 bits, neither NaN nor -0), member | by score, then by member |
//!
//! An *end* is the offset, from the first entry, at which an entry ends and the next begins. The *index* lists the
//! positions of the entries in the byte order of their fields or members. The count is never 0.
//!
//! Opening a table checks only its overall size. An entry that lies outside it reads as empty, so corrupt bytes give
//! wrong answers but no panic. Corrupt entries may overlap, so work that has no other bound starts with
//! [`Flat::checked`].

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;
use dkvs_core::register::Kind;

use crate::error::CommandError;
use crate::words::integer;

/// A stored count, offset, length or position.
pub(super) type Number = [u8; 4];

/// No 64-bit integer has a longer text.
const INTEGER_LEN_MAX: usize = 20;

/// A view of a flat collection.
#[derive(Clone, Copy)]
pub(crate) struct Flat<'a> {
    pub(super) kind: Kind,
    pub(super) ends: &'a [Number],
    pub(super) index: &'a [Number],
    pub(super) data: &'a [u8],
}

/// An element of any kind of collection.
#[derive(Clone, Copy, Default)]
pub struct Element<'a> {
    /// The field, member or element.
    pub name: &'a [u8],
    /// Empty outside hashes.
    pub value: &'a [u8],
    /// 0 outside sorted sets.
    pub score: f64,
}

impl<'a> Flat<'a> {
    pub(super) fn empty(kind: Kind) -> Self {
        Self { kind, ends: &[], index: &[], data: &[] }
    }

    /// Encodes elements that are in the order of their kind. `None` if there are none.
    pub(crate) fn encode(
        kind: Kind,
        elements: impl IntoIterator<Item = Element<'a>>,
        len_max: usize,
    ) -> Result<Option<Bytes>, CommandError> {
        let numbers_len =
            |count: usize| size_of::<Number>() * (1 + count + if has_index(kind) { count } else { 0 });
        let mut data = Vec::new();
        let mut ends = Vec::new();
        for element in elements {
            element.write(kind, &mut data);
            ends.push(number(data.len()));
            if numbers_len(ends.len()) + data.len() > len_max {
                return Err(CommandError::CollectionTooLong);
            }
        }
        if ends.is_empty() {
            // An empty collection is not stored.
            return Ok(None);
        }
        let unindexed = Flat { kind, ends: &ends, index: &[], data: &data };
        let mut index: Vec<_> = (0..if has_index(kind) { ends.len() } else { 0 }).map(number).collect();
        index.sort_by_cached_key(|position| unindexed.entry(read(position)).name);
        let parts = [&number(ends.len()), ends.as_flattened(), index.as_flattened(), &data];
        Ok(Some(parts.concat().into()))
    }

    /// Opens a flat collection, in constant time.
    pub(super) fn open(kind: Kind, bytes: &'a [u8]) -> Result<Self, CommandError> {
        let outline = || {
            let (count, rest) = bytes.split_first_chunk()?;
            let table_len = read(count).checked_mul(size_of::<Number>()).filter(|len| *len > 0)?;
            let (ends, rest) = rest.split_at_checked(table_len)?;
            let (index, data) = rest.split_at_checked(if has_index(kind) { table_len } else { 0 })?;
            let table = Self { kind, ends: ends.as_chunks().0, index: index.as_chunks().0, data };
            if table.start(table.len()) == data.len() { Some(table) } else { None }
        };
        outline().ok_or(CommandError::Malformed)
    }

    /// Checks that no entries overlap.
    pub(super) fn checked(self) -> Result<Self, CommandError> {
        if self.ends.iter().map(read).is_sorted() { Ok(self) } else { Err(CommandError::Malformed) }
    }

    pub(super) fn len(self) -> usize {
        self.ends.len()
    }

    /// The offset in `data` of the entry at `position`, which may be the one after the last.
    pub(super) fn start(self, position: usize) -> usize {
        position.checked_sub(1).and_then(|before| self.ends.get(before)).map_or(0, read)
    }

    pub(super) fn entry(self, position: usize) -> Element<'a> {
        let bytes = self.ends.get(position).and_then(|end| self.data.get(self.start(position)..read(end)));
        bytes.and_then(|bytes| Element::read(self.kind, bytes)).unwrap_or_default()
    }

    pub(super) fn all(self) -> impl Iterator<Item = Element<'a>> {
        (0..self.len()).map(move |position| self.entry(position))
    }

    /// The position of a field or member.
    pub(super) fn position(self, name: &[u8]) -> Option<usize> {
        let position = match self.kind {
            Kind::SET => self.rank(Element::named(name)),
            _ => read(self.index.get(self.rank_by_name(name))?),
        };
        if position < self.len() && self.entry(position).name == name { Some(position) } else { None }
    }

    /// The position at which a set or sorted set has `member`, or would have it.
    pub(super) fn rank(self, member: Element<'_>) -> usize {
        if self.kind == Kind::SET {
            let order = set_order(member.name);
            partition_point(0..self.len(), |position| set_order(self.entry(position).name) < order)
        } else {
            partition_point(0..self.len(), |position| self.entry(position).by_score(&member).is_lt())
        }
    }

    /// The position in the index at which `name` is, or would be.
    pub(super) fn rank_by_name(self, name: &[u8]) -> usize {
        self.index.partition_point(|position| self.entry(read(position)).name < name)
    }
}

impl<'a> Element<'a> {
    pub(crate) fn named(name: &'a [u8]) -> Self {
        Self { name, ..Self::default() }
    }

    pub(super) fn field(name: &'a [u8], value: &'a [u8]) -> Self {
        Self { name, value, score: 0.0 }
    }

    pub(super) fn scored(name: &'a [u8], score: f64) -> Self {
        Self { name, value: &[], score }
    }

    /// Brings the members of a set or a sorted set into their stored order. Other kinds keep the order that they have.
    pub(super) fn sort(kind: Kind, elements: &mut [Self]) {
        match kind {
            Kind::SET => elements.sort_by_cached_key(|element| set_order(element.name)),
            Kind::SORTED_SET => elements.sort_unstable_by(Self::by_score),
            _ => {}
        }
    }

    /// The order of a sorted set.
    pub(crate) fn by_score(&self, other: &Self) -> Ordering {
        self.stored_score().total_cmp(&other.stored_score()).then_with(|| self.name.cmp(other.name))
    }

    pub(super) fn stored_len(self, kind: Kind) -> usize {
        match kind {
            Kind::HASH => size_of::<Number>() + self.name.len() + self.value.len(),
            Kind::SORTED_SET => size_of::<f64>() + self.name.len(),
            _ => self.name.len(),
        }
    }

    pub(super) fn write(self, kind: Kind, to: &mut Vec<u8>) {
        match kind {
            Kind::HASH => to.extend_from_slice(&number(self.name.len())),
            Kind::SORTED_SET => to.extend_from_slice(&self.stored_score().to_le_bytes()),
            _ => {}
        }
        to.extend_from_slice(self.name);
        to.extend_from_slice(self.value);
    }

    /// -0 becomes 0, as in a small sorted set of Redis.
    fn stored_score(self) -> f64 {
        self.score + 0.0
    }

    pub(super) fn read(kind: Kind, bytes: &'a [u8]) -> Option<Self> {
        match kind {
            Kind::HASH => {
                let (len, rest) = bytes.split_first_chunk()?;
                rest.split_at_checked(read(len)).map(|(name, value)| Self::field(name, value))
            }
            Kind::SORTED_SET => {
                bytes.split_first_chunk().map(|(score, name)| Self::scored(name, f64::from_le_bytes(*score)))
            }
            _ => Some(Self::named(bytes)),
        }
    }
}

pub(super) fn has_index(kind: Kind) -> bool {
    matches!(kind, Kind::HASH | Kind::SORTED_SET)
}

/// The key by which a set orders its members.
pub(crate) fn set_order(member: &[u8]) -> Result<i64, &[u8]> {
    Some(member).filter(|member| member.len() <= INTEGER_LEN_MAX).and_then(integer).ok_or(member)
}

pub(super) fn read(number: &Number) -> usize {
    u32::from_le_bytes(*number) as usize
}

pub(super) fn number(number: usize) -> Number {
    u32::try_from(number).unwrap_or(u32::MAX).to_le_bytes()
}

/// The first of these positions for which `is_before` is false, by binary search.
pub(crate) fn partition_point(mut positions: Range<usize>, is_before: impl Fn(usize) -> bool) -> usize {
    while !positions.is_empty() {
        let middle = positions.start.midpoint(positions.end);
        positions = if is_before(middle) { middle + 1..positions.end } else { positions.start..middle };
    }
    positions.start
}
