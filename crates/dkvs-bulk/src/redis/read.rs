//! Reads values from Redis, each atomically with its expiry.
//!
//! | the key | how it is read |
//! |---|---|
//! | as a rule | `MULTI`, value, `PTTL`, `EXEC` |
//! | if Redis is full, and so queues no command | `WATCH`, value, `PTTL`, `MULTI`, `EXEC` |
//! | if it is too long for the budget | the same, with the value in pieces |
//!
//! A key may have changed its type since it was measured, and the command for its value then fails. Each transaction
//! has one key, because a Redis Cluster allows no more. A read is *torn* if the key has changed meanwhile, and is then
//! repeated.

use std::time::Instant;

use dkvs::Bytes;
use dkvs::register::Kind;
use dkvs_commands::Element;
use dkvs_resp::Reply;

use super::left_out::CHANGED;
use super::limits::Keyspace;
use super::measure::Measured;
use super::outcome::Outcome;
use super::peer::{Peer, error_in};
use super::pieces::{Received, Walk};
use super::replies::{Replies, ReplyStart};
use super::source::Source;
use super::stream::{StreamReader, read_stream};
use super::types::RedisType;
use crate::error::Error;
use crate::large::{Collector, Keep};
use crate::terminal::key_text;

/// The most attempts to read a key that keeps changing.
const READS_MAX: usize = 5;

/// A key that the destination accepts, with the type that it had when it was measured.
pub(super) struct Wanted {
    pub(super) found: Measured,
    pub(super) kind: Kind,
}

/// How a value and its expiry are read atomically.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Guard {
    Transaction,
    Watch,
}

/// Returns the outcome of each key, in order. An outcome is [`Outcome::Torn`] only if all attempts were torn.
pub(super) async fn read(source: &Source, keys: &[Wanted], into: Keyspace) -> Result<Vec<Outcome>, Error> {
    let mut outcomes = Vec::from_iter(keys.iter().map(|_| Outcome::Torn));
    for attempt in 0..READS_MAX {
        let guard = if attempt == 0 { Guard::Transaction } else { Guard::Watch };
        let (torn, places): (Vec<_>, Vec<_>) =
            keys.iter().zip(&mut outcomes).filter(|(_, outcome)| matches!(outcome, Outcome::Torn)).unzip();
        for (place, outcome) in places.into_iter().zip(read_once(source, &torn, guard, into).await?) {
            *place = outcome;
        }
    }
    Ok(outcomes)
}

/// Reads the keys, in as many pipelines as Redis needs to stay within its memory budget for replies.
async fn read_once(
    source: &Source,
    mut keys: &[&Wanted],
    guard: Guard,
    into: Keyspace,
) -> Result<Vec<Outcome>, Error> {
    let mut outcomes = Vec::with_capacity(keys.len());
    while !keys.is_empty() {
        let budget = source.budget().await?;
        let count = budget.fitting(keys.iter().map(|wanted| wanted.found.reply_len()));
        let (now, later) = keys.split_at(count.max(1));
        // A retry reads the key whole if it can: pieces are slow, so the read would probably be torn again.
        let is_second_try_whole = guard == Guard::Watch && now[0].found.reply_len() <= budget.reply_len_max;
        if count == 0 && !is_second_try_whole && watch_for_pieces(source, &now[0].found).await? {
            outcomes.push(Box::pin(read_in_pieces(source, now[0], into)).await?);
        } else {
            outcomes.extend(read_whole(source, now, guard, into).await?);
        }
        keys = later;
    }
    Ok(outcomes)
}

/// Reads the keys in one pipeline.
async fn read_whole(
    source: &Source,
    keys: &[&Wanted],
    guard: Guard,
    into: Keyspace,
) -> Result<Vec<Outcome>, Error> {
    let mut commands = Vec::<Vec<&[u8]>>::new();
    for Wanted { found: Measured { key, .. }, kind } in keys {
        commands.push(if guard == Guard::Watch { vec![b"WATCH", key] } else { vec![b"MULTI"] });
        commands.extend([RedisType::of_read(*kind).whole(key), vec![b"PTTL", key]]);
        if guard == Guard::Watch {
            commands.push(vec![b"MULTI"]);
        }
        commands.push(vec![b"EXEC"]);
    }
    let read_all = async |replies: &mut Replies<'_>| {
        let mut outcomes = Vec::with_capacity(keys.len());
        for wanted in keys {
            outcomes.push(match guard {
                Guard::Transaction => in_transaction(replies, wanted, into).await?,
                Guard::Watch => watched(replies, wanted, into).await?,
            });
        }
        Ok(outcomes)
    };
    source.redis.exchange(&commands, read_all).await
}

