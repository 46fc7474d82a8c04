//! One Redis server for the duration of a scan: its memory budget for replies, its evictions, and a connection that
//! reconnects. The budget's *window* is the number of bytes that one pipeline may request.
//!
//! A `SCAN` cursor is valid only in the process that returned it. So the scan continues on a new connection only if
//! `run_id` proves that it leads to the same process.

use std::cell::Cell;
use std::time::{Duration, Instant};

use dkvs::Bytes;
use tokio::sync::oneshot;
use tokio::time::sleep;
use tokio::time::timeout;

use super::budget::{Budget, FREE_MIN, WINDOW_LEN_MIN};
use super::connection::Redis;
use super::info::{Info, Settings};
use super::peer::Transient;
use super::replica::{self, Master};
use crate::error::Error;

/// How long a replica may take to reach its master's place.
const LAG_MAX: Duration = Duration::from_secs(10);

const POLL_PAUSE: Duration = Duration::from_millis(5);

/// The interval of keep-alive pings. The shortest idle `timeout` that Redis can have is a second.
const PING_EVERY: Duration = Duration::from_millis(500);

/// How long a budget is cached before the memory of Redis is queried again.
const BUDGET_AGE_MAX: Duration = Duration::from_millis(100);

/// The most attempts at one operation. They suffice to shrink the window to its minimum.
const ATTEMPTS_MAX: usize = 10;

/// The window after Redis has closed the connection twice. Each further close shrinks it to a quarter.
const WINDOW_LEN_SHRUNK: usize = 16 << 20;

/// The largest `COUNT` for `SCAN`.
const SCAN_COUNT_MAX: usize = 1_000;

/// The assumed bytes per key in the reply to `SCAN`, unless the keys of the last page were longer on average.
const NAME_LEN_GUESSED: usize = 256;

pub(super) struct Source {
    pub(super) redis: Redis,
    /// The reply to `INFO` when the scan began.
    pub(super) info: Info,
    /// The reply at the last [refresh](Self::refresh).
    pub(super) latest: Info,
    /// The master of a replica, once it has been asked.
    pub(super) master: Option<Master>,
    /// The evictions that the import has not witnessed.
    pub(super) evicted_before: u64,
    pub(super) settings: Settings,
    budget: Cell<Option<(Instant, Budget)>>,
    /// A cap on the window, learned from closed connections, for limits that Redis enforces but does not report.
    window_len_max: usize,
    name_len: Cell<usize>,
}

impl Source {
    /// Fails if the scan would make Redis evict keys, however little it requests at a time.
    pub(super) async fn new(redis: Redis) -> Result<Self, Error> {
        let info = Info::of(&redis, "all").await?;
        replica::check_role(&redis, &info).await?;
        let source = Self {
            master: None,
            latest: info.clone(),
            evicted_before: info.number("evicted_keys").unwrap_or(0),
            info,
            settings: Settings::of(&redis).await?,
            redis,
            budget: Cell::new(None),
            window_len_max: usize::MAX,
            name_len: Cell::new(NAME_LEN_GUESSED),
        };
        if source.budget().await?.is_exhausted {
            return Err(source.redis.peer.failed(&format!(
                "it has less than {} KiB free, and would evict keys for any reader. Raise its maxmemory, or import \
                 from a replica",
                FREE_MIN >> 10
            )));
        }
        Ok(source)
    }

    pub(super) async fn budget(&self) -> Result<Budget, Error> {
        let budget = match self.budget.get() {
            Some((made, budget)) if made.elapsed() < BUDGET_AGE_MAX || !budget.is_known => budget,
            Some(_) | None => {
                let memory = Info::of(&self.redis, "memory").await?;
                let budget = Budget::new(&memory, &self.settings, &self.info);
                self.budget.set(Some((Instant::now(), budget)));
                budget
            }
        };
        Ok(Budget { window_len: budget.window_len.min(self.window_len_max), ..budget })
    }

    /// Like [`budget`](Self::budget), but never from the cache.
    pub(super) async fn fresh_budget(&self) -> Result<Budget, Error> {
        self.budget.set(None);
        self.budget().await
    }

    /// Switches the database. Hosted services with a single database may refuse `SELECT`, so it is sent only if the
    /// database changes.
    pub(super) async fn select(&mut self, database: i64) -> Result<(), Error> {
        if std::mem::replace(&mut self.redis.peer.url.database, database) == database {
            return Ok(());
        }
        self.retry(async |source| source.redis.ask(&[b"SELECT", database.to_string().as_bytes()]).await).await
    }

    /// The next page of the selected database. `cursor` begins as `Some(0)`, and is `None` after the last page.
    pub(super) async fn next_page(&mut self, cursor: &mut Option<u64>) -> Result<Option<Vec<Bytes>>, Error> {
        let Some(from) = *cursor else { return Ok(None) };
        let (next, keys) = self.retry(async |source| source.scan(from).await).await?;
        *cursor = (next != 0).then_some(next);
        Ok(Some(keys))
    }

