//! Reads the keys of a bundle as *flat* values, without pages, for the commands that combine them.
//!
//! All members of an intersection or a difference come from one source, its *pivot*: the shortest source of an
//! intersection, or the first of a difference. So much larger sources are not read: the pivot's members are looked up
//! in them.

use bytes::Bytes;
use dkvs_core::register::{Kind, Value};
use dkvs_proto::page::Descriptor;

use crate::collections::Paged;
use crate::collections::combine::Combination;
use crate::collections::flat::{Element, Flat, set_order};
use crate::collections::table::Table;
use crate::error::CommandError;
use crate::transaction::WorkingCopy;
use crate::tree::Pager;

/// A source that is more than this many times as long as the pivot is searched by lookups instead of read. Lookups are
/// also used if the sources are too long to read.
const LOOKUP_RATIO_MIN: usize = 8;

impl WorkingCopy<'_> {
    /// The values of `keys`, filtered to the members that matter to the combination. Records their full counts in
    /// `combination`.
    pub(super) fn sources(
        &mut self,
        combination: &mut Combination,
        keys: &[Bytes],
    ) -> Result<Vec<Option<Value>>, CommandError> {
        let mut lens = Vec::with_capacity(keys.len());
        for key in keys {
            let value = self.value(key)?;
            if value.as_ref().is_some_and(|value| !combination.kinds().contains(&value.kind)) {
                return Err(CommandError::WrongType);
            }
            lens.push(value.as_ref().map_or(0, Descriptor::flat_len_of));
            combination
                .full_counts
                .push(self.inspect(key, |value, pager| count_members(&value, pager))?.unwrap_or(0));
        }
        let len_max = self.limits().sources_len_max;
        let pivot = combination.pivot(&lens);
        let pivot_value = pivot.map_or(Ok(None), |index| self.flat_value(&keys[index], len_max))?;
        let members = Table::of(pivot_value.as_ref(), combination.kinds())?.checked()?;
        // Sources that are too long to read together are all searched by lookups, if they are longer than the pivot.
        let ratio_max = if lens.iter().sum::<usize>() < len_max { LOOKUP_RATIO_MIN } else { 1 };
        let read_len_max = pivot.map_or(usize::MAX, |index| ratio_max * lens[index]);

        let mut len_left = len_max;
        let mut values = Vec::with_capacity(keys.len());
        for (key, len) in keys.iter().zip(lens) {
            let (value, work) = if len <= read_len_max {
                (self.flat_value(key, len_left)?, len)
            } else {
                (self.inspect(key, |value, pager| only(members, value, pager))?.flatten(), members.flat_len())
            };
            len_left = len_left.checked_sub(work).ok_or(CommandError::ReadTooLarge)?;
            values.push(value);
        }
        Ok(values)
    }

    /// A key's value without pages.
    pub(super) fn flat_value(&mut self, key: &Bytes, len_max: usize) -> Result<Option<Value>, CommandError> {
        self.inspect(key, |value, pager| match Paged::of(Some(&value), Some(pager)) {
            _ if Descriptor::flat_len_of(&value) > len_max => Err(CommandError::ReadTooLarge),
            Some(paged) => Ok(Value { bytes: paged.to_flat()?, ..value }),
            None => Ok(value),
        })
    }
}

fn count_members(value: &Value, pager: &Pager<'_>) -> Result<usize, CommandError> {
    match Paged::of(Some(value), Some(pager)) {
        Some(paged) => Ok(paged.len()),
        None => Table::of(Some(value), &[value.kind]).map(Table::len),
    }
}

/// Filters a large set down to the members that are also in `members`.
fn only(members: Table<'_>, value: Value, pager: &Pager<'_>) -> Result<Option<Value>, CommandError> {
    let Some(paged) = Paged::of(Some(&value), Some(pager)) else { return Ok(Some(value)) };
    let mut found: Vec<_> = members.all()?.filter_map(|member| paged.find(member.name)).collect();
    if value.kind == Kind::SET {
        found.sort_by_cached_key(|member| set_order(member.name));
    } else {
        found.sort_unstable_by(Element::by_score);
    }
    Ok(Flat::encode(value.kind, found, Descriptor::flat_len_of(&value))?
        .map(|bytes| Value { bytes, ..value }))
}
