//! A stream while a command runs on it: its entries, groups, consumers and pending entries. The stream, each group and
//! each consumer has a *section*: a range of records that begins with its *head* (see [`layout`](super::layout)).

use std::ops::Range;

use dkvs_core::causal::hlc::WallMs;

use super::id::{IdRange, StreamId};
use super::layout::{COUNTERS_ADDRESS, Consumer, Counters, Group, Pending, Section, split_id};
use super::records::Records;
use crate::error::{CommandError, StreamError};
use crate::events::Event;
use crate::items::ItemWriter;

/// A view of a stream for one command. As in its [`Records`], reads do not see the command's own changes.
pub(super) struct Stream<'a> {
    pub(super) records: Records<'a>,
    pub(super) now: WallMs,
    /// The event of the command's side effect: trimming the stream, or creating a consumer.
    pub(super) event: Option<Event>,
}

/// Entries.
impl<'a> Stream<'a> {
    pub(super) fn exists(&self) -> bool {
        !self.records.table.is_empty()
    }

    pub(super) fn counters(&self) -> Result<Counters, CommandError> {
        match self.records.table.len().checked_sub(1) {
            Some(last) => Counters::decode(self.records.at(last)),
            None => Ok(Counters::default()),
        }
    }

    pub(super) fn put_counters(&mut self, counters: Counters) -> Result<(), CommandError> {
        self.records.put(COUNTERS_ADDRESS.into(), &counters.payload())
    }

    /// The positions of the entries with these ids.
    pub(super) fn entries(&self, ids: IdRange) -> Result<Range<usize>, CommandError> {
        self.records.with_ids(Section::STREAM, ids)
    }

    /// The record of an entry.
    pub(super) fn entry(&self, id: StreamId) -> Result<Option<&'a [u8]>, CommandError> {
        self.records.get(&Section::STREAM.by_id(id))
    }

    pub(super) fn id_at(&self, position: usize) -> Result<StreamId, CommandError> {
        Ok(split_id(self.records.at(position))?.0)
    }

    pub(super) fn new_reply(&self) -> ItemWriter {
        ItemWriter::new(self.records.table.reply_len_max())
    }
}

/// Groups and consumers.
impl<'a> Stream<'a> {
    pub(super) fn find_group(&self, name: &[u8]) -> Result<Option<Group<'a>>, CommandError> {
        self.records.get(&Section::STREAM.by_name(name))?.map(|record| self.follow(record)).transpose()
    }

    pub(super) fn group(&self, name: &[u8]) -> Result<Group<'a>, CommandError> {
        self.find_group(name)?.ok_or(StreamError::NoGroup.into())
    }

    /// All groups, in the order of their names.
    pub(super) fn groups(&self) -> Result<Vec<Group<'a>>, CommandError> {
        let records = self.records.read(self.names(Section::STREAM)?)?;
        let mut groups = try_all(records.into_iter().map(|record| self.follow(record)))?;
        groups.sort_unstable_by_key(|group| group.name);
        Ok(groups)
    }

    pub(super) fn put_group(&mut self, group: Group<'_>) -> Result<(), CommandError> {
        self.records.put(group.section.head(), &group.payload())
    }

    pub(super) fn consumer(
        &self,
        group: Group<'_>,
        name: &[u8],
    ) -> Result<Option<Consumer<'a>>, CommandError> {
        self.records.get(&group.section.by_name(name))?.map(Consumer::decode).transpose()
    }

    /// A group's consumers, in the order of their names.
    pub(super) fn consumers(&self, group: Group<'_>) -> Result<Vec<Consumer<'a>>, CommandError> {
        let mut consumers =
            try_all(self.records.read(self.names(group.section)?)?.into_iter().map(Consumer::decode))?;
        consumers.sort_unstable_by_key(|consumer| consumer.name);
        Ok(consumers)
    }

    /// Finds or makes a consumer, and notes that it was seen now.
    pub(super) fn see_consumer<'n>(
        &mut self,
        group: Group<'_>,
        name: &'n [u8],
    ) -> Result<Consumer<'n>, CommandError> {
        let (section, active) = match self.consumer(group, name)? {
            Some(known) => (known.section, known.active),
            None => {
                self.event = Some(Event::of('t', "xgroup-createconsumer"));
                (self.new_section(group.section, name)?, None)
            }
        };
        let consumer = Consumer { section, name, seen: self.now, active };
        self.put_consumer(group, consumer).map(|()| consumer)
    }

    /// Records that a consumer has received entries now.
    pub(super) fn mark_active(
        &mut self,
        group: Group<'_>,
        consumer: Consumer<'_>,
    ) -> Result<(), CommandError> {
        self.put_consumer(group, Consumer { active: Some(self.now), ..consumer })
    }

    /// Allocates a free section for a name in `parent`. A command may do that only once, because it does not see its
    /// own changes.
    pub(super) fn new_section(&mut self, parent: Section, name: &[u8]) -> Result<Section, CommandError> {
        for section in parent.candidates(name) {
            if self.records.get(&section.head())?.is_none() {
                return self.records.put(section.head(), &[]).map(|()| section);
            }
        }
        Err(StreamError::TooManyNames.into())
    }

    pub(super) fn remove_section(&mut self, section: Section) -> Result<(), CommandError> {
        self.records.with_keys(section.keys()).map(|positions| self.records.cut(positions))
    }

    /// The positions of the stream's groups, or of a group's consumers.
    pub(super) fn names(&self, section: Section) -> Result<Range<usize>, CommandError> {
        self.records.with_keys(section.name_keys())
    }

    fn put_consumer(&mut self, group: Group<'_>, consumer: Consumer<'_>) -> Result<(), CommandError> {
        self.records.put(group.section.by_name(consumer.name), &consumer.payload())
    }

    /// Follows a record by name in the stream's section to the head of its group.
    fn follow(&self, record: &[u8]) -> Result<Group<'a>, CommandError> {
        Group::decode(self.records.get(&Section::decode(record)?.head())?.unwrap_or_default())
    }
}

