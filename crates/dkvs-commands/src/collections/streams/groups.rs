//! `XGROUP`: makes and removes groups and consumers.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::id::StreamId;
use super::layout::{Group, Section, split_id};
use super::stream::{Stream, try_all};
use crate::error::{CommandError, ParseError, StreamError};
use crate::items::Word;
use crate::reply::Reply;
use crate::words::{is, number};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum GroupChange {
    Create { start: GroupStart, makes_stream: bool },
    SetId(GroupStart),
    Destroy,
    CreateConsumer(Word),
    DeleteConsumer(Word),
}

/// The position from which a group delivers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupStart {
    /// `None` is the last id of the stream.
    after: Option<StreamId>,
    entries_read: Option<u64>,
}

impl GroupChange {
    pub(super) fn parse(subcommand: &[u8], words: &[Bytes]) -> Result<Self, ParseError> {
        match (&subcommand.to_ascii_lowercase()[..], words) {
            (b"create" | b"setid", [id, options @ ..]) => Self::parse_start(subcommand, id, options),
            (b"destroy", []) => Ok(Self::Destroy),
            (b"createconsumer", [name]) => Ok(Self::CreateConsumer(name.into())),
            (b"delconsumer", [name]) => Ok(Self::DeleteConsumer(name.into())),
            _ => Err(ParseError::subcommand("XGROUP", subcommand)),
        }
    }

    fn parse_start(subcommand: &[u8], id: &[u8], mut options: &[Bytes]) -> Result<Self, ParseError> {
        let creates = is(subcommand, "CREATE");
        let mut makes_stream = false;
        let mut entries_read = None;
        while let Some(option) = options.split_off_first() {
            if creates && is(option, "MKSTREAM") {
                makes_stream = true;
            } else if is(option, "ENTRIESREAD")
                && let Some(count) = options.split_off_first()
            {
                entries_read = match number(count)? {
                    ..-1 => return Err(ParseError::Other("value for ENTRIESREAD must be positive or -1")),
                    count => u64::try_from(count).ok(),
                };
            } else {
                return Err(ParseError::subcommand("XGROUP", subcommand));
            }
        }
        let after = match id {
            b"$" => None,
            _ if creates => Some(StreamId::parse(id)?),
            _ => Some(StreamId::parse_bound(id, 0)?),
        };
        let start = GroupStart { after, entries_read };
        Ok(if creates { Self::Create { start, makes_stream } } else { Self::SetId(start) })
    }

    pub(super) fn run(&self, stream: &mut Stream<'_>, name: &[u8]) -> Result<Reply, CommandError> {
        if !stream.exists() && !matches!(self, Self::Create { makes_stream: true, .. }) {
            return Err(StreamError::NoStream.into());
        }
        match (self, stream.find_group(name)?) {
            (Self::Create { .. }, Some(_)) => Err(StreamError::GroupExists.into()),
            (Self::Create { start, .. }, None) => {
                let section = stream.new_section(Section::STREAM, name)?;
                stream.records.put(Section::STREAM.by_name(name), &section.payload())?;
                // Writing the counters creates the stream, if there is none.
                stream.put_counters(stream.counters()?)?;
                start.store(stream, section, name)
            }
            (Self::Destroy, None) => Ok(Reply::Integer(0)),
            (_, None) => Err(StreamError::NoGroup.into()),
            (Self::SetId(start), Some(group)) => start.store(stream, group.section, name),
            (Self::Destroy, Some(group)) => destroy(stream, group),
            (Self::CreateConsumer(consumer), Some(group)) => match stream.consumer(group, consumer)? {
                Some(_) => Ok(Reply::Integer(0)),
                None => stream.see_consumer(group, consumer).map(|_| Reply::Integer(1)),
            },
            (Self::DeleteConsumer(consumer), Some(group)) => delete_consumer(stream, group, consumer),
        }
    }
}

impl GroupStart {
    fn store(self, stream: &mut Stream<'_>, section: Section, name: &[u8]) -> Result<Reply, CommandError> {
        let last_delivered = self.after.unwrap_or(stream.counters()?.last_id);
        stream.put_group(Group { section, name, last_delivered, entries_read: self.entries_read })?;
        Ok(Reply::Ok)
    }
}

fn destroy(stream: &mut Stream<'_>, group: Group<'_>) -> Result<Reply, CommandError> {
    let sections =
        stream.consumers(group)?.into_iter().map(|consumer| consumer.section).chain([group.section]);
    try_all(sections.map(|section| stream.remove_section(section)))?;
    stream.records.remove(Section::STREAM.by_name(group.name))?;
    Ok(Reply::Integer(1))
}

/// Deletes a consumer, and replies with the number of its pending entries, which are never delivered again.
fn delete_consumer(stream: &mut Stream<'_>, group: Group<'_>, name: &[u8]) -> Result<Reply, CommandError> {
    let Some(consumer) = stream.consumer(group, name)? else { return Ok(Reply::Integer(0)) };
    let held = stream.pending_in(consumer.section)?;
    let all = stream.pending_in(group.section)?;
    if held.len() == all.len() {
        // The consumer has all pending entries of its group, so they are removed without being read.
        stream.records.cut(all);
    } else {
        for record in stream.records.read(held.clone())? {
            stream.records.remove(group.section.by_id(split_id(record)?.0))?;
        }
    }
    stream.remove_section(consumer.section)?;
    stream.records.remove(group.section.by_name(name))?;
    Ok(Reply::length(held.len()))
}
