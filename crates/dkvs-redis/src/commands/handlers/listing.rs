//! Commands over a whole database, of quorum keys or of registers.
//!
//! The `SCAN` cursor is the number of the next of the ring's 65,536 partitions. A key's partition depends only on the
//! key, so a scan can resume at any server and stays correct while keys come and go.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use dkvs::register::{DATABASES, Db0};
use dkvs::{KeyPage, Partition};
use dkvs_commands::{Command, KeyCommand, Reply as StepReply, cursor, glob, integer, is};
use dkvs_resp::Reply;
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::cluster::{Change, Listing};
use crate::commands::execute::run_step;
use crate::commands::spec::Running;
use crate::commands::tasks::{all_written, each, start};
use crate::failure::Failure;
use crate::keyspace::databases::Keyspace;
use crate::machine;
use crate::session::Caller;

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

/// The same for each database of registers in `INFO`, which clients send when they connect.
const INFO_COUNTED_MAX: usize = 256;

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
pub(crate) fn scan(caller: &Caller, keyspace: Keyspace, arguments: &[Bytes]) -> Result<Running, Failure> {
    let cursor = cursor(&arguments[1]).ok_or(Failure::fixed("ERR invalid cursor"))?;
    let (mut count, mut pattern, mut kind) = (COUNT_DEFAULT, None, None);
    for option in arguments[2..].chunks(2) {
        match option {
            [name, number] if is(name, "COUNT") => {
                let number = integer(number).ok_or(Failure::NO_INTEGER)?;
                count = usize::try_from(number).ok().filter(|count| *count > 0).ok_or(Failure::SYNTAX)?;
            }
            [name, given] if is(name, "MATCH") => pattern = Some(given.clone()),
            [name, given] if is(name, "TYPE") => kind = Some(given.clone()),
            _ => return Err(Failure::SYNTAX),
        }
    }
    let caller = caller.clone();
    start(async move {
        // A cursor beyond the last partition ends the scan.
        let mut next = u16::try_from(cursor).ok().map(Partition::new);
        let (mut found, mut records) = (Vec::new(), count);
        for _ in 0..PAGES_MAX {
            let Some(from) = next else { break };
            let page = page(&caller, keyspace, from, records).await?;
            next = page.next;
            found.extend(page.keys);
            if found.len() >= count {
                break;
            }
            records = records.saturating_mul(2).min(PAGE.max(count));
        }
        found.retain(|key| pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, key)));
        if let Some(kind) = kind {
            found = of_kind(&caller, keyspace, found, &kind).await?;
        }
        let next = next.map_or(0, Partition::number);
        let found = found.into_iter().map(Reply::Bulk).collect();
        Ok(Reply::Array(vec![Reply::text(next.to_string()), Reply::Array(found)]))
    })
}

/// Those of `found` whose values are of the kind with this name.
async fn of_kind(
    caller: &Caller,
    keyspace: Keyspace,
    found: Vec<Bytes>,
    name: &[u8],
) -> Result<Vec<Bytes>, Failure> {
    if keyspace == Keyspace::Quorum {
        return Ok(if is(name, "string") { found } else { Vec::new() });
    }
    let check = |key: Bytes| async move {
        let (reply, _) = run_step(caller, keyspace, key.clone(), Command::Key(KeyCommand::Type)).await?;
        Ok(matches!(reply, StepReply::Kind(Some(kind)) if is(name, kind.name())).then_some(key))
    };
    each(found, check).await.into_iter().filter_map(Result::transpose).collect()
}

