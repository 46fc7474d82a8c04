//! `XINFO`: reports on a stream, its groups and its consumers.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::entries::write_entry;
use super::id::StreamId;
use super::lag::Extent;
use super::layout::{Group, Section};
use super::records::{first, last};
use super::stream::{Stream, try_all};
use crate::collections::table::size;
use crate::error::{CommandError, ParseError};
use crate::items::{Item, ItemWriter, Word};
use crate::reply::{Reply, Shape};
use crate::words::{is, number};

/// `FULL` lists this many entries of each kind, unless it has a `COUNT`.
const DEFAULT_COUNT: usize = 10;

/// DKVS has no radix tree, but clients expect its size. It is reported as if each node had this many entries.
const ENTRIES_PER_NODE: usize = 100;

/// A time that a consumer does not have yet.
const NEVER: Item<'_> = Item::Integer(-1);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum InfoQuery {
    Summary,
    /// `FULL`, with at most this many entries in each list.
    Full(usize),
    Groups,
    Consumers(Word),
}

/// An answer while it is written.
struct Report<'s, 'a> {
    stream: &'s Stream<'a>,
    extent: Extent,
    items: ItemWriter,
}

type Written = Result<(), CommandError>;

impl InfoQuery {
    pub(super) fn parse(subcommand: &[u8], words: &[Bytes]) -> Result<Self, ParseError> {
        Ok(match (&subcommand.to_ascii_lowercase()[..], words) {
            (b"stream", []) => Self::Summary,
            (b"stream", [full]) if is(full, "FULL") => Self::Full(DEFAULT_COUNT),
            (b"stream", [full, option, count]) if is(full, "FULL") && is(option, "COUNT") => {
                match number(count)? {
                    ..0 => Self::Full(DEFAULT_COUNT),
                    0 => Self::Full(usize::MAX),
                    count => Self::Full(size(count)),
                }
            }
            (b"groups", []) => Self::Groups,
            (b"consumers", [group]) => Self::Consumers(group.into()),
            _ => return Err(ParseError::subcommand("XINFO", subcommand)),
        })
    }

    pub(super) fn run(&self, stream: &Stream<'_>) -> Result<Reply, CommandError> {
        if !stream.exists() {
            return Err(CommandError::NoKey);
        }
        let mut report = Report { stream, extent: Extent::of(stream)?, items: stream.new_reply() };
        let (shape, written) = match self {
            Self::Summary => (Shape::Map, report.summary()),
            Self::Full(count) => (Shape::Map, report.full(*count)),
            Self::Groups => (Shape::Array, report.groups()),
            Self::Consumers(group) => (Shape::Array, report.consumers(stream.group(group)?)),
        };
        written.map(|()| Reply::Items(shape, report.items.finish()))
    }
}

impl Report<'_, '_> {
    fn summary(&mut self) -> Written {
        self.counters()?;
        self.field("groups", Item::count(self.stream.names(Section::STREAM)?.len()))?;
        self.entry_or_nil("first-entry", first(&self.extent.entries, 1))?;
        self.entry_or_nil("last-entry", last(&self.extent.entries, 1))
    }

    fn full(&mut self, count: usize) -> Written {
        self.counters()?;
        let records = self.stream.records.read(first(&self.extent.entries, count))?;
        self.field("entries", Item::Array(records.len()))?;
        records.into_iter().try_for_each(|record| write_entry(record, &mut self.items))?;
        let groups = self.stream.groups()?;
        self.field("groups", Item::Array(groups.len()))?;
        self.each(groups, |report, group| report.full_group(group, count))
    }

    fn full_group(&mut self, group: Group<'_>, count: usize) -> Written {
        self.begin_map(7, group.name)?;
        self.progress(group)?;
        self.pending(group, group.section, count)?;
        let consumers = self.stream.consumers(group)?;
        self.field("consumers", Item::Array(consumers.len()))?;
        self.each(consumers, |report, consumer| {
            report.begin_map(5, consumer.name)?;
            report.field("seen-time", Item::unsigned(consumer.seen))?;
            report.field("active-time", consumer.active.map_or(NEVER, Item::unsigned))?;
            report.pending(group, consumer.section, count)
        })
    }