/// Pending entries.
impl<'a> Stream<'a> {
    pub(super) fn pending(
        &self,
        group: Group<'_>,
        id: StreamId,
    ) -> Result<Option<Pending<'a>>, CommandError> {
        self.records.get(&group.section.by_id(id))?.map(Pending::decode).transpose()
    }

    /// The positions of all pending entries of a group or a consumer.
    pub(super) fn pending_in(&self, section: Section) -> Result<Range<usize>, CommandError> {
        self.records.with_ids(section, IdRange::ALL)
    }

    /// The pending entries at these positions, in the section of `group` or of one of its consumers.
    pub(super) fn read_pending(
        &self,
        group: Group<'_>,
        positions: Range<usize>,
    ) -> Result<Vec<Pending<'a>>, CommandError> {
        try_all(self.records.read(positions)?.into_iter().map(|record| {
            if Section::of_record(record) == group.section {
                return Pending::decode(record);
            }
            self.pending(group, split_id(record)?.0)?.ok_or(CommandError::Malformed)
        }))
    }

    /// Makes an entry pending for the consumer with this section, and for no other.
    pub(super) fn put_pending(
        &mut self,
        group: Group<'_>,
        holder: Section,
        pending: Pending<'_>,
    ) -> Result<(), CommandError> {
        self.remove_pending(group, pending.id)?;
        self.records.put(group.section.by_id(pending.id), &pending.payload())?;
        self.records.put(holder.by_id(pending.id), &[])
    }

    /// Returns whether the entry was pending.
    pub(super) fn remove_pending(&mut self, group: Group<'_>, id: StreamId) -> Result<bool, CommandError> {
        let Some(pending) = self.pending(group, id)? else { return Ok(false) };
        if let Some(holder) = self.consumer(group, pending.consumer)? {
            self.records.remove(holder.section.by_id(id))?;
        }
        self.records.remove(group.section.by_id(id)).map(|()| true)
    }
}

/// Like `collect`, but continues after an error, so that one attempt finds the missing pages of all lookups.
pub(super) fn try_all<T>(
    lookups: impl Iterator<Item = Result<T, CommandError>>,
) -> Result<Vec<T>, CommandError> {
    Vec::from_iter(lookups).into_iter().collect()
}
