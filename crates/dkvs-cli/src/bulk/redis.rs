//! `import redis://…`: copies the strings of a running Redis.
//!
//! The import iterates with `SCAN`, which does not block Redis. `SCAN` may return a key twice, but misses none that
//! exists throughout. Keys of other types are counted and named.
//!
//! A node of a Redis Cluster has only the keys of its slots, so the import scans all masters. A key that migrates
//! between them could be missed, so the import fails unless the slots are the same before and after.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::{Duration, Instant};

use dkvs::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, FromRedisValue, Value as Reply};
use serde::Serialize;

use super::replace::{Destination, Entry};
use crate::args::redis_url::RedisUrl;
use crate::failure::Failure;
use crate::output::{Format, Output, note};
use crate::printable::counted;
use crate::printable::{escaped, one_line};
use crate::progress::{Progress, grouped};

/// The `COUNT` hint for `SCAN`.
const SCAN_COUNT: &[u8] = b"1000";

/// The maximum bytes of values in one batch from Redis.
const BATCH_LEN_MAX: usize = 16 << 20;

/// The maximum of concurrent writes.
const WRITES_MAX: usize = 128;

/// How many skipped keys are named for each reason.
const NAMES_SHOWN: usize = 3;

/// Longest wait for a connection.
const CONNECT_MAX: Duration = Duration::from_secs(30);

/// Slots of a Redis Cluster.
const SLOTS: u32 = 16_384;

/// A master of a Redis Cluster.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Master {
    slots: Vec<(u32, u32)>,
    host: String,
    port: u16,
}

#[derive(Default, Serialize)]
struct Imported {
    ok: bool,
    written: u64,
    known: u64,
    left_out: BTreeMap<String, LeftOut>,
    seconds: f64,
}

/// The keys that were skipped for one reason.
#[derive(Default, Serialize)]
struct LeftOut {
    keys: u64,
    first: Vec<String>,
}

pub(super) async fn run(
    into: Destination<'_>,
    url: &RedisUrl,
    out: &mut Output<impl Write>,
) -> Result<(), Failure> {
    let mut imported = Imported::default();
    let ended = tokio::select! {
        ended = import(into, url, &mut imported) => ended,
        _ = tokio::signal::ctrl_c() => return Err(Failure::Interrupted { can_go_on: true }),
    };
    match (ended, imported.written + imported.known) {
        (Err(Failure::Redis { url, reason }), keys @ 1..) => {
            let reason = format!("{reason}; {keys} keys were imported. Run the same command again to go on");
            return Err(Failure::Redis { url, reason });
        }
        (ended, _) => ended?,
    }
    for (reason, LeftOut { keys, first }) in &imported.left_out {
        let (names, more) = (first.join(", "), if *keys > first.len() as u64 { ", ..." } else { "" });
        note(&format!("left out {} keys, {reason}: {names}{more}", grouped(*keys)));
    }
    note("an import deletes nothing: a key that is deleted in Redis stays here, also after a second run");
    match out.format() {
        Format::Text | Format::Raw => {
            let Imported { written, known, seconds, .. } = &imported;
            let known =
                if *known > 0 { format!("; {} were there already", grouped(*known)) } else { String::new() };
            out.text(format_args!("OK {} keys in {seconds:.1} s{known}\n", grouped(*written)))
        }
        Format::Json => out.json(&imported),
    }
}

async fn import(into: Destination<'_>, url: &RedisUrl, imported: &mut Imported) -> Result<(), Failure> {
    let begun = Instant::now();
    let mut redis = Redis::open(url).await?;
    match redis.masters().await? {
        None => {
            redis.check_standalone().await?;
            copy(into, &mut redis, imported).await?;
        }
        Some(masters) => {
            let url_of = |master: &Master| url.at(&master.host, master.port);
            let urls: Vec<RedisUrl> = masters.iter().map(url_of).collect();
            check_slots(&urls, &masters).await?;
            note(&format!("this is a Redis Cluster: copying from {}", counted(urls.len() as u64, "master")));
            for url in &urls {
                copy(into, &mut Redis::open(url).await?, imported).await?;
            }
            check_slots(&urls, &masters).await?;
        }
    }
    imported.ok = true;
    imported.seconds = begun.elapsed().as_secs_f64();
    Ok(())
}

