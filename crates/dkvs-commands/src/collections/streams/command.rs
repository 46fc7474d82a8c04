//! All commands on one stream.

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_proto::{codec, wire};
use serde::{Deserialize, Serialize};

use super::claim::{AutoClaim, Claim};
use super::delivery::Delivery;
use super::entries::{self, Addition, EntryRange, NewCounters};
use super::groups::GroupChange;
use super::id::{IdRange, StreamId};
use super::info::InfoQuery;
use super::pending::{self, PendingQuery};
use super::records::Records;
use super::stream::Stream;
use super::trim::Trim;
use crate::collections::draft::Draft;
use crate::error::{CommandError, ParseError};
use crate::events::Event;
use crate::items::Word;
use crate::reply::{Class, Reply};

/// A command on one stream. Each [`Word`] here names a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StreamCommand {
    /// Counts the entries above an id.
    CountAfter(StreamId),
    /// Counts the entries that a group has yet to deliver.
    Backlog(Word),
    LastId,
    Range(EntryRange),
    Info(InfoQuery),
    Pending(Word, Option<PendingQuery>),
    Add(Addition),
    Trim(Trim),
    Delete(#[serde(with = "wire::list")] Vec<StreamId>),
    SetId(NewCounters),
    Group(Word, GroupChange),
    Deliver(Word, Delivery),
    Acknowledge(Word, #[serde(with = "wire::list")] Vec<StreamId>),
    Claim(Word, Claim),
    AutoClaim(Word, AutoClaim),
}

impl StreamCommand {
    /// The subcommand of `XGROUP` and `XINFO` is the first of the `arguments`.
    pub(in crate::collections) fn parse(name: &str, arguments: &[Bytes]) -> Result<Self, ParseError> {
        Ok(match (name, arguments) {
            ("xlen", []) => Self::CountAfter(StreamId::ZERO),
            ("xrange", [first, last, options @ ..]) | ("xrevrange", [last, first, options @ ..]) => {
                Self::Range(EntryRange::parse(IdRange::parse(first, last)?, name == "xrevrange", options)?)
            }
            ("xinfo", [query, rest @ ..]) => Self::Info(InfoQuery::parse(query, rest)?),
            ("xpending", [group]) => Self::Pending(group.into(), None),
            ("xpending", [group, query @ ..]) => {
                Self::Pending(group.into(), Some(PendingQuery::parse(query)?))
            }
            ("xadd", [_, _, _, ..]) => Self::Add(Addition::parse(arguments)?),
            ("xtrim", [_, _, ..]) => Self::Trim(Trim::parse(arguments)?),
            ("xdel", [_, ..]) => Self::Delete(StreamId::parse_all(arguments)?),
            ("xsetid", [id, options @ ..]) => Self::SetId(NewCounters::parse(id, options)?),
            ("xgroup", [change, group, rest @ ..]) => {
                Self::Group(group.into(), GroupChange::parse(change, rest)?)
            }
            ("xack", [group, _, ..]) => {
                Self::Acknowledge(group.into(), StreamId::parse_all(&arguments[1..])?)
            }
            ("xclaim", [group, consumer, idle, _, ..]) => {
                Self::Claim(group.into(), Claim::parse(consumer, idle, &arguments[3..])?)
            }
            ("xautoclaim", [group, consumer, idle, first, options @ ..]) => {
                Self::AutoClaim(group.into(), AutoClaim::parse(consumer, idle, first, options)?)
            }
            (
                "xlen" | "xrange" | "xrevrange" | "xinfo" | "xpending" | "xadd" | "xtrim" | "xdel" | "xsetid"
                | "xgroup" | "xack" | "xclaim" | "xautoclaim",
                _,
            ) => return Err(ParseError::arity(name)),
            _ => return Err(ParseError::Unknown),
        })
    }

    pub(in crate::collections) fn class(&self) -> Class {
        match self {
            Self::CountAfter(_) | Self::Backlog(_) | Self::LastId => Class::Read,
            Self::Range(_) | Self::Info(_) | Self::Pending(..) => Class::Read,
            Self::Add(_) | Self::Deliver(..) | Self::Claim(..) | Self::AutoClaim(..) => Class::Long,
            // These commands have short replies, so they could run at the proposer. But the other writes of a stream
            // are transactions of a front end, and each such command would make one of those conflict.
            Self::Trim(_) | Self::Delete(_) | Self::SetId(_) | Self::Group(..) | Self::Acknowledge(..) => {
                Class::Long
            }
        }
    }

    pub(in crate::collections) fn needs_time(&self) -> bool {
        match self {
            Self::Add(addition) => addition.needs_time(),
            Self::Info(query) => matches!(query, InfoQuery::Consumers(_)),
            Self::Pending(_, query) => query.is_some(),
            Self::Group(..) | Self::Deliver(..) | Self::Claim(..) | Self::AutoClaim(..) => true,
            Self::CountAfter(_) | Self::Backlog(_) | Self::LastId | Self::Range(_) => false,
            Self::Trim(_) | Self::Delete(_) | Self::SetId(_) | Self::Acknowledge(..) => false,
        }
    }

    pub(in crate::collections) fn reads_many(&self) -> bool {
        matches!(self, Self::Range(range) if !range.is_few())
    }

    pub(in crate::collections) fn carried_len(&self) -> usize {
        codec::encoded_len(self)
    }

    pub(in crate::collections) fn run(
        &self,
        draft: &mut Draft<'_>,
        now: WallMs,
    ) -> Result<Reply, CommandError> {
        let mut stream = Stream { records: Records::of(draft)?, now, event: None };
        let reply = self.run_on(&mut stream)?;
        if let Some(pager) = draft.budget.0 {
            pager.stream_event.set(stream.event);
        }
        stream.records.apply(draft).map(|()| reply)
    }

    /// The event of a command that has changed the stream. Its execution may add [another](Stream::event).
    pub(in crate::collections) fn event(&self) -> Option<Event> {
        let name = match self {
            Self::Add(_) => "xadd",
            Self::Trim(_) => "xtrim",
            Self::Delete(_) => "xdel",
            Self::SetId(_) => "xsetid",
            Self::Group(_, GroupChange::Create { .. }) => "xgroup-create",
            Self::Group(_, GroupChange::SetId(_)) => "xgroup-setid",
            Self::Group(_, GroupChange::Destroy) => "xgroup-destroy",
            Self::Group(_, GroupChange::DeleteConsumer(_)) => "xgroup-delconsumer",
            Self::Group(_, GroupChange::CreateConsumer(_))
            | Self::Deliver(..)
            | Self::Acknowledge(..)
            | Self::Claim(..)
            | Self::AutoClaim(..)
            | Self::CountAfter(_)
            | Self::Backlog(_)
            | Self::LastId
            | Self::Range(_)
            | Self::Info(_)
            | Self::Pending(..) => return None,
        };
        Some(Event::of('t', name))
    }

    fn run_on(&self, stream: &mut Stream<'_>) -> Result<Reply, CommandError> {
        match self {
            Self::CountAfter(id) => Ok(Reply::length(stream.entries(IdRange::after(*id))?.len())),
            Self::Backlog(group) => Self::CountAfter(stream.group(group)?.last_delivered).run_on(stream),
            Self::LastId => Ok(Reply::Bulk(stream.counters()?.last_id.to_string().into())),
            Self::Range(range) => range.run(stream),
            Self::Info(query) => query.run(stream),
            Self::Pending(group, None) => pending::summarize(stream, stream.group(group)?),
            Self::Pending(group, Some(query)) => query.run(stream, stream.group(group)?),
            Self::Add(addition) => addition.run(stream),
            Self::Trim(trim) => trim.run(stream),
            Self::Delete(ids) => entries::delete(stream, ids),
            Self::SetId(counters) => counters.run(stream),
            Self::Group(group, change) => change.run(stream, group),
            Self::Deliver(group, delivery) => delivery.run(stream, stream.group(group)?),
            Self::Acknowledge(group, ids) => pending::acknowledge(stream, group, ids),
            Self::Claim(group, claim) => claim.run(stream, stream.group(group)?),
            Self::AutoClaim(group, claim) => claim.run(stream, stream.group(group)?),
        }
    }
}
