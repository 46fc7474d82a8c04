//! Counts the keys that a read has found and missed, for `keyspace_hits` and `keyspace_misses` of `INFO`.
//!
//! Hits and misses are inferred from the reply, because an owner reports nothing else about a read. So a read that
//! finds nothing *in* a collection is a miss, where Redis counts a hit for the key.

use bytes::Bytes;
use dkvs_commands::is;
use dkvs_resp::Reply;
use dkvs_transaction::jobs::calls::KeyLookups;

use super::spec::{Answer, Spec};

/// The reply of `TTL` and its variants for an absent key.
const NO_KEY: i64 = -2;

/// The lookups of one command. Writes have none, unless they reply with the old value.
pub(crate) fn key_lookups(spec: &Spec, arguments: &[Bytes], answer: &Answer) -> KeyLookups {
    let Ok(reply) = answer else { return KeyLookups::default() };
    if !reads_keys(spec, arguments) {
        return KeyLookups::default();
    }
    let keys = spec.all_keys(arguments).count();
    let hits = match (spec.name, reply) {
        ("mget", Reply::Array(values)) => values.iter().filter(|value| **value != Reply::Null).count(),
        ("exists" | "touch", Reply::Integer(count)) => usize::try_from(*count).unwrap_or(0),
        _ if has_found(spec.name, reply) => keys,
        _ => 0,
    };
    KeyLookups { hits: hits as u64, misses: keys.saturating_sub(hits) as u64 }
}

fn reads_keys(spec: &Spec, arguments: &[Bytes]) -> bool {
    match spec.name {
        "getdel" | "getex" | "getset" => true,
        "set" => arguments.iter().skip(3).any(|option| is(option, "GET")),
        "memory|usage" => false,
        _ => spec.uses_database() && spec.flags.names.contains(&"readonly"),
    }
}

/// Whether the reply differs from the command's reply for an absent key.
fn has_found(command: &str, reply: &Reply) -> bool {
    match (command, reply) {
        ("ttl" | "pttl" | "expiretime" | "pexpiretime", Reply::Integer(time)) => *time != NO_KEY,
        ("lpos" | "zrank" | "zrevrank", Reply::Integer(_)) => true,
        ("type", Reply::Status(kind)) => kind != "none",
        ("getrange" | "substr" | "lcs", Reply::Bulk(part)) => !part.is_empty(),
        ("hscan" | "sscan" | "zscan", Reply::Array(page)) => {
            !matches!(&page[..], [Reply::Bulk(cursor), found] if cursor == "0" && is_nothing(found))
        }
        ("lpos", Reply::Array(positions)) => !positions.is_empty(),
        _ => !is_nothing(reply),
    }
}

fn is_nothing(reply: &Reply) -> bool {
    match reply {
        Reply::Null | Reply::NullArray => true,
        Reply::Integer(number) => *number <= 0,
        Reply::Array(parts) | Reply::Set(parts) => parts.iter().all(is_nothing),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::NestedMap(pairs) => pairs.is_empty(),
        Reply::Bulk(_)
        | Reply::Packed(_)
        | Reply::Double(_)
        | Reply::Status(_)
        | Reply::Verbatim(_)
        | Reply::BigNumber(_)
        | Reply::Boolean(_)
        | Reply::Push(_)
        | Reply::Error(_) => false,
    }
}