/// Asks each master, because only the two ends of a migration know of it.
async fn check_slots(urls: &[RedisUrl], masters: &[Master]) -> Result<(), Failure> {
    for url in urls {
        let theirs = Redis::open(url).await?.masters().await?.unwrap_or_default();
        if !theirs.iter().map(|master| &master.slots).eq(masters.iter().map(|master| &master.slots)) {
            return Err(failed(url, MOVING));
        }
    }
    Ok(())
}

const MOVING: &str =
    "slots of this Redis Cluster are moving, so keys could be missed: import when resharding is over";

/// Reads the reply to `CLUSTER NODES` from the node at `url`.
fn masters_in(nodes: &str, url: &RedisUrl) -> Result<Vec<Master>, String> {
    let mut masters = Vec::new();
    for line in nodes.lines() {
        let fields: Vec<&str> = line.split_whitespace().collect();
        // Only masters have slots.
        let [_, address, flags, _, _, _, _, _, ranges @ ..] = &fields[..] else { continue };
        if ranges.iter().any(|range| range.starts_with('[')) {
            return Err(MOVING.into());
        }
        let range = |range: &&str| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            Some((first.parse::<u16>().ok()?.into(), last.parse::<u16>().ok()?.into()))
        };
        let master = || {
            let slots = ranges.iter().map(range).collect::<Option<_>>()?;
            // A node may not know the address under which others reach it.
            if flags.contains("myself") {
                return Some(Master { slots, host: url.host.clone(), port: url.port });
            }
            let (host, port) = address.split('@').next()?.rsplit_once(':')?;
            Some(Master { slots, host: host.into(), port: port.parse().ok()? })
        };
        if !ranges.is_empty() {
            masters.push(master().ok_or_else(|| format!("CLUSTER NODES has the unknown line {line:?}"))?);
        }
    }
    masters.sort_unstable();
    let ranges = masters.iter().flat_map(|master| &master.slots);
    let served: u64 = ranges.map(|&(first, last)| u64::from((last + 1).saturating_sub(first))).sum();
    if served != u64::from(SLOTS) {
        return Err(format!(
            "the masters of this Redis Cluster have {served} of {SLOTS} slots: see redis-cli --cluster check"
        ));
    }
    Ok(masters)
}

/// Copies the keys of one Redis server.
async fn copy(into: Destination<'_>, redis: &mut Redis<'_>, imported: &mut Imported) -> Result<(), Failure> {
    let size = redis.ask(&[b"DBSIZE"]).await?;
    let (mut progress, mut seen) = (Progress::new(Some(size)), 0);
    let mut cursor = 0;
    loop {
        let (next, keys) = redis.scan(cursor).await?;
        seen += keys.len() as u64;
        let mut strings = redis.strings(keys, into, &mut imported.left_out).await?;
        while !strings.is_empty() {
            let entries = redis.values(&mut strings, &mut imported.left_out).await?;
            let written = stream::iter(entries).map(|entry| into.write(entry)).buffer_unordered(WRITES_MAX);
            let written: Vec<bool> = written
                .try_collect()
                .await
                .map_err(|error| Failure::Stopped { error, keys: imported.written + imported.known })?;
            let new = written.iter().filter(|&&is_written| is_written).count() as u64;
            imported.written += new;
            imported.known += written.len() as u64 - new;
            progress.update(seen, || format!("{} keys", grouped(imported.written + imported.known)));
        }
        if next == 0 {
            break;
        }
        cursor = next;
    }
    Ok(())
}

/// An authenticated connection to a Redis server.
struct Redis<'a> {
    url: &'a RedisUrl,
    connection: MultiplexedConnection,
    has_answered: bool,
}

/// A key with a string, the string's length, and its time to live.
struct Found {
    key: Bytes,
    len: usize,
    ttl_ms: Option<u64>,
}

impl<'a> Redis<'a> {
    async fn open(url: &'a RedisUrl) -> Result<Self, Failure> {
        // No response timeout, because long values are slow.
        let config =
            AsyncConnectionConfig::new().set_connection_timeout(Some(CONNECT_MAX)).set_response_timeout(None);
        let connect = async {
            redis::Client::open(url.server()?)?.get_multiplexed_async_connection_with_config(&config).await
        };
        let connection = connect.await.map_err(|error| failed(url, &format!("cannot connect: {error}")))?;
        let mut redis = Self { url, connection, has_answered: false };
        if let Some(password) = &url.password {
            let login = url.user.iter().chain([password]).map(String::as_bytes);
            redis.ask::<()>(&Vec::from_iter([&b"AUTH"[..]].into_iter().chain(login))).await?;
        }
        redis.ask::<()>(&[b"SELECT", url.database.to_string().as_bytes()]).await?;
        Ok(redis)
    }