async fn in_transaction(
    replies: &mut Replies<'_>,
    wanted: &Wanted,
    into: Keyspace,
) -> Result<Outcome, Error> {
    let key = &wanted.found.key;
    if let Some(reason) = error_in(&replies.whole().await?) {
        if into.is_registers() {
            return Err(needs_multi(replies.peer, &reason));
        }
        // Without `MULTI` the two commands have run on their own, and `EXEC` has failed.
        let outcome = value_and_expiry(replies, wanted, into).await?;
        replies.whole().await?;
        return Ok(outcome);
    }
    let mut queued = replies.several(2).await?;
    let start = replies.start().await?;
    if start == ReplyStart::Array(2) {
        return value_and_expiry(replies, wanted, into).await;
    }
    queued.push(replies.rest(start).await?);
    match queued.iter().find_map(error_in) {
        // Redis is too full to queue commands. Reporting a torn read makes the next attempt use `WATCH`.
        Some(reason) if reason.starts_with("OOM ") => Ok(Outcome::Torn),
        Some(_) | None => Err(replies.peer.unreadable(key, &queued)),
    }
}

async fn watched(replies: &mut Replies<'_>, wanted: &Wanted, into: Keyspace) -> Result<Outcome, Error> {
    if let Some(reason) = error_in(&replies.whole().await?) {
        return Err(needs_watch(replies.peer, &wanted.found.key, &reason));
    }
    let outcome = value_and_expiry(replies, wanted, into).await?;
    if_unchanged(replies, &wanted.found.key, outcome).await
}

/// Reads the replies to the empty transaction that ends a `WATCH`.
async fn if_unchanged(replies: &mut Replies<'_>, key: &[u8], outcome: Outcome) -> Result<Outcome, Error> {
    match &replies.several(2).await?[..] {
        [Reply::Status(_), Reply::Array(_)] => Ok(outcome),
        [Reply::Status(_), Reply::Null] => Ok(Outcome::Torn),
        others => Err(replies.peer.unreadable(key, others)),
    }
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
        Kind::STREAM => Box::pin(read_stream(replies, key, into, wanted.found.has_groups)).await?,
        kind => collection(replies, key, kind, into).await?,
    };
    Ok(outcome.expiring(ran_at, read_ttl_ms(replies, key).await?))
}

async fn string(replies: &mut Replies<'_>, key: &[u8], into: Keyspace) -> Result<Outcome, Error> {
    Ok(match replies.peer.of_key::<Option<Bytes>>(key, replies.whole().await?)? {
        Some(Some(value)) => Outcome::of_string(value, into),
        Some(None) => Outcome::Gone,
        None => Outcome::Misfit(CHANGED.into()),
    })
}

async fn collection(
    replies: &mut Replies<'_>,
    key: &[u8],
    kind: Kind,
    into: Keyspace,
) -> Result<Outcome, Error> {
    let len_max = into.value_len_max(kind);
    let mut elements = Collector::new(kind, Keep::Elements);
    let take = |element: Element<'_>| {
        if elements.flat_len() > len_max { Ok(()) } else { Ok(elements.push(element)?) }
    };
    let words = replies.array_of(key).await?;
    let has_long_element =
        replies.elements(kind, words.unwrap_or(0), into.element_len_max(), take).await? > 0;
    Ok(match words {
        Some(0) => Outcome::Gone,
        None => Outcome::Misfit(CHANGED.into()),
        Some(_) if has_long_element => Outcome::Misfit(into.long_element()),
        Some(_) => collected(elements, kind, into)?.ok_or_else(|| replies.peer.bad_reply())?,
    })
}

/// Finishes a collection. `None` if there is no element, or one was received twice.
fn collected(elements: Collector, kind: Kind, into: Keyspace) -> Result<Option<Outcome>, Error> {
    if elements.flat_len() > into.value_len_max(kind) {
        return Ok(Some(Outcome::Misfit(into.too_long(kind))));
    }
    Ok(elements.finish()?.map(|value| Outcome::Value(value, None)))
}