    fn groups(&mut self) -> Written {
        let stream = self.stream;
        self.each(stream.groups()?, |report, group| {
            report.begin_map(6, group.name)?;
            report.field("consumers", Item::count(stream.names(group.section)?.len()))?;
            report.field("pending", Item::count(stream.pending_in(group.section)?.len()))?;
            report.progress(group)
        })
    }

    fn consumers(&mut self, group: Group<'_>) -> Written {
        let stream = self.stream;
        let since = |time| Item::unsigned(stream.now.saturating_sub(time));
        self.each(stream.consumers(group)?, |report, consumer| {
            report.begin_map(4, consumer.name)?;
            report.field("pending", Item::count(stream.pending_in(consumer.section)?.len()))?;
            report.field("idle", since(consumer.seen))?;
            report.field("inactive", consumer.active.map_or(NEVER, since))
        })
    }

    fn counters(&mut self) -> Written {
        let Extent { first_id, counters, .. } = self.extent;
        let length = self.extent.entries.len();
        self.field("length", Item::count(length))?;
        self.field("radix-tree-keys", Item::count(length.div_ceil(ENTRIES_PER_NODE)))?;
        self.field("radix-tree-nodes", Item::count(length.div_ceil(ENTRIES_PER_NODE) + 1))?;
        self.id("last-generated-id", counters.last_id)?;
        self.id("max-deleted-entry-id", counters.deleted_max)?;
        self.field("entries-added", Item::unsigned(counters.added))?;
        self.id("recorded-first-entry-id", first_id)
    }

    fn progress(&mut self, group: Group<'_>) -> Written {
        self.id("last-delivered-id", group.last_delivered)?;
        self.field("entries-read", group.entries_read.map_or(Item::Nil, Item::unsigned))?;
        self.field("lag", self.extent.lag(group).map_or(Item::Nil, Item::Integer))
    }

    /// The pending entries of a group, or of one of its consumers.
    fn pending(&mut self, group: Group<'_>, section: Section, count: usize) -> Written {
        let all = self.stream.pending_in(section)?;
        let listed = self.stream.read_pending(group, first(&all, count))?;
        self.field("pel-count", Item::count(all.len()))?;
        self.field("pending", Item::Array(listed.len()))?;
        let names_consumers = section == group.section;
        for pending in listed {
            self.items.push(Item::Array(if names_consumers { 4 } else { 3 }))?;
            self.items.push_text(pending.id)?;
            if names_consumers {
                self.items.push(Item::Bulk(pending.consumer))?;
            }
            self.items.extend([pending.delivered, pending.deliveries].map(Item::unsigned))?;
        }
        Ok(())
    }

    fn each<T>(&mut self, all: Vec<T>, write: impl Fn(&mut Self, T) -> Written) -> Written {
        try_all(all.into_iter().map(|one| write(self, one))).map(drop)
    }

    /// Begins a map with this many fields, of which the name is the first.
    fn begin_map(&mut self, fields: usize, name: &[u8]) -> Written {
        self.items.push(Item::Map(fields))?;
        self.field("name", Item::Bulk(name))
    }

    fn entry_or_nil(&mut self, name: &str, mut position: Range<usize>) -> Written {
        let Some(position) = position.next() else { return self.field(name, Item::Nil) };
        self.items.push_text(name)?;
        write_entry(self.stream.records.at(position), &mut self.items)
    }

    fn id(&mut self, name: &str, id: StreamId) -> Written {
        self.field(name, Item::Bulk(id.to_string().as_bytes()))
    }

    fn field(&mut self, name: &str, value: Item<'_>) -> Written {
        self.items.extend([Item::Bulk(name.as_bytes()), value])
    }
}
