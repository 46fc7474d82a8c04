//! Rewrites a [flat table](super::flat), a small collection in one byte string, in one pass, however many entries
//! change.

use std::ops::Range;

use bytes::Bytes;

use super::flat::{Element, Flat, Number, has_index, number, read};
use crate::error::CommandError;

/// Changes to a table. All positions are those of the old table.
#[derive(Default)]
pub(super) struct TableEdit<'a> {
    /// The ranges to remove, in any order. They may overlap.
    pub(super) removed: Vec<Range<usize>>,
    /// The elements to add, each before its position. Elements with the same position keep their order.
    pub(super) added: Vec<(usize, Element<'a>)>,
}

/// A part of the new table.
enum TablePiece<'a> {
    Kept(Range<usize>),
    Added(Element<'a>),
}

impl<'a> TableEdit<'a> {
    /// The new table. `None` if no entry is left.
    pub(super) fn apply(self, old: Flat<'_>, len_max: usize) -> Result<Option<Bytes>, CommandError> {
        let old = old.checked()?;
        let parts = self.parts(old.len());
        let span = |kept: &Range<usize>| old.start(kept.start)..old.start(kept.end);
        let (count, data_len) = parts.iter().fold((0, 0), |(count, len), part| match part {
            TablePiece::Kept(kept) => (count + kept.len(), len + span(kept).len()),
            TablePiece::Added(entry) => (count + 1, len + entry.stored_len(old.kind)),
        });
        let numbers = 1 + if has_index(old.kind) { 2 * count } else { count };
        let len = numbers * size_of::<Number>() + data_len;
        if count == 0 {
            return Ok(None);
        } else if len > len_max {
            return Err(CommandError::CollectionTooLong);
        }

        let mut bytes = Vec::with_capacity(len);
        bytes.resize(len - data_len, 0);
        let numbers = bytes.as_chunks_mut().0;
        numbers[0] = number(count);
        let (ends, index) = numbers[1..].split_at_mut(count);
        write_ends(old, &parts, ends);
        if has_index(old.kind) {
            write_index(old, &parts, index).ok_or(CommandError::Malformed)?;
        }
        for part in &parts {
            match part {
                TablePiece::Kept(kept) => bytes.extend_from_slice(&old.data[span(kept)]),
                TablePiece::Added(entry) => entry.write(old.kind, &mut bytes),
            }
        }
        Ok(Some(bytes.into()))
    }

    /// The new table in order, for an old one of `len` entries.
    fn parts(mut self, len: usize) -> Vec<TablePiece<'a>> {
        self.removed.sort_unstable_by_key(|removed| removed.start);
        self.added.sort_by_key(|(position, _)| *position);
        let mut parts = Vec::with_capacity(2 * self.added.len() + self.removed.len() + 1);
        let mut added = self.added.into_iter().peekable();
        let mut next = 0;
        for removed in self.removed.into_iter().chain(std::iter::once(len..len)) {
            let mut keep_until = |end: usize, parts: &mut Vec<_>| {
                if next < end.min(len) {
                    parts.push(TablePiece::Kept(next..end.min(len)));
                    next = end;
                }
            };
            while let Some((position, entry)) = added.next_if(|(position, _)| *position <= removed.start) {
                keep_until(position, &mut parts);
                parts.push(TablePiece::Added(entry));
            }
            keep_until(removed.start, &mut parts);
            next = next.max(removed.end);
        }
        parts
    }
}

fn write_ends(old: Flat<'_>, parts: &[TablePiece<'_>], ends: &mut [Number]) {
    let mut position = 0;
    let mut offset = 0;
    for part in parts {
        match part {
            TablePiece::Kept(kept) => {
                let start = old.start(kept.start);
                for (new, end) in ends[position..].iter_mut().zip(&old.ends[kept.clone()]) {
                    *new = number(read(end) - start + offset);
                }
                position += kept.len();
                offset = offset + old.start(kept.end) - start;
            }
            TablePiece::Added(entry) => {
                offset += entry.stored_len(old.kind);
                ends[position] = number(offset);
                position += 1;
            }
        }
    }
}

/// Merges the added names into the old index, without comparing the old names. `None` if the old index is corrupt.
fn write_index(old: Flat<'_>, parts: &[TablePiece<'_>], index: &mut [Number]) -> Option<()> {
    const REMOVED: Number = [u8::MAX; 4];
    let mut moved = vec![REMOVED; old.len()];
    let mut added = Vec::new();
    let mut position = 0;
    for part in parts {
        match part {
            TablePiece::Kept(kept) => {
                for (moved, to) in moved[kept.clone()].iter_mut().zip(position..) {
                    *moved = number(to);
                }
                position += kept.len();
            }
            TablePiece::Added(entry) => {
                added.push((old.rank_by_name(entry.name), entry.name, number(position)));
                position += 1;
            }
        }
    }
    added.sort_unstable();

    let mut free = index.iter_mut();
    let mut copied = 0;
    let added = added.into_iter().map(|(rank, _, position)| (rank, Some(position)));
    for (rank, position) in added.chain([(old.len(), None)]) {
        for before in &old.index[copied..rank] {
            let now = *moved.get(read(before))?;
            if now != REMOVED {
                *free.next()? = now;
            }
        }
        copied = rank;
        if let Some(position) = position {
            *free.next()? = position;
        }
    }
    if free.next().is_some() {
        // The old index has left out an entry.
        return None;
    }
    Some(())
}

/// The range of a single position.
pub(super) fn one(position: usize) -> Range<usize> {
    position..position + 1
}
