//! Reads values from Redis, each with its expiry.
//!
//! A value and its expiry come from two commands, between which a client may write. The [proof](super::proof) finds
//! that write, like any later one. A key that is too long for the budget is read in pieces, under `WATCH`, so that even
//! an import that fails leaves no value that Redis has never had. A read is *torn* if the key has changed meanwhile,
//! and is then repeated.

use std::time::Instant;

use dkvs::Bytes;
use dkvs::register::{COLLECTION_LEN_MAX, Kind};
use dkvs_commands::Element;
use dkvs_resp::Reply;

use super::limits::{Keyspace, long_element};
use super::measure::Measured;
use super::outcome::Outcome;
use super::pieces::{Received, Walk};
use super::replies::Replies;
use super::source::Source;
use super::stream::{StreamReader, read_stream};
use super::types::RedisType;
use crate::error::Error;
use crate::large::{Collector, Keep};

/// The most attempts to read a key that keeps changing.
const READS_MAX: usize = 5;

/// A key that the destination accepts, with the type that it had when it was measured.
pub(super) struct Wanted {
    pub(super) found: Measured,
    pub(super) kind: Kind,
}

/// Returns the outcome of each key, in order. An outcome is [`Outcome::Torn`] only if all attempts were torn.
pub(super) async fn read(source: &Source, keys: &[Wanted], into: Keyspace) -> Result<Vec<Outcome>, Error> {
    let mut outcomes = Vec::from_iter(keys.iter().map(|_| Outcome::Torn));
    for attempt in 0..READS_MAX {
        let (torn, places): (Vec<_>, Vec<_>) =
            keys.iter().zip(&mut outcomes).filter(|(_, outcome)| matches!(outcome, Outcome::Torn)).unzip();
        for (place, outcome) in places.into_iter().zip(read_once(source, &torn, attempt > 0, into).await?) {
            *place = outcome;
        }
    }
    Ok(outcomes)
}

/// Reads the keys, in as many pipelines as Redis needs to stay within its memory budget for replies.
async fn read_once(
    source: &Source,
    mut keys: &[&Wanted],
    is_retry: bool,
    into: Keyspace,
) -> Result<Vec<Outcome>, Error> {
    let mut outcomes = Vec::with_capacity(keys.len());
    while !keys.is_empty() {
        let budget = source.budget().await?;
        let count = budget.fitting(keys.iter().map(|wanted| wanted.found.reply_len()));
        let (now, later) = keys.split_at(count.max(1));
        // A retry reads the key whole if it can: pieces are slow, so the read would probably be torn again.
        let is_retried_whole = is_retry && now[0].found.reply_len() <= budget.reply_len_max;
        if count == 0 && !is_retried_whole {
            outcomes.push(Box::pin(read_in_pieces(source, now[0], into)).await?);
        } else {
            outcomes.extend(read_whole(source, now, into).await?);
        }
        keys = later;
    }
    Ok(outcomes)
}

/// Reads the keys in one pipeline.
async fn read_whole(source: &Source, keys: &[&Wanted], into: Keyspace) -> Result<Vec<Outcome>, Error> {
    let mut commands = Vec::<Vec<&[u8]>>::new();
    for Wanted { found: Measured { key, .. }, kind } in keys {
        commands.extend([RedisType::of_read(*kind).whole(key), vec![b"PTTL", key]]);
    }
    let read_all = async |replies: &mut Replies<'_>| {
        let mut outcomes = Vec::with_capacity(keys.len());
        for wanted in keys {
            outcomes.push(value_and_expiry(replies, wanted, into).await?);
        }
        Ok(outcomes)
    };
    source.redis.exchange(&commands, read_all).await
}

async fn value_and_expiry(
    replies: &mut Replies<'_>,
    wanted: &Wanted,
    into: Keyspace,
) -> Result<Outcome, Error> {
    let key = &wanted.found.key;
    // The clock is read now, because the TTL arrives after the elements, which may take minutes.
    let ran_at = Instant::now();
    let outcome = match wanted.kind {
        Kind::STRING => string(replies, key, into).await?,
        Kind::STREAM => Box::pin(read_stream(replies, key, wanted.found.has_groups)).await?,
        kind => collection(replies, key, kind).await?,
    };
    Ok(outcome.expiring(ran_at, read_ttl_ms(replies, key).await?))
}

async fn string(replies: &mut Replies<'_>, key: &[u8], into: Keyspace) -> Result<Outcome, Error> {
    Ok(match replies.peer.of_key::<Option<Bytes>>(key, replies.whole().await?)? {
        Some(Some(value)) => Outcome::of_string(value, into),
        Some(None) => Outcome::Gone,
        None => Outcome::Torn,
    })
}

