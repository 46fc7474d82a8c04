//! A client that caches the keys of the [bank](crate::history::bank) with `CLIENT TRACKING`, and listens for expiries.
//!
//! It reads a key again only after an invalidation, and keeps its cache as long as its connection lasts. In the end it
//! compares the cache with the bundle.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dkvs_resp::Reply;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{LOOK_PAUSE, TIMEOUTS};
use crate::history::bank::WIDTH;
use crate::history::redis::CachedValue;
use crate::redis::connection::{Connection, text, words};
use crate::seed::{self, pick};
use crate::shared::Shared;
use crate::trace::now;

/// A change has this long to reach the client. That covers an origin that must find a new writer.
const INVALIDATION_MAX: Duration = Duration::from_secs(15);

/// After so many pauses the client checks that its connection still works.
const PAUSES_PER_PING: usize = 4;

struct CachingClient<'a> {
    shared: &'a Shared,
    connection: Connection,
    /// The reply for each key.
    cache: BTreeMap<String, String>,
}

/// Runs until clients must finish.
pub(super) async fn cache_and_listen(shared: Arc<Shared>, db: u8) {
    let mut random = seed::random(shared.plan.seed, "caching client", 0);
    while !shared.is_stopping() {
        if let Err(error) = session(&shared, db, &mut random).await {
            shared.trace.note(now(), format_args!("the caching client loses its connection: {error}"));
            sleep(LOOK_PAUSE).await;
        }
    }
}

async fn session(shared: &Shared, db: u8, random: &mut StdRng) -> io::Result<()> {
    let mut client = CachingClient::connect(shared, db, random).await?;
    let tracking = if random.random_bool(0.5) { "CLIENT TRACKING ON BCAST" } else { "CLIENT TRACKING ON" };
    if let Reply::Error(error) = client.ask(tracking).await? {
        return Err(io::Error::other(format!("{error:?}")));
    }
    client.ask("CONFIG SET notify-keyspace-events Ex").await?;
    client.connection.send(&[words(&format!("SUBSCRIBE __keyevent@{db}__:expired"))], |len| len).await?;
    while !shared.is_stopping() {
        for _ in 0..PAUSES_PER_PING {
            client.read_missing().await?;
            client.listen(LOOK_PAUSE).await?;
        }
        client.ask("PING").await?;
    }

    let mut auditor = CachingClient::connect(shared, db, random).await?;
    auditor.read_missing().await?;
    client.listen(INVALIDATION_MAX).await?;
    client.ask("PING").await?;
    let compare = |(key, cached): (String, String)| {
        Some(CachedValue { stored: auditor.cache.remove(&key)?, key, cached })
    };
    let cached = client.cache.into_iter().filter_map(compare).collect();
    shared.recorder.with(|history| history.registers.cached = cached);
    Ok(())
}

impl<'a> CachingClient<'a> {
    async fn connect(shared: &'a Shared, db: u8, random: &mut StdRng) -> io::Result<Self> {
        let ip = shared.ips[*pick(&shared.plan.redis.front_ends, random)];
        let connection = timeout(shared.plan.timeout * TIMEOUTS, Connection::open(ip)).await??;
        let mut client = Self { shared, connection, cache: BTreeMap::new() };
        client.ask("HELLO 3").await?;
        client.ask(&format!("SELECT {db}")).await?;
        Ok(client)
    }

    async fn read_missing(&mut self) -> io::Result<()> {
        for number in 0..WIDTH {
            for (command, prefix, rest) in
                [("GET", "account", ""), ("LRANGE", "list", " 0 -1"), ("SCARD", "set", "")]
            {
                let key = format!("{prefix}:{number}");
                if !self.cache.contains_key(&key) {
                    let reply = self.ask(&format!("{command} {key}{rest}")).await?;
                    self.shared.trace.note(now(), format_args!("the caching client reads {key}: {reply:?}"));
                    if !matches!(reply, Reply::Error(_)) {
                        self.cache.insert(key, format!("{reply:?}"));
                    }
                }
            }
        }
        Ok(())
    }

    async fn ask(&mut self, command: &str) -> io::Result<Reply> {
        self.connection.send(&[words(command)], |len| len).await?;
        loop {
            if let Some(reply) = self.receive().await? {
                return Ok(reply);
            }
        }
    }

    async fn listen(&mut self, time: Duration) -> io::Result<()> {
        let deadline = Instant::now() + time;
        while timeout_at(deadline, self.connection.until_readable()).await.is_ok() {
            self.receive().await?;
        }
        Ok(())
    }

    /// Acts on the next message, or returns the next reply.
    async fn receive(&mut self) -> io::Result<Option<Reply>> {
        let plan = &self.shared.plan;
        let received =
            timeout(plan.redis.patience(plan.timeout) * TIMEOUTS, self.connection.read()).await??;
        let Reply::Push(parts) = &received else { return Ok(Some(received)) };
        self.shared.trace.note(now(), format_args!("the caching client is told {parts:?}"));
        match &parts[..] {
            [_, Reply::Array(keys)] => {
                keys.iter().filter_map(text).for_each(|key| drop(self.cache.remove(key)));
            }
            [_, Reply::Null] => self.cache.clear(),
            [_, _, key] if let Some(key) = text(key) => {
                self.shared.recorder.with(|history| history.registers.expiry_events.push(key.into()));
            }
            _ => {}
        }
        Ok(None)
    }
}
