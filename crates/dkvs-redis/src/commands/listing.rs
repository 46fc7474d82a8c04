//! Commands over the whole keyspace.
//!
//! The `SCAN` cursor is the number of the next of the ring's 65,536 partitions. A key's partition depends only on the
//! key, so a scan can resume at any server and stays correct while keys come and go.

use bytes::Bytes;
use dkvs::{KeyPage, Partition};

use super::options::is;
use super::{all_written, each, start};
use crate::failure::Failure;
use crate::glob;
use crate::protocol::{Reply, integer};
use crate::session::{Keys, shown};
use crate::spec::Running;
use crate::store::Change;

/// The default `COUNT` of `SCAN`, as in Redis.
const COUNT_DEFAULT: usize = 10;

/// Limit on the pages that one `SCAN` fetches to reach its count. A page may yield few keys, because tombstones count
/// towards it and it spans only partitions with the same owners.
const PAGES_MAX: usize = 64;

/// Records in a page when all keys are wanted.
const PAGE: usize = 4_096;

/// The most keys in the reply to `KEYS`.
const KEYS_MAX: usize = 100_000;

/// Keys that `DBSIZE` counts one by one. If there are more, it estimates the rest.
const COUNTED_MAX: usize = 10_000;

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
pub(super) fn scan(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    let cursor = match std::str::from_utf8(&arguments[1]) {
        // Redis also treats an empty cursor as 0.
        Ok("") => Some(0),
        // In Redis, negative numbers count from 2^64 down.
        Ok(cursor) => match cursor.strip_prefix('-') {
            Some(cursor) => cursor.parse::<u64>().ok().map(u64::wrapping_neg),
            None => cursor.parse::<u64>().ok(),
        },
        Err(_) => None,
    };
    let cursor = cursor.ok_or(Failure::fixed("ERR invalid cursor"))?;
    let (mut count, mut pattern, mut has_strings) = (COUNT_DEFAULT, None, true);
    for option in arguments[2..].chunks(2) {
        match option {
            [name, number] if is(name, "COUNT") => {
                let number = integer(number).ok_or(Failure::NO_INTEGER)?;
                count = usize::try_from(number).ok().filter(|count| *count > 0).ok_or(Failure::SYNTAX)?;
            }
            [name, given] if is(name, "MATCH") => pattern = Some(given.clone()),
            [name, kind] if is(name, "TYPE") => has_strings = is(kind, "string"),
            _ => return Err(Failure::SYNTAX),
        }
    }
    let keys = keys.clone();
    start(async move {
        // A cursor beyond the last partition ends the scan.
        let mut next = u16::try_from(cursor).ok().map(Partition::new);
        let (mut found, mut records) = (Vec::new(), count);
        for _ in 0..PAGES_MAX {
            let Some(from) = next else { break };
            let page = keys.front_end.store.keys(from, records).await?;
            next = page.next;
            found.extend(page.keys);
            if found.len() >= count {
                break;
            }
            records = records.saturating_mul(2).min(PAGE.max(count));
        }
        found.retain(|key| has_strings && pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, key)));
        let next = next.map_or(0, Partition::number);
        let found = found.into_iter().map(Reply::Bulk).collect();
        Ok(Reply::Array(vec![Reply::text(next.to_string()), Reply::Array(found)]))
    })
}

/// `KEYS pattern`
pub(super) fn keys(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    let (keys, pattern) = (keys.clone(), arguments[1].clone());
    start(async move {
        if glob::is_plain(&pattern) {
            let exists = !pattern.is_empty() && shown(&*keys.get(&pattern).await?).is_some();
            return Ok(Reply::Array(if exists { vec![Reply::Bulk(pattern)] } else { Vec::new() }));
        }
        let mut found = Vec::new();
        let mut next = Some(Partition::new(0));
        while let Some(from) = next {
            let page = keys.front_end.store.keys(from, PAGE).await?;
            next = page.next;
            found.extend(page.keys.into_iter().filter(|key| glob::matches(&pattern, key)).map(Reply::Bulk));
            if found.len() > KEYS_MAX {
                let text = format_args!("KEYS would find more than {KEYS_MAX} keys: use SCAN");
                return Err(Failure::other(text));
            }
        }
        Ok(Reply::Array(found))
    })
}

/// `DBSIZE`: exact up to [`COUNTED_MAX`] keys, then an estimate.
pub(super) fn dbsize(keys: &Keys, _: &[Bytes]) -> Result<Running, Failure> {
    let keys = keys.clone();
    start(async move {
        let (mut counted, mut next) = (0, Some(Partition::new(0)));
        while let Some(from) = next {
            if counted > COUNTED_MAX {
                // Keys are spread evenly over the partitions.
                let estimate = counted as u64 * (1 << 16) / u64::from(from.number()).max(1);
                return Ok(Reply::Integer(i64::try_from(estimate).unwrap_or(i64::MAX)));
            }
            let page = keys.front_end.store.keys(from, PAGE).await?;
            (counted, next) = (counted + page.keys.len(), page.next);
        }
        Ok(Reply::count(counted))
    })
}

/// `RANDOMKEY`
pub(super) fn randomkey(keys: &Keys, _: &[Bytes]) -> Result<Running, Failure> {
    let keys = keys.clone();
    start(async move {
        let start = Partition::new(rand::random());
        let (mut from, mut has_wrapped) = (start, false);
        loop {
            let KeyPage { keys: found, next } = keys.front_end.store.keys(from, COUNT_DEFAULT).await?;
            if !found.is_empty() {
                let chosen = rand::random_range(0..found.len());
                return Ok(Reply::Bulk(found[chosen].clone()));
            }
            match next {
                Some(next) => from = next,
                None if has_wrapped => return Ok(Reply::Null),
                None => (from, has_wrapped) = (Partition::new(0), true),
            }
            if has_wrapped && from > start {
                return Ok(Reply::Null);
            }
        }
    })
}

/// `FLUSHDB [ASYNC | SYNC]` and `FLUSHALL [ASYNC | SYNC]`: deletes the keys page by page, not atomically.
pub(super) fn flush(keys: &Keys, arguments: &[Bytes]) -> Result<Running, Failure> {
    match &arguments[1..] {
        [] => {}
        [option] if is(option, "ASYNC") || is(option, "SYNC") => {}
        _ => return Err(Failure::SYNTAX),
    }
    if !keys.front_end.config.flush {
        return Err(Failure::fixed(
            "ERR deleting all keys is switched off: start the server with --redis-flush, or set redis_flush = true",
        ));
    }
    let keys = keys.clone();
    start(async move {
        let mut next = Some(Partition::new(0));
        while let Some(from) = next {
            let page = keys.front_end.store.keys_with_siblings(from, PAGE).await?;
            next = page.next;
            all_written(each(page.keys, |key| keys.put(Change::delete(key))).await)?;
        }
        Ok(Reply::OK)
    })
}
