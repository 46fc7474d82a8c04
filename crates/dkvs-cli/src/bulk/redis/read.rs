//! Reads values from Redis, each with its expiry in one transaction.
//!
//! The command for the value fails on another type, so type, value and expiry are those of one moment. A transaction
//! has one key, because a Redis Cluster allows no more.

use dkvs::register::{Collection, Kind};
use dkvs::{Bytes, EXPIRES_MAX};
use redis::Value as Reply;

use super::connection::{Redis, error_in};
use super::left_out::{CHANGED, LONG_ELEMENT, LeftOut};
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
    let mut replies = redis.ask_all(&commands.collect::<Vec<_>>()).await?.into_iter();
    let now_ms = now_ms();
    let mut entries = Vec::with_capacity(keys.len());
    for (key, kind) in keys {
        let (value, ttl_ms) = results(redis, key, replies.by_ref().take(4).collect(), into)?;
        if ttl_ms == GONE || value == Reply::Nil {
            continue;
        }
        let value = if *kind == Kind::STRING {
            redis.of_key(key, value)?.map(Some)
        } else if let Some(words) = redis.of_key(key, value)? {
            Some(collection(*kind, words).ok_or_else(|| redis.nonsense())?.encode_large().ok())
        } else {
            None
        };
        // It may have grown since it was measured.
        match value {
            Some(Some(value)) if Bytes::len(&value) <= into.value_len_max(*kind) => {
                let expires =
                    u64::try_from(ttl_ms).ok().map(|ttl_ms| now_ms.saturating_add(ttl_ms).min(EXPIRES_MAX));
                entries.push(ImportedKey { key: key.clone(), kind: *kind, value, expires });
            }
            Some(Some(_)) => left_out.add(&into.too_long(*kind), key),
            Some(None) => left_out.add(LONG_ELEMENT, key),
            None => left_out.add(CHANGED, key),
        }
    }
    Ok(entries)
}

/// Makes a collection of the words that Redis lists it with. `None` if they are no such list.
fn collection(kind: Kind, words: Vec<Bytes>) -> Option<Collection> {
    let pairs = || if words.len().is_multiple_of(2) { Some(words.chunks_exact(2)) } else { None };
    match kind {
        Kind::HASH => {
            Some(Collection::Hash(pairs()?.map(|pair| (pair[0].clone(), pair[1].clone())).collect()))
        }
        Kind::LIST => Some(Collection::List(words)),
        Kind::SET => Some(Collection::Set(words)),
        Kind::SORTED_SET => {
            let member =
                |pair: &[Bytes]| Some((pair[0].clone(), str::from_utf8(&pair[1]).ok()?.parse().ok()?));
            pairs()?.map(member).collect::<Option<_>>().map(Collection::SortedSet)
        }
        _ => None,
    }
}

fn whole_value(key: &[u8], kind: Kind) -> Vec<&[u8]> {
    match kind {
        Kind::HASH => vec![b"HGETALL", key],
        Kind::LIST => vec![b"LRANGE", key, b"0", b"-1"],
        Kind::SET => vec![b"SMEMBERS", key],
        Kind::SORTED_SET => vec![b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"],
        _ => vec![b"GET", key],
    }
}

/// Finds the value and the time to live in the four replies to a transaction.
fn results(
    redis: &Redis,
    key: &[u8],
    mut replies: Vec<Reply>,
    into: Keyspace,
) -> Result<(Reply, i64), Failure> {
    let results = match (replies.first().and_then(error_in), replies.as_mut_slice()) {
        (None, [.., Reply::Array(results)]) => results.as_mut_slice(),
        // A lock must not get the expiry of another holder, so registers insist on the transaction.
        (Some(reason), _) if into.is_registers() => {
            return Err(redis.failed(&format!(
                "allow this user MULTI and EXEC, to read a value together with its expiry: {reason}"
            )));
        }
        // Without `MULTI` the two commands have run on their own.
        (Some(_), [_, results @ .., _]) => results,
        (_, replies) => replies,
    };
    match results {
        [value, Reply::Int(ttl_ms)] => Ok((std::mem::replace(value, Reply::Nil), *ttl_ms)),
        results => Err(redis.unreadable(key, results)),
    }
}