/// `KEYS pattern`
pub(crate) fn keys(caller: &Caller, keyspace: Keyspace, arguments: &[Bytes]) -> Result<Running, Failure> {
    let (caller, pattern) = (caller.clone(), arguments[1].clone());
    start(async move {
        if glob::is_plain(&pattern) {
            let exists = (keyspace != Keyspace::Quorum || !pattern.is_empty())
                && run_step(&caller, keyspace, pattern.clone(), Command::Key(KeyCommand::Exists)).await?.0
                    == StepReply::Integer(1);
            return Ok(Reply::Array(if exists { vec![Reply::Bulk(pattern)] } else { Vec::new() }));
        }
        let mut found = Vec::new();
        let mut next = Some(Partition::new(0));
        while let Some(from) = next {
            let page = page(&caller, keyspace, from, PAGE).await?;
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
pub(crate) fn dbsize(caller: &Caller, keyspace: Keyspace, _: &[Bytes]) -> Result<Running, Failure> {
    let caller = caller.clone();
    start(async move { Ok(Reply::count(count(&caller, keyspace, COUNTED_MAX).await?)) })
}

/// Counts up to `counted_max` keys, and estimates the rest.
async fn count(caller: &Caller, keyspace: Keyspace, counted_max: usize) -> Result<usize, Failure> {
    let (mut counted, mut next) = (0, Some(Partition::new(0)));
    while let Some(from) = next {
        if counted > counted_max {
            // Keys are spread evenly over the partitions.
            return Ok(counted.saturating_mul(1 << 16) / usize::from(from.number()).max(1));
        }
        let page = page(caller, keyspace, from, PAGE.min(counted_max + 1)).await?;
        (counted, next) = (counted + page.keys.len(), page.next);
    }
    Ok(counted)
}

/// Updates the front end's counts of registers. One count runs at a time, and goes on if its caller stops waiting.
pub(crate) async fn count_registers(caller: &Caller) {
    let (caller, counting) = (caller.clone(), caller.front_end.counting.clone());
    let cluster = caller.front_end.cluster.clone();
    if let (true, Ok(guard)) = (cluster.has_registers(), counting.clone().try_lock_owned()) {
        tokio::spawn(async move {
            let (caller, first) = (&caller, u8::from(cluster.redis_db0() == Db0::Quorum));
            let counts = (first..DATABASES).map(|db| async move {
                if let Ok(count) = count(caller, Keyspace::Atomic(db), INFO_COUNTED_MAX).await {
                    caller.front_end.register_counts[usize::from(db)].store(count as u64, Ordering::Relaxed);
                }
            });
            join_all(counts).await;
            drop(guard);
        });
    }
    drop(counting.lock().await);
}

/// `RANDOMKEY`
pub(crate) fn randomkey(caller: &Caller, keyspace: Keyspace, _: &[Bytes]) -> Result<Running, Failure> {
    let caller = caller.clone();
    start(async move {
        let mut random = StdRng::seed_from_u64(machine::random());
        let start = Partition::new(random.random());
        let (mut from, mut has_wrapped) = (start, false);
        loop {
            let KeyPage { keys: found, next } = page(&caller, keyspace, from, COUNT_DEFAULT).await?;
            if !found.is_empty() {
                let chosen = random.random_range(0..found.len());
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

/// `FLUSHDB [ASYNC | SYNC]`
pub(crate) fn flushdb(caller: &Caller, keyspace: Keyspace, arguments: &[Bytes]) -> Result<Running, Failure> {
    check_flush(caller, arguments)?;
    let caller = caller.clone();
    start(async move { flush(&caller, keyspace).await.map(|()| Reply::OK) })
}

/// `FLUSHALL [ASYNC | SYNC]`: all databases. While database 0 is atomic, quorum keys are in none.
pub(crate) fn flushall(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    check_flush(caller, arguments)?;
    let caller = caller.clone();
    start(async move {
        let cluster = &caller.front_end.cluster;
        if !cluster.has_registers() {
            cluster.refresh().await;
        }
        let db0 = caller.front_end.databases.await_db0().await?;
        let others = 1..if cluster.has_registers() { DATABASES } else { 1 };
        let keyspaces: Vec<_> = others.map(Keyspace::Atomic).chain([db0]).collect();
        all_written(each(keyspaces, |keyspace| flush(&caller, keyspace)).await)?;
        Ok(Reply::OK)
    })
}

fn check_flush(caller: &Caller, arguments: &[Bytes]) -> Result<(), Failure> {
    match &arguments[1..] {
        [] => {}
        [option] if is(option, "ASYNC") || is(option, "SYNC") => {}
        _ => return Err(Failure::SYNTAX),
    }
    if !caller.front_end.config.flush {
        return Err(Failure::fixed(
            "ERR deleting all keys is switched off: start the server with --redis-flush, or set redis_flush = true",
        ));
    }
    Ok(())
}

/// Deletes the keys page by page, not atomically.
async fn flush(caller: &Caller, keyspace: Keyspace) -> Result<(), Failure> {
    let mut next = Some(Partition::new(0));
    while let Some(from) = next {
        next = if keyspace == Keyspace::Quorum {
            let page = caller.front_end.cluster.keys(Listing::WithSiblings, from, PAGE).await?;
            all_written(each(page.keys, |key| caller.put(Change::delete(key))).await)?;
            page.next
        } else {
            let page = page(caller, keyspace, from, PAGE).await?;
            if !page.keys.is_empty() {
                caller.changed_register();
            }
            all_written(each(page.keys, |key| run_step(caller, keyspace, key, Command::DELETE)).await)?;
            page.next
        };
    }
    Ok(())
}

/// A page of the keys that `GET` finds.
async fn page(
    caller: &Caller,
    keyspace: Keyspace,
    from: Partition,
    records: usize,
) -> Result<KeyPage, Failure> {
    let listing = match keyspace {
        Keyspace::Quorum => Listing::Shown,
        Keyspace::Atomic(db) => Listing::Registers(db),
    };
    Ok(caller.front_end.cluster.keys(listing, from, records).await?)
}
