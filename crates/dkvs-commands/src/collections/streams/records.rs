//! Finds the [records](super::layout) of a stream by their *addresses*, the bytes that they begin with, and collects a
//! command's changes into one edit.
//!
//! Reads see the stream as it was before the command. After a page miss a record seems absent, so that a loop finds all
//! pages that it lacks. A search for a range fails instead, because its ends would be wrong, and would request pages
//! that are not needed.

use std::collections::BTreeMap;
use std::ops::Range;

use dkvs_proto::page::key_of;

use super::id::IdRange;
use super::layout::{Address, Section, split_id};
use crate::collections::draft::Draft;
use crate::collections::edit::{TableEdit, one};
use crate::collections::flat::Element;
use crate::collections::table::Table;
use crate::error::CommandError;
use crate::tree::Pager;
use crate::work::WorkBudget;

/// A stream's size limit divided by this is reserved for consumers, because the deliveries that drain a stream first
/// lengthen it.
const RESERVE_DIVISOR: usize = 32;

pub(super) struct Records<'a> {
    pub(super) table: Table<'a>,
    budget: WorkBudget<'a>,
    /// The changed records, by address. `None` removes a record.
    changed: BTreeMap<Address, Option<Vec<u8>>>,
    changed_len: usize,
    removed: Vec<Range<usize>>,
}

impl<'a> Records<'a> {
    pub(super) fn of(draft: &Draft<'a>) -> Result<Self, CommandError> {
        Ok(Self {
            table: draft.table.checked()?,
            budget: draft.budget,
            changed: BTreeMap::new(),
            changed_len: 0,
            removed: Vec::new(),
        })
    }

    pub(super) fn at(&self, position: usize) -> &'a [u8] {
        self.table.entry(position).name
    }

    pub(super) fn get(&self, address: &[u8]) -> Result<Option<&'a [u8]>, CommandError> {
        self.budget.spend_elements(1)?;
        Ok(self.find(address).1)
    }

    /// The records at these positions, if they fit a reply.
    pub(super) fn read(&self, positions: Range<usize>) -> Result<Vec<&'a [u8]>, CommandError> {
        self.budget.spend_elements(positions.len())?;
        let records = self.table.range(positions, false)?.map(|element| element.name).collect();
        self.check().map(|()| records)
    }

    /// The positions of the records with these ids in a *section*: the records of the stream itself, of a group or of a
    /// consumer.
    pub(super) fn with_ids(&self, section: Section, ids: IdRange) -> Result<Range<usize>, CommandError> {
        let start = self.find(&section.by_id(ids.first)).0;
        let (last, record) = self.find(&section.by_id(ids.last));
        self.check().map(|()| start..start.max(last + usize::from(record.is_some())))
    }

    /// The positions of the records whose first eight bytes are among `keys`.
    pub(super) fn with_keys(&self, keys: Range<u64>) -> Result<Range<usize>, CommandError> {
        let positions = self.table.seek(keys.start).0..self.table.seek(keys.end).0;
        self.check().map(|()| positions.start..positions.end.max(positions.start))
    }

    pub(super) fn put(&mut self, address: Address, payload: &[u8]) -> Result<(), CommandError> {
        let record = [&address, payload].concat();
        self.change(address, Some(record))
    }

    pub(super) fn remove(&mut self, address: Address) -> Result<(), CommandError> {
        self.change(address, None)
    }

    /// Removes records without reading them.
    pub(super) fn cut(&mut self, positions: Range<usize>) {
        self.removed.push(positions);
    }

    /// Whether the stream has reached the space that is kept for pending entries, and the command removes fewer bytes
    /// than it adds.
    pub(super) fn is_full(&self, added_len: usize) -> bool {
        let len_max = self.budget.0.map_or(usize::MAX, |pager| pager.limits.collection_len_max);
        self.table.flat_len() > len_max - len_max / RESERVE_DIVISOR
            && !self.removed.iter().any(|cut| self.table.is_longer(cut, added_len.saturating_sub(1)))
    }

    pub(super) fn apply(mut self, draft: &mut Draft<'_>) -> Result<(), CommandError> {
        let mut edit = TableEdit { removed: std::mem::take(&mut self.removed), added: Vec::new() };
        for (address, new) in &self.changed {
            let (position, old) = self.find(address);
            if old != new.as_deref() {
                edit.removed.extend(old.map(|_| one(position)));
                edit.added.extend(new.as_deref().map(|record| (position, Element::named(record))));
            }
        }
        draft.apply(edit)
    }

    fn change(&mut self, address: Address, record: Option<Vec<u8>>) -> Result<(), CommandError> {
        self.budget.spend_elements(1)?;
        self.changed_len += record.as_ref().unwrap_or(&address).len();
        if self.changed_len > self.budget.size_limits().change_len_max {
            return Err(CommandError::ChangeTooLarge);
        }
        self.changed.insert(address, record);
        Ok(())
    }

    /// The position where a record is or belongs, and the record if it is there.
    fn find(&self, address: &[u8]) -> (usize, Option<&'a [u8]>) {
        let key = key_of(address);
        let (mut position, mut record) = self.table.seek(key);
        if let Some(first) = record.filter(|first| *first < address) {
            let end = self.table.seek(key.saturating_add(1)).0;
            // The ids of one millisecond mostly have no gaps, so the sequence number predicts the position. Trying that
            // first saves the pages of a binary search.
            let latest = position.saturating_add(distance(first, address)).min(end).max(position + 1);
            position = if self.at(latest - 1) < address {
                latest
            } else {
                self.search(position + 1..latest - 1, address)
            };
            record = if position < end { Some(self.at(position)) } else { None };
        }
        (position, record.filter(|record| record.starts_with(address)))
    }

    /// A binary search that stops at a missing page, since further probes would request pages that are not needed.
    fn search(&self, mut positions: Range<usize>, address: &[u8]) -> usize {
        while !positions.is_empty() {
            let middle = positions.start.midpoint(positions.end);
            match self.at(middle) {
                // A record on a missing page reads as empty.
                [] => return middle,
                record if record < address => positions.start = middle + 1,
                _ => positions.end = middle,
            }
        }
        positions.start
    }

    fn check(&self) -> Result<(), CommandError> {
        Ok(self.budget.0.map_or(Ok(()), Pager::check)?)
    }
}

/// The first `count` of these positions.
pub(super) fn first(positions: &Range<usize>, count: usize) -> Range<usize> {
    positions.start..positions.start + count.min(positions.len())
}

/// The last `count` of these positions.
pub(super) fn last(positions: &Range<usize>, count: usize) -> Range<usize> {
    positions.end - count.min(positions.len())..positions.end
}

/// An upper bound on the number of positions from a record to a later address in its section.
fn distance(record: &[u8], address: &[u8]) -> usize {
    match (split_id(record), split_id(address)) {
        (Ok((from, _)), Ok((to, _))) if from.ms == to.ms => {
            usize::try_from(to.sequence.saturating_sub(from.sequence)).unwrap_or(usize::MAX)
        }
        _ => usize::MAX,
    }
}