async fn read_ttl_ms(replies: &mut Replies<'_>, key: &[u8]) -> Result<i64, Error> {
    let ttl = replies.whole().await?;
    if let Reply::Integer(ttl_ms) = ttl { Ok(ttl_ms) } else { Err(replies.peer.unreadable(key, &[ttl])) }
}

/// Watches a key for a read in pieces. Returns false if `WATCH` is denied and no known limit forbids reading the key
/// whole.
async fn watch_for_pieces(source: &Source, found: &Measured) -> Result<bool, Error> {
    let reply_len_max = source.budget().await?.reply_len_max;
    match error_in(&source.redis.reply_to(&[b"WATCH", &found.key]).await?) {
        None => Ok(true),
        // The source may be DKVS, where a refused `WATCH` aborts the next transaction.
        Some(_) if found.reply_len() <= reply_len_max => {
            source.redis.reply_to(&[b"UNWATCH"]).await.map(|_| false)
        }
        Some(reason) => Err(needs_watch(&source.redis.peer, &found.key, &reason)),
    }
}

/// Reads a key that is being watched, and ends the watch.
async fn read_in_pieces(source: &Source, wanted: &Wanted, into: Keyspace) -> Result<Outcome, Error> {
    let key = &wanted.found.key;
    let outcome = match wanted.kind {
        Kind::STRING => string_in_pieces(source, &wanted.found, into).await?,
        Kind::STREAM => stream_in_pieces(source, &wanted.found, into).await?,
        kind => collection_in_pieces(source, &wanted.found, kind, into).await?,
    };
    let commands: [Vec<&[u8]>; 3] = [vec![b"PTTL", key], vec![b"MULTI"], vec![b"EXEC"]];
    let read_end = async |replies: &mut Replies<'_>| {
        let ttl_ms = read_ttl_ms(replies, key).await?;
        if_unchanged(replies, key, outcome.expiring(Instant::now(), ttl_ms)).await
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
            return Ok(Outcome::Misfit(CHANGED.into()));
        };
        value.extend_from_slice(&piece);
        if piece.len() < piece_len || value.len() > len_max {
            return Ok(Outcome::of_string(value.into(), into));
        }
    }
}

async fn collection_in_pieces(
    source: &Source,
    found: &Measured,
    kind: Kind,
    into: Keyspace,
) -> Result<Outcome, Error> {
    let mut elements = Collector::new(kind, Keep::Elements);
    let take = |part: Received<'_>| match part {
        Received::Element(element) => Ok(elements.push(element)?),
        Received::Entry(_) => unreachable!("only streams have entries"),
    };
    let mut pieces = found.pieces(kind, into);
    pieces.read_all(source, into.value_len_max(kind), take).await?;
    Ok(match pieces.state {
        Walk::Replaced => Outcome::Misfit(CHANGED.into()),
        _ if pieces.has_long_element => Outcome::Misfit(into.long_element()),
        Walk::Unfinished | Walk::Ended => collected(elements, kind, into)?.unwrap_or(Outcome::Torn),
    })
}

/// Reads a stream's entries in pieces, and then its consumer groups in one reply, because `WATCH` does not notice
/// changes of groups.
async fn stream_in_pieces(source: &Source, found: &Measured, into: Keyspace) -> Result<Outcome, Error> {
    let mut stream = StreamReader::new(into, found.has_groups);
    let take = |part: Received<'_>| match part {
        Received::Entry(entry) => stream.push_entry(entry),
        Received::Element(_) => unreachable!("streams have only entries"),
    };
    let mut pieces = found.pieces(Kind::STREAM, into);
    pieces.read_all(source, into.value_len_max(Kind::STREAM), take).await?;
    let count = found.pending_asked().to_string();
    let command: Vec<&[u8]> = vec![b"XINFO", b"STREAM", &found.key, b"FULL", b"COUNT", count.as_bytes()];
    source.redis.exchange(&[command], async |replies| stream.read_rest(replies, &found.key).await).await
}

/// The error for a denied `MULTI`. Registers require the transaction, because a lock must not get another holder's
/// expiry.
fn needs_multi(peer: &Peer, reason: &str) -> Error {
    peer.failed(&format!(
        "allow this user MULTI and EXEC, to read a value together with its expiry: {reason}"
    ))
}

fn needs_watch(peer: &Peer, key: &[u8], reason: &str) -> Error {
    peer.failed(&format!(
        "allow this user WATCH, because Redis has too little memory to read \"{}\" in one transaction: {reason}",
        key_text(key)
    ))
}
