//! How far a group has read, and how far it lags behind, as `XINFO` reports it.
//!
//! Both numbers count all entries that were ever added. `XDEL` leaves holes of unknown size, so both may be unknown for
//! a group that has a hole ahead of it. The cases match those of Redis, since monitoring tools expect them.

use std::cmp::Ordering;
use std::ops::Range;

use super::id::{IdRange, StreamId};
use super::layout::{Counters, Group};
use super::stream::Stream;
use crate::error::CommandError;

/// A stream's current entries, and the counters of all that it ever had.
pub(super) struct Extent {
    pub(super) entries: Range<usize>,
    /// The id of the first entry, or 0-0 if there is none.
    pub(super) first_id: StreamId,
    pub(super) counters: Counters,
}

impl Extent {
    pub(super) fn of(stream: &Stream<'_>) -> Result<Self, CommandError> {
        let entries = stream.entries(IdRange::ALL)?;
        let first_id = if entries.is_empty() { StreamId::ZERO } else { stream.id_at(entries.start)? };
        Ok(Self { entries, first_id, counters: stream.counters()? })
    }

    /// Moves a group past its next entry.
    pub(super) fn advance(&self, group: &mut Group<'_>, id: StreamId) {
        let may_skip_trimmed = group.last_delivered < self.first_id;
        group.last_delivered = id;
        group.entries_read = match group.entries_read {
            Some(read) if !may_skip_trimmed && !self.has_hole_from(id) => Some(read.saturating_add(1)),
            Some(_) | None => self.added_until(id),
        };
    }

    pub(super) fn lag(&self, group: Group<'_>) -> Option<i64> {
        // If the group has not reached the first entry, it lags by all entries. Those that a trim has removed unread do
        // not count.
        if self.entries.is_empty() || group.last_delivered.max(self.counters.deleted_max) < self.first_id {
            return i64::try_from(self.entries.len()).ok();
        }
        let read = match group.entries_read {
            Some(read) if !self.has_hole_from(group.last_delivered) => read,
            Some(_) | None => self.added_until(group.last_delivered)?,
        };
        Some(self.counters.added.wrapping_sub(read).cast_signed())
    }

    fn has_hole_from(&self, id: StreamId) -> bool {
        !self.entries.is_empty() && self.counters.deleted_max >= id.max(self.first_id)
    }

    /// How many entries were added up to this id. That is known only at the ends of the stream.
    fn added_until(&self, id: StreamId) -> Option<u64> {
        let Counters { last_id, added, .. } = self.counters;
        if added == 0 || id == last_id || (id < last_id && self.entries.is_empty()) {
            return Some(added);
        }
        let trimmed = added.saturating_sub(self.entries.len() as u64);
        match id.cmp(&self.first_id) {
            _ if self.has_hole_from(self.first_id) => None,
            Ordering::Less => Some(trimmed),
            Ordering::Equal => Some(trimmed.saturating_add(1)),
            Ordering::Greater => None,
        }
    }
}
