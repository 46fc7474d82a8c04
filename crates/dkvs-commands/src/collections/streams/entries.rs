//! `XADD`, `XRANGE`, `XREVRANGE`, `XDEL` and `XSETID`.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use serde::{Deserialize, Serialize};

use super::id::{IdRange, StreamId, parse_part};
use super::layout::{Counters, Section, split_id};
use super::records::{first, last};
use super::stream::Stream;
use super::trim::{Trim, TrimOptions};
use crate::collections::shown::FEW;
use crate::collections::table::size;
use crate::error::{CommandError, ParseError, StreamError};
use crate::items::{Item, ItemWriter, Items};
use crate::reply::{Reply, Shape};
use crate::words::{is, not_negative, number};

/// `XADD`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Addition {
    id: NewId,
    fields: Items,
    trim: Option<Trim>,
    needs_stream: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum NewId {
    /// `*`
    Now,
    /// `ms-*`
    At(u64),
    Exact(StreamId),
}

/// `XRANGE` and `XREVRANGE`, and `XREAD` for one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EntryRange {
    pub(super) ids: IdRange,
    pub(super) count: usize,
    pub(super) is_reversed: bool,
}

/// `XSETID`
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NewCounters {
    last_id: StreamId,
    added: Option<u64>,
    deleted_max: Option<StreamId>,
}

impl Addition {
    pub(super) fn parse(mut words: &[Bytes]) -> Result<Self, ParseError> {
        let mut options = TrimOptions::default();
        let mut needs_stream = false;
        words = options.read(words)?;
        while let [word, rest @ ..] = words
            && is(word, "NOMKSTREAM")
        {
            needs_stream = true;
            words = options.read(rest)?;
        }
        let id = words.first().map(|id| NewId::parse(id)).transpose()?;
        let trim = options.finish()?;
        let id = id
            .filter(|_| words.len() >= 3 && words.len() % 2 == 1)
            .ok_or_else(|| ParseError::arity("xadd"))?;
        if id == NewId::Exact(StreamId::ZERO) {
            return Err(ParseError::Other("The ID specified in XADD must be greater than 0-0"));
        }
        Ok(Self { id, fields: Items::of_words(&words[1..])?, trim, needs_stream })
    }

    /// The bytes of the entry, as its limit counts them.
    pub(in crate::collections) fn entry_len(&self) -> usize {
        self.fields.bytes().len()
    }

    pub(super) fn needs_time(&self) -> bool {
        self.id == NewId::Now
    }

    pub(super) fn run(&self, stream: &mut Stream<'_>) -> Result<Reply, CommandError> {
        if self.needs_stream && !stream.exists() {
            return Ok(Reply::Nil);
        }
        let counters = stream.counters()?;
        let id = self.id.after(counters.last_id, stream.now)?;
        stream.put_counters(Counters { last_id: id, added: counters.added.saturating_add(1), ..counters })?;
        let is_kept = self.trim.map_or(Ok(true), |trim| trim.run_before_adding(stream, id))?;
        let address = Section::STREAM.by_id(id);
        if stream.records.is_full(address.len() + self.fields.bytes().len()) {
            return Err(StreamError::Full.into());
        }
        if is_kept {
            stream.records.put(address, self.fields.bytes())?;
        }
        Ok(Reply::Bulk(id.to_string().into()))
    }
}

impl NewId {
    fn parse(word: &[u8]) -> Result<Self, ParseError> {
        match word {
            b"*" => Ok(Self::Now),
            [ms @ .., b'-', b'*'] => parse_part(ms).map(Self::At),
            _ => StreamId::parse(word).map(Self::Exact),
        }
    }

    fn after(self, last: StreamId, now: WallMs) -> Result<StreamId, StreamError> {
        let next = last.next().ok_or(StreamError::IdsExhausted)?;
        let id = match self {
            // After a failover, the clock may be behind the one that has made the last id.
            Self::Now => StreamId::new(now, 0).max(next),
            Self::At(ms) if ms == next.ms => next,
            Self::At(ms) => StreamId::new(ms, 0),
            Self::Exact(id) => id,
        };
        if id > last { Ok(id) } else { Err(StreamError::IdTooSmall) }
    }
}

