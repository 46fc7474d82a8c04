//! Reads values from Redis, each with its expiry in one transaction.
//!
//! The command for the value fails on another type, so type, value and expiry are those of one moment. A transaction
//! has one key, because a Redis Cluster allows no more.

use dkvs::register::Kind;
use dkvs::{Bytes, EXPIRES_MAX, WallMs};
use dkvs_commands::Element;
use redis::Value as Reply;

use super::connection::Redis;
use super::content::Content;
use super::left_out::{CHANGED, LONG_ELEMENT, LeftOut};
use super::peer::error_in;
use super::replies::{Replies, ReplyStart};
use super::stream::read_stream;
use crate::bulk::large::{Collector, Keep, Payload};
use crate::bulk::now_ms;
use crate::bulk::replace::{ImportedKey, Keyspace};
use crate::failure::Failure;

/// What `PTTL` replies for a key that does not exist.
const GONE: i64 = -2;

/// Reads keys that had these types when they were measured. Those that were deleted since are skipped.
pub(super) async fn read(
    redis: &Redis,
    keys: &[(Bytes, Kind)],
    into: Keyspace,
    left_out: &mut LeftOut,
) -> Result<Vec<ImportedKey>, Failure> {
    let commands = keys.iter().flat_map(|(key, kind)| {
        [vec![&b"MULTI"[..]], whole_value(key, *kind), vec![b"PTTL", key], vec![b"EXEC"]]
    });
    let read_all = async |replies: &mut Replies<'_>| {
        let mut entries = Vec::with_capacity(keys.len());
        for (key, kind) in keys {
            let content = match *kind {
                Kind::STRING => string(redis, replies, key, into).await?,
                Kind::STREAM => Box::pin(stream(redis, replies, key, into)).await?,
                kind => collection(redis, replies, key, kind, into).await?,
            };
            match content {
                Content::Value(value, expires) => {
                    entries.push(ImportedKey { key: key.clone(), kind: *kind, value, expires });
                }
                Content::Gone => {}
                Content::Misfit(reason) => left_out.add(&reason, key),
            }
        }
        Ok(entries)
    };
    redis.exchange(&commands.collect::<Vec<_>>(), read_all).await
}

async fn string(
    redis: &Redis,
    replies: &mut Replies<'_>,
    key: &[u8],
    into: Keyspace,
) -> Result<Content, Failure> {
    let (value, ttl_ms) = results(redis, key, replies.several(4).await?, into)?;
    if ttl_ms == GONE || value == Reply::Nil {
        return Ok(Content::Gone);
    }
    Ok(match redis.peer.of_key::<Bytes>(key, value)? {
        Some(value) if value.len() > into.value_len_max(Kind::STRING) => {
            Content::Misfit(into.too_long(Kind::STRING))
        }
        Some(value) => Content::Value(Payload::Flat(value), expiry(now_ms(), ttl_ms)),
        None => Content::Misfit(CHANGED.into()),
    })
}

async fn collection(
    redis: &Redis,
    replies: &mut Replies<'_>,
    key: &[u8],
    kind: Kind,
    into: Keyspace,
) -> Result<Content, Failure> {
    begin_results(redis, replies, key).await?;
    // The time to live comes after the elements, which may take minutes.
    let ran_at = now_ms();
    let len_max = into.value_len_max(kind);
    let mut elements = Collector::new(kind, Keep::Elements);
    let take = |element: Element<'_>| {
        if elements.flat_len() > len_max { Ok(()) } else { elements.push(element).map_err(Failure::Spool) }
    };
    let words = replies.array_of(key).await?;
    let has_long_element = replies.elements(kind, words.unwrap_or(0), take).await? > 0;
    let ttl_ms = read_ttl_ms(replies, key).await?;
    Ok(match words {
        _ if ttl_ms == GONE => Content::Gone,
        Some(0) => Content::Gone,
        None => Content::Misfit(CHANGED.into()),
        Some(_) if has_long_element => Content::Misfit(LONG_ELEMENT.into()),
        Some(_) if elements.flat_len() > len_max => Content::Misfit(into.too_long(kind)),
        Some(_) => {
            let value = elements.finish().map_err(Failure::Spool)?.ok_or_else(|| redis.peer.nonsense())?;
            Content::Value(value, expiry(ran_at, ttl_ms))
        }
    })
}

async fn stream(
    redis: &Redis,
    replies: &mut Replies<'_>,
    key: &[u8],
    into: Keyspace,
) -> Result<Content, Failure> {
    begin_results(redis, replies, key).await?;
    let ran_at = now_ms();
    let content = read_stream(replies, key, into).await?;
    Ok(match (content, read_ttl_ms(replies, key).await?) {
        (_, GONE) => Content::Gone,
        (Content::Value(value, _), ttl_ms) => Content::Value(value, expiry(ran_at, ttl_ms)),
        (content, _) => content,
    })
}

async fn read_ttl_ms(replies: &mut Replies<'_>, key: &[u8]) -> Result<i64, Failure> {
    let ttl = replies.whole().await?;
    if let Reply::Int(ttl_ms) = ttl { Ok(ttl_ms) } else { Err(replies.peer.unreadable(key, &[ttl])) }
}

/// Reads the replies to a transaction, up to the first of its two results.
async fn begin_results(redis: &Redis, replies: &mut Replies<'_>, key: &[u8]) -> Result<(), Failure> {
    if let Some(reason) = error_in(&replies.whole().await?) {
        return Err(needs_multi(redis, &reason));
    }
    let mut queued = replies.several(2).await?;
    let start = replies.start().await?;
    if start == ReplyStart::Array(2) {
        return Ok(());
    }
    queued.push(replies.rest(start).await?);
    Err(redis.peer.unreadable(key, &queued))
}

fn expiry(ran_at: WallMs, ttl_ms: i64) -> Option<WallMs> {
    u64::try_from(ttl_ms).ok().map(|ttl_ms| ran_at.saturating_add(ttl_ms).min(EXPIRES_MAX))
}

/// A lock must not get the expiry of another holder, so registers insist on the transaction.
fn needs_multi(redis: &Redis, reason: &str) -> Failure {
    redis.peer.failed(&format!(
        "allow this user MULTI and EXEC, to read a value together with its expiry: {reason}"
    ))
}

fn whole_value(key: &[u8], kind: Kind) -> Vec<&[u8]> {
    match kind {
        Kind::HASH => vec![b"HGETALL", key],
        Kind::LIST => vec![b"LRANGE", key, b"0", b"-1"],
        Kind::SET => vec![b"SMEMBERS", key],
        Kind::SORTED_SET => vec![b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"],
        Kind::STREAM => vec![b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"],
        _ => vec![b"GET", key],
    }
}

/// Finds a string and its time to live in the four replies to a transaction.
fn results(
    redis: &Redis,
    key: &[u8],
    mut replies: Vec<Reply>,
    into: Keyspace,
) -> Result<(Reply, i64), Failure> {
    let results = match (replies.first().and_then(error_in), replies.as_mut_slice()) {
        (None, [.., Reply::Array(results)]) => results.as_mut_slice(),
        (Some(reason), _) if into.is_registers() => return Err(needs_multi(redis, &reason)),
        // Without `MULTI` the two commands have run on their own.
        (Some(_), [_, results @ .., _]) => results,
        (_, replies) => replies,
    };
    match results {
        [value, Reply::Int(ttl_ms)] => Ok((std::mem::replace(value, Reply::Nil), *ttl_ms)),
        results => Err(redis.peer.unreadable(key, results)),
    }
}