    /// Those of the keys that the selected database lacks.
    pub(super) async fn absent(&mut self, keys: &[Bytes]) -> Result<Vec<Bytes>, Error> {
        let mut absent = Vec::new();
        for keys in keys.chunks(SCAN_COUNT_MAX) {
            let commands = Vec::from_iter(keys.iter().map(|key| vec![&b"TYPE"[..], key]));
            let types = self.retry(async |source| source.redis.ask_all(&commands).await).await?;
            for (key, name) in keys.iter().zip(types) {
                if self.redis.peer.of_key::<String>(key, name)?.is_some_and(|name| name == "none") {
                    absent.push(key.clone());
                }
            }
        }
        Ok(absent)
    }

    /// The next cursor, and some keys.
    async fn scan(&self, cursor: u64) -> Result<(u64, Vec<Bytes>), Error> {
        let count = (self.budget().await?.window_len / self.name_len.get()).clamp(1, SCAN_COUNT_MAX);
        let (next, keys): (u64, Vec<Bytes>) = self
            .redis
            .ask(&[b"SCAN", cursor.to_string().as_bytes(), b"COUNT", count.to_string().as_bytes()])
            .await?;
        let mean_len = keys.iter().map(Bytes::len).sum::<usize>() / keys.len().max(1);
        self.name_len.set(mean_len.max(NAME_LEN_GUESSED));
        Ok((next, keys))
    }

    /// Runs `operation`, and repeats it on a new connection if Redis is busy or closes this one.
    pub(super) async fn retry<T>(
        &mut self,
        operation: impl AsyncFn(&Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut attempts = 0;
        let mut was_closed = false;
        loop {
            self.redis.peer.take_transient();
            let failure = match operation(self).await {
                Ok(result) => return Ok(result),
                Err(failure) => failure,
            };
            attempts += 1;
            let Some(transient) = self.redis.peer.take_transient() else { return Err(failure) };
            if attempts == ATTEMPTS_MAX || self.info.text("run_id").is_none() {
                return Err(failure);
            }
            // The first close may have any cause. A second one suggests that our replies exceed some limit.
            if transient == Transient::Closed && std::mem::replace(&mut was_closed, true) {
                self.window_len_max = (self.window_len_max / 4).clamp(WINDOW_LEN_MIN, WINDOW_LEN_SHRUNK);
            }
            Box::pin(self.reconnect()).await?;
        }
    }

    /// Runs `work`, which does not use Redis, and pings meanwhile so that neither Redis nor a proxy closes the
    /// connection as idle.
    pub(super) async fn keep_alive<T>(&self, work: impl Future<Output = T>) -> T {
        let (working, mut ended) = oneshot::channel::<()>();
        let work = async {
            let result = work.await;
            drop(working);
            result
        };
        let ping = async {
            while timeout(PING_EVERY, &mut ended).await.is_err() {
                // An error reply is activity too, and the next operation notices a closed connection.
                let _any_reply = self.redis.reply_to(&[b"PING"]).await;
            }
        };
        tokio::join!(work, ping).0
    }

    /// Fetches the latest `INFO`.
    pub(super) async fn refresh(&mut self) -> Result<(), Error> {
        self.latest = self.retry(async |source| Info::of(&source.redis, "all").await).await?;
        Ok(())
    }

    /// The last `INFO` of the server that counts the expiries and evictions here. For a replica that is its master.
    pub(super) fn counting(&self) -> &Info {
        self.master.as_ref().map_or(&self.latest, |master| &master.info)
    }

    async fn reconnect(&mut self) -> Result<(), Error> {
        self.redis.reconnect().await?;
        if Info::of(&self.redis, "server").await?.text("run_id") == self.info.text("run_id") {
            return Ok(());
        }
        Err(self
            .redis
            .peer
            .failed("it has restarted, or another server has its address, so keys could be missed"))
    }
}

/// Waits until a replica has all writes that its master has acknowledged so far. The source must be refreshed.
pub(super) async fn await_current(source: &mut Source) -> Result<(), Error> {
    let known = source.master.take();
    if !source.latest.is_replica() {
        return Ok(());
    }
    let unproved = |source: &Source, reason: &str| {
        let master = replica::master_of(&source.latest);
        source
            .redis
            .peer
            .failed(&format!("it is a replica that may lack writes, so use its master {master}: {reason}"))
    };
    let master = match Master::ask(known, &source.redis, &source.latest).await {
        Err(Error::Redis(reason)) => return Err(unproved(source, &reason)),
        asked => asked?,
    };
    let begun = Instant::now();
    while !master.is_reached_by(&source.latest) {
        if begun.elapsed() > LAG_MAX {
            return Err(unproved(source, &format!("it has not caught up in {} s", LAG_MAX.as_secs())));
        }
        sleep(POLL_PAUSE).await;
        source.refresh().await?;
    }
    source.master = Some(master);
    Ok(())
}