impl EntryRange {
    pub(super) fn parse(ids: IdRange, is_reversed: bool, options: &[Bytes]) -> Result<Self, ParseError> {
        let mut count = usize::MAX;
        for option in options.chunks(2) {
            match option {
                [name, value] if is(name, "COUNT") => count = size(number(value)?.max(0)),
                _ => return Err(ParseError::Syntax),
            }
        }
        Ok(Self { ids, count, is_reversed })
    }

    pub(super) fn is_few(self) -> bool {
        self.count as u64 <= FEW
    }

    pub(super) fn run(self, stream: &Stream<'_>) -> Result<Reply, CommandError> {
        if self.count == 0 && stream.exists() {
            return Ok(Reply::NilArray);
        }
        let end = if self.is_reversed { last } else { first };
        let mut records = stream.records.read(end(&stream.entries(self.ids)?, self.count))?;
        if self.is_reversed {
            records.reverse();
        }
        list_entries(stream, &records)
    }
}

impl NewCounters {
    pub(super) fn parse(last_id: &[u8], options: &[Bytes]) -> Result<Self, ParseError> {
        const BELOW_DELETED: &str =
            "The ID specified in XSETID is smaller than the provided max_deleted_entry_id";
        let mut new = Self { last_id: StreamId::parse(last_id)?, added: None, deleted_max: None };
        for option in options.chunks(2) {
            match option {
                [name, count] if is(name, "ENTRIESADDED") => {
                    new.added = Some(not_negative(count, "entries_added must be positive")? as u64);
                }
                [name, id] if is(name, "MAXDELETEDID") => match StreamId::parse(id)? {
                    StreamId::ZERO => new.deleted_max = None,
                    id if id > new.last_id => return Err(ParseError::Other(BELOW_DELETED)),
                    id => new.deleted_max = Some(id),
                },
                _ => return Err(ParseError::Syntax),
            }
        }
        Ok(new)
    }

    pub(super) fn run(self, stream: &mut Stream<'_>) -> Result<Reply, CommandError> {
        let old = stream.counters()?;
        let length = stream.entries(IdRange::ALL)?.len() as u64;
        if !stream.exists() {
            return Err(CommandError::NoKey);
        } else if self.last_id < old.deleted_max {
            return Err(StreamError::BelowDeleted.into());
        } else if !stream.entries(IdRange::after(self.last_id))?.is_empty() {
            return Err(StreamError::BelowLastEntry.into());
        } else if self.added.is_some_and(|added| added < length) {
            return Err(StreamError::TooFewAdded.into());
        }
        stream.put_counters(Counters {
            last_id: self.last_id,
            deleted_max: self.deleted_max.unwrap_or(old.deleted_max),
            added: self.added.unwrap_or(old.added),
        })?;
        Ok(Reply::Ok)
    }
}

/// `XDEL`. A deleted entry stays pending until it is acknowledged or claimed.
pub(super) fn delete(stream: &mut Stream<'_>, ids: &[StreamId]) -> Result<Reply, CommandError> {
    let mut deleted = BTreeSet::new();
    for id in ids {
        if stream.entry(*id)?.is_some() {
            stream.records.remove(Section::STREAM.by_id(*id))?;
            deleted.insert(*id);
        }
    }
    if let Some(highest) = deleted.last() {
        let counters = stream.counters()?;
        stream.put_counters(Counters { deleted_max: counters.deleted_max.max(*highest), ..counters })?;
    }
    Ok(Reply::length(deleted.len()))
}

pub(super) fn list_entries(stream: &Stream<'_>, records: &[&[u8]]) -> Result<Reply, CommandError> {
    let mut reply = stream.new_reply();
    records.iter().try_for_each(|record| write_entry(record, &mut reply))?;
    Ok(Reply::Items(Shape::Array, reply.finish()))
}

/// Writes the id of an entry, and the list of its fields and values.
pub(super) fn write_entry(record: &[u8], reply: &mut ItemWriter) -> Result<(), CommandError> {
    let (id, fields) = split_id(record)?;
    let fields = Item::all_in(fields);
    reply.push(Item::Array(2))?;
    reply.push_text(id)?;
    reply.push(Item::Array(fields.clone().count()))?;
    reply.extend(fields)
}
