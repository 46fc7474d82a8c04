//! `XACK` and `XPENDING`, and the limits of commands on many pending entries.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::id::{IdRange, StreamId};
use super::layout::Group;
use super::records::first;
use super::stream::{Stream, try_all};
use crate::collections::table::size;
use crate::error::{CommandError, ParseError};
use crate::items::{Item, Word};
use crate::reply::{Reply, Shape};
use crate::words::{is, number};

/// Limit on the pending entries that a query reads in one window.
const WINDOW_MAX: usize = 1 << 16;

/// Limits on what one command makes pending. Each pending entry repeats the name of its consumer.
const TAKEN_COUNT_MAX: usize = 10_000;
const TAKEN_NAMES_LEN_MAX: usize = 2 << 20;

/// A command may always read this many pending entries. It reads more only if their estimated bytes are within
/// `READ_LEN_MAX`.
const READ_COUNT_MIN: usize = 100;
const READ_LEN_MAX: usize = 32 << 20;

/// `XPENDING` with a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingQuery {
    ids: IdRange,
    count: usize,
    idle_ms_min: u64,
    consumer: Option<Word>,
}

impl PendingQuery {
    pub(super) fn parse(words: &[Bytes]) -> Result<Self, ParseError> {
        let (idle_ms_min, rest) = match words {
            _ if !(3..=6).contains(&words.len()) => return Err(ParseError::Syntax),
            [option, ms, rest @ ..] if is(option, "IDLE") => (number(ms)?.max(0).unsigned_abs(), rest),
            _ => (0, words),
        };
        let [first, last, count, consumer @ ..] = rest else { return Err(ParseError::Syntax) };
        let count = size(number(count)?.max(0));
        Ok(Self {
            ids: IdRange::parse(first, last)?,
            count,
            idle_ms_min,
            consumer: consumer.first().map(Word::from),
        })
    }

    pub(super) fn run(&self, stream: &Stream<'_>, group: Group<'_>) -> Result<Reply, CommandError> {
        let section = match &self.consumer {
            Some(name) => stream.consumer(group, name)?.map(|consumer| consumer.section),
            None => Some(group.section),
        };
        let mut rest = section.map_or(Ok(0..0), |section| stream.records.with_ids(section, self.ids))?;
        let mut reply = stream.new_reply();
        let mut wanted = self.count;
        // The query reads a *window* of pending entries at a time. Doubling it fetches few pages if the first entries
        // are idle for long enough, and needs few fetches if they are not.
        let mut window_len = wanted;
        while wanted > 0 && !rest.is_empty() {
            let window = first(&rest, window_len.min(WINDOW_MAX));
            rest.start = window.end;
            window_len = 2 * window.len();
            let found = stream.read_pending(group, window)?.into_iter();
            for pending in
                found.filter(|pending| pending.idle_ms(stream.now) >= self.idle_ms_min).take(wanted)
            {
                reply.push(Item::Array(4))?;
                reply.push_text(pending.id)?;
                reply.push(Item::Bulk(pending.consumer))?;
                reply.extend([pending.idle_ms(stream.now), pending.deliveries].map(Item::unsigned))?;
                wanted -= 1;
            }
        }
        Ok(Reply::Items(Shape::Array, reply.finish()))
    }
}

/// `XPENDING` without a range: the count, the first and the last id, and the count of each consumer.
pub(super) fn summarize(stream: &Stream<'_>, group: Group<'_>) -> Result<Reply, CommandError> {
    let all = stream.pending_in(group.section)?;
    if all.is_empty() {
        return Reply::array([Item::Integer(0), Item::Nil, Item::Nil, Item::NilArray]);
    }
    let consumers = stream.consumers(group)?.into_iter();
    let mut counts =
        try_all(consumers.map(|consumer| Ok((consumer.name, stream.pending_in(consumer.section)?.len()))))?;
    counts.retain(|(_, count)| *count > 0);

    let mut reply = stream.new_reply();
    reply.push(Item::count(all.len()))?;
    reply.push_text(stream.id_at(all.start)?)?;
    reply.push_text(stream.id_at(all.end - 1)?)?;
    reply.push(Item::Array(counts.len()))?;
    for (name, count) in counts {
        reply.extend([Item::Array(2), Item::Bulk(name)])?;
        reply.push_text(count)?;
    }
    Ok(Reply::Items(Shape::Array, reply.finish()))
}

/// How many entries one command may make pending for this consumer.
pub(super) fn taken_count_max(consumer: &[u8]) -> usize {
    (TAKEN_NAMES_LEN_MAX / consumer.len().max(1)).clamp(1, TAKEN_COUNT_MAX)
}

/// Shortens a range of pending ids until one command can read their entries. It estimates their bytes from the mean
/// length of all entries between them, which the tree provides without reading them.
pub(super) fn within_read_limit(
    stream: &Stream<'_>,
    mut pending: Range<usize>,
) -> Result<Range<usize>, CommandError> {
    while pending.len() > READ_COUNT_MIN {
        let ids = IdRange { first: stream.id_at(pending.start)?, last: stream.id_at(pending.end - 1)? };
        let entries = stream.entries(ids)?;
        let len_max = READ_LEN_MAX.saturating_mul(entries.len().div_ceil(pending.len()));
        if !stream.records.table.is_longer(&entries, len_max) {
            break;
        }
        pending = first(&pending, READ_COUNT_MIN.max(pending.len() / 2));
    }
    Ok(pending)
}

/// `XACK`
pub(super) fn acknowledge(
    stream: &mut Stream<'_>,
    group: &[u8],
    ids: &[StreamId],
) -> Result<Reply, CommandError> {
    let Some(group) = stream.find_group(group)? else { return Ok(Reply::Integer(0)) };
    let mut acknowledged = BTreeSet::new();
    for id in ids {
        if stream.remove_pending(group, *id)? {
            acknowledged.insert(id);
        }
    }
    Ok(Reply::length(acknowledged.len()))
}