    /// Pipelines commands. Their errors are among the replies.
    async fn ask_all(&mut self, commands: &[Vec<&[u8]>]) -> Result<Vec<Reply>, Failure> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let mut pipeline = redis::pipe();
        for command in commands {
            pipeline.add_command(redis::Cmd::new()).arg(command);
        }
        let replies = self.connection.send_packed_commands(&pipeline, 0, commands.len()).await;
        self.has_answered |= replies.is_ok();
        replies.map_err(|error| match (error.is_io_error(), self.has_answered) {
            (true, true) => failed(self.url, &format!("the connection has ended: {error}")),
            (true, false) => {
                failed(self.url, "it closed the connection; is it a Redis server? For TLS, use rediss://")
            }
            (false, _) => self.nonsense(),
        })
    }

    /// Sends one command, which must succeed.
    async fn ask<A: FromRedisValue>(&mut self, command: &[&[u8]]) -> Result<A, Failure> {
        let reply = self.ask_all(&[command.to_vec()]).await?.pop().ok_or_else(|| self.nonsense())?;
        match error_in(&reply) {
            Some(reason) if reason.starts_with("NOAUTH") => {
                Err(failed(self.url, "it needs a password: redis://:PASSWORD@HOST:PORT"))
            }
            Some(reason) => Err(failed(self.url, &reason)),
            None => A::from_redis_value(reply).map_err(|_| self.nonsense()),
        }
    }

    /// The text of a reply. `None` if the command is unknown or not allowed.
    async fn text_if_allowed(&mut self, command: &[&[u8]]) -> Result<Option<String>, Failure> {
        let Some(Reply::BulkString(text)) = self.ask_all(&[command.to_vec()]).await?.pop() else {
            return Ok(None);
        };
        Ok(Some(String::from_utf8_lossy(&text).into_owned()))
    }

    /// The masters of its cluster, in the order of their slots. `None` if it reports no cluster.
    async fn masters(&mut self) -> Result<Option<Vec<Master>>, Failure> {
        let nodes = self.text_if_allowed(&[b"CLUSTER", b"NODES"]).await?;
        nodes
            .map(|nodes| masters_in(&nodes, self.url).map_err(|reason| failed(self.url, &reason)))
            .transpose()
    }

    /// Checks that a server which reports no cluster has all keys, and mentions keys in other databases.
    async fn check_standalone(&mut self) -> Result<(), Failure> {
        let info = self.text_if_allowed(&[b"INFO"]).await?.unwrap_or_default();
        // A user without INFO and CLUSTER can still tell a cluster by its answer to SELECT.
        let database = self.url.database.to_string();
        let selects = [vec![&b"SELECT"[..], b"1"], vec![b"SELECT", database.as_bytes()]];
        let replies = self.ask_all(&selects).await?;
        let [probe, Reply::Okay] = &replies[..] else { return Err(self.nonsense()) };
        if info.contains("cluster_enabled:1") || is_error(probe, "cluster mode") {
            let reason =
                "it is one node of a Redis Cluster: allow this user CLUSTER NODES, to find the others";
            return Err(failed(self.url, reason));
        }
        if info.contains("master_link_status:down") {
            let reason = "it is a replica that has lost its master, and may lack keys: import from the master, or \
                          promote it with REPLICAOF NO ONE";
            return Err(failed(self.url, reason));
        }
        let databases = info.lines().filter_map(|line| line.strip_prefix("db")?.split_once(":keys="));
        for (other, _) in databases.filter(|(number, _)| *number != database) {
            note(&format!(
                "database {0} has keys, too: end the URL with /{0} to import them",
                one_line(other)
            ));
        }
        Ok(())
    }

    /// The next cursor, and some keys.
    async fn scan(&mut self, cursor: u64) -> Result<(u64, Vec<Bytes>), Failure> {
        self.ask(&[b"SCAN", cursor.to_string().as_bytes(), b"COUNT", SCAN_COUNT]).await
    }

    /// Finds the keys that hold strings, and counts the others.
    async fn strings(
        &mut self,
        keys: Vec<Bytes>,
        into: Destination<'_>,
        left_out: &mut BTreeMap<String, LeftOut>,
    ) -> Result<Vec<Found>, Failure> {
        let commands: Vec<_> =
            keys.iter().flat_map(|key| [vec![&b"STRLEN"[..], key], vec![&b"PTTL"[..], key]]).collect();
        let replies = self.ask_all(&commands).await?;
        let (mut strings, mut others) = (Vec::new(), Vec::new());
        for (key, replies) in keys.iter().zip(replies.chunks_exact(2)) {
            let (len, ttl_ms) = match replies {
                &[Reply::Int(len), Reply::Int(ttl_ms)] => (len, ttl_ms),
                [len, Reply::Int(_)] if is_error(len, WRONG_TYPE) => {
                    others.push(key);
                    continue;
                }
                _ => return Err(self.unreadable(key, replies)),
            };
            let len = usize::try_from(len).unwrap_or(usize::MAX);
            // Redis says -1 if the key does not expire, and -2 if it is gone.
            let ttl = u64::try_from(ttl_ms).ok();
            if ttl_ms == -2 {
                continue;
            } else if let Some(reason) = into.misfit(key, len) {
                leave_out(left_out, &reason, key);
            } else {
                strings.push(Found { key: key.clone(), len, ttl_ms: ttl });
            }
        }
        let commands: Vec<_> = others.iter().map(|key| vec![&b"TYPE"[..], key]).collect();
        for (key, reply) in others.iter().zip(self.ask_all(&commands).await?) {
            let Reply::SimpleString(kind) = reply else { return Err(self.unreadable(key, &[reply])) };
            match kind.as_str() {
                "none" => {}
                "string" => leave_out(left_out, CHANGED, key),
                kind => leave_out(left_out, &format!("which have the type {}", one_line(kind)), key),
            }
        }
        Ok(strings)
    }

    /// Reads the next batch of values: up to `BATCH_LEN_MAX` bytes, but at least one value.
    async fn values(
        &mut self,
        strings: &mut Vec<Found>,
        left_out: &mut BTreeMap<String, LeftOut>,
    ) -> Result<Vec<Entry>, Failure> {
        let mut len = 0;
        let count = strings.iter().take_while(|found| {
            let is_first = len == 0;
            len += found.len + 1;
            is_first || len <= BATCH_LEN_MAX
        });
        let count = count.count();
        let batch: Vec<Found> = strings.drain(..count).collect();
        let commands: Vec<_> = batch.iter().map(|found| vec![&b"GET"[..], &found.key]).collect();
        let replies = self.ask_all(&commands).await?;
        let mut entries = Vec::with_capacity(batch.len());
        for (Found { key, ttl_ms, .. }, reply) in batch.into_iter().zip(replies) {
            if let Reply::BulkString(value) = reply {
                entries.push(Entry { key, value: value.into(), ttl_ms });
            } else if is_error(&reply, WRONG_TYPE) {
                leave_out(left_out, CHANGED, &key);
            } else if reply != Reply::Nil {
                // Only nil means that it was deleted meanwhile.
                return Err(self.unreadable(&key, &[reply]));
            }
        }
        Ok(entries)
    }

    fn unreadable(&self, key: &[u8], replies: &[Reply]) -> Failure {
        let Some(reason) = replies.iter().rev().find_map(error_in) else { return self.nonsense() };
        failed(self.url, &format!("cannot read the key {}: {reason}", escaped(key)))
    }

    fn nonsense(&self) -> Failure {
        failed(self.url, "it sent another reply than Redis would; is it a Redis server?")
    }
}

/// The start of the error for a command on a key of another type.
const WRONG_TYPE: &str = "WRONGTYPE";

const CHANGED: &str = "whose type changed during the import";

/// The text of an error reply, as Redis sent it.
fn error_in(reply: &Reply) -> Option<String> {
    let Reply::ServerError(error) = reply else { return None };
    Some(format!("{} {}", error.code(), error.details().unwrap_or_default()))
}

fn is_error(reply: &Reply, part: &str) -> bool {
    error_in(reply).is_some_and(|reason| reason.contains(part))
}

fn leave_out(left_out: &mut BTreeMap<String, LeftOut>, reason: &str, key: &[u8]) {
    let kind = left_out.entry(reason.to_owned()).or_default();
    kind.keys += 1;
    if kind.first.len() < NAMES_SHOWN {
        kind.first.push(escaped(key));
    }
}

fn failed(url: &RedisUrl, reason: &str) -> Failure {
    Failure::Redis { url: one_line(&url.to_string()), reason: one_line(reason) }
}