async fn collection(replies: &mut Replies<'_>, key: &[u8], kind: Kind) -> Result<Outcome, Error> {
    let mut elements = Collector::new(kind, Keep::Elements);
    let take = |element: Element<'_>| {
        if elements.flat_len() > COLLECTION_LEN_MAX { Ok(()) } else { Ok(elements.push(element)?) }
    };
    let words = replies.array_of(key).await?;
    let has_long_element = replies.elements(kind, words.unwrap_or(0), take).await? > 0;
    Ok(match words {
        Some(0) => Outcome::Gone,
        None => Outcome::Torn,
        Some(_) if has_long_element => Outcome::Misfit(long_element()),
        Some(_) => collected(elements, kind)?.ok_or_else(|| replies.peer.bad_reply())?,
    })
}

/// Finishes a collection. `None` if there is no element, or one was received twice.
fn collected(elements: Collector, kind: Kind) -> Result<Option<Outcome>, Error> {
    if elements.flat_len() > COLLECTION_LEN_MAX {
        return Ok(Some(Outcome::Misfit(Keyspace::Registers.too_long(kind))));
    }
    Ok(elements.finish()?.map(|value| Outcome::Value(value, None)))
}

async fn read_ttl_ms(replies: &mut Replies<'_>, key: &[u8]) -> Result<i64, Error> {
    let ttl = replies.whole().await?;
    if let Reply::Integer(ttl_ms) = ttl { Ok(ttl_ms) } else { Err(replies.peer.unreadable(key, &[ttl])) }
}

/// Reads a key in pieces. If Redis denies `WATCH`, only the proof finds a torn read.
async fn read_in_pieces(source: &Source, wanted: &Wanted, into: Keyspace) -> Result<Outcome, Error> {
    let key = &wanted.found.key;
    source.redis.reply_to(&[b"WATCH", key]).await?;
    let outcome = match wanted.kind {
        Kind::STRING => string_in_pieces(source, &wanted.found, into).await?,
        Kind::STREAM => stream_in_pieces(source, &wanted.found).await?,
        kind => collection_in_pieces(source, &wanted.found, kind).await?,
    };
    let commands: [Vec<&[u8]>; 3] = [vec![b"PTTL", key], vec![b"MULTI"], vec![b"EXEC"]];
    let read_end = async |replies: &mut Replies<'_>| {
        let outcome = outcome.expiring(Instant::now(), read_ttl_ms(replies, key).await?);
        let has_changed = replies.several(2).await?.last() == Some(&Reply::Null);
        Ok(if has_changed { Outcome::Torn } else { outcome })
    };
    source.redis.exchange(&commands, read_end).await
}

async fn string_in_pieces(source: &Source, found: &Measured, into: Keyspace) -> Result<Outcome, Error> {
    let key = &found.key;
    let len_max = into.value_len_max(Kind::STRING);
    let mut value = Vec::with_capacity(found.len.min(len_max));
    loop {
        let piece_len = source.budget().await?.window_len.min(len_max + 1);
        let first = value.len().to_string();
        let last = (value.len() + piece_len - 1).to_string();
        let reply = source.redis.reply_to(&[b"GETRANGE", key, first.as_bytes(), last.as_bytes()]).await?;
        let Some(piece) = source.redis.peer.of_key::<Bytes>(key, reply)? else {
            return Ok(Outcome::Torn);
        };
        value.extend_from_slice(&piece);
        if piece.len() < piece_len || value.len() > len_max {
            return Ok(Outcome::of_string(value.into(), into));
        }
    }
}

async fn collection_in_pieces(source: &Source, found: &Measured, kind: Kind) -> Result<Outcome, Error> {
    let mut elements = Collector::new(kind, Keep::Elements);
    let take = |part: Received<'_>| match part {
        Received::Element(element) => Ok(elements.push(element)?),
        Received::Entry(_) => unreachable!("only streams have entries"),
    };
    let mut pieces = found.pieces(kind);
    pieces.read_all(source, take).await?;
    Ok(match pieces.state {
        Walk::Replaced => Outcome::Torn,
        _ if pieces.has_long_element => Outcome::Misfit(long_element()),
        Walk::Unfinished | Walk::Ended => collected(elements, kind)?.unwrap_or(Outcome::Torn),
    })
}

/// Reads a stream's entries in pieces, and then its consumer groups in one reply, because `WATCH` does not notice
/// changes of groups.
async fn stream_in_pieces(source: &Source, found: &Measured) -> Result<Outcome, Error> {
    let mut stream = StreamReader::new(found.has_groups);
    let take = |part: Received<'_>| match part {
        Received::Entry(entry) => stream.push_entry(entry),
        Received::Element(_) => unreachable!("streams have only entries"),
    };
    let mut pieces = found.pieces(Kind::STREAM);
    pieces.read_all(source, take).await?;
    let count = found.pending_asked().to_string();
    let command: Vec<&[u8]> = vec![b"XINFO", b"STREAM", &found.key, b"FULL", b"COUNT", count.as_bytes()];
    source.redis.exchange(&[command], async |replies| stream.read_rest(replies, &found.key).await).await
}
