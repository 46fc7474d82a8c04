//! All masters of a Redis, with a connection to each.

use std::collections::BTreeSet;

use dkvs::Bytes;
use dkvs_resp::Reply;

use super::connection::{Redis, RedisServer};
use super::info::Info;
use super::source::Source;
use super::source::await_current;
use super::topology::Topology;
use crate::error::Error;

/// The most databases that are tried with `SELECT`.
const DATABASES_TRIED: i64 = 1_024;

pub(super) struct Sources {
    pub(super) topology: Topology,
    /// The masters, in the order of the topology.
    pub(super) all: Vec<Source>,
    /// The number of databases that can be selected.
    pub(super) database_count: i64,
}

impl Sources {
    pub(super) async fn open(seed: &RedisServer) -> Result<Self, Error> {
        Self::connect(Topology::find(seed).await?).await
    }

    /// Connects anew after a failure. Returns whether all masters are still the same processes.
    pub(super) async fn reopen(&mut self) -> Result<bool, Error> {
        let next = Self::connect(self.topology.find_again().await?).await?;
        let earlier = std::mem::replace(self, next);
        Ok(self.continue_from(&earlier))
    }

    async fn connect(topology: Topology) -> Result<Self, Error> {
        let mut all = Vec::new();
        for server in 0..topology.servers() {
            all.push(Source::new(topology.connect(server).await?).await?);
        }
        let database_count = all[0].retry(async |source| count_databases(&source.redis).await).await?;
        Ok(Self { topology, all, database_count })
    }

    /// The databases that have keys.
    pub(super) async fn databases(&mut self) -> Result<BTreeSet<i64>, Error> {
        let count = self.database_count;
        let mut databases = BTreeSet::new();
        for source in &mut self.all {
            databases
                .extend(source.retry(async |source| databases_with_keys(&source.redis, count).await).await?);
            databases.extend(source.latest.databases().filter(|database| *database >= count));
        }
        Ok(databases)
    }

    /// The next page of a master's [scan](Source::next_page). A master may have kept stale keys of a slot that has
    /// moved away, which are left out.
    pub(super) async fn next_page(
        &mut self,
        server: usize,
        cursor: &mut Option<u64>,
    ) -> Result<Option<Vec<Bytes>>, Error> {
        let page = self.all[server].next_page(cursor).await?;
        Ok(page.map(|keys| self.keys_of(server, &keys)))
    }

    /// Those of the keys whose slots this master has.
    pub(super) fn keys_of(&self, server: usize, keys: &[Bytes]) -> Vec<Bytes> {
        keys.iter().filter(|key| self.topology.owner(key) == server).cloned().collect()
    }

    /// Fetches the latest `INFO` of each master. Fails if keys could have been missed, because a slot or a role has
    /// moved, or because a replica is behind.
    pub(super) async fn refresh(&mut self) -> Result<(), Error> {
        for (server, source) in self.all.iter_mut().enumerate() {
            source.refresh().await?;
            Box::pin(await_current(source)).await?;
            source.retry(async |source| self.topology.check(server, &source.redis).await).await?;
        }
        Ok(())
    }

    /// Adds up a figure of the masters' latest `INFO`.
    pub(super) fn sum(&self, figure: impl Fn(&Info) -> u64) -> u64 {
        self.all.iter().fold(0, |sum, source| sum.saturating_add(figure(&source.latest)))
    }

    /// Adds up a counter of dropped keys, such as `expired_keys`, as of the last refresh. It covers all databases.
    pub(super) fn count(&self, name: &str) -> u64 {
        self.all.iter().filter_map(|source| source.counting().number(name)).fold(0, u64::saturating_add)
    }

    /// The keys that had expired or were evicted by then.
    pub(super) fn dropped(&self) -> u64 {
        self.count("expired_keys").saturating_add(self.count("evicted_keys"))
    }

    /// The keys that were evicted between the opening and the last refresh.
    pub(super) fn evicted(&self) -> u64 {
        let evicted = |source: &Source| source.latest.number("evicted_keys").unwrap_or(0);
        self.all.iter().map(|source| evicted(source).saturating_sub(source.evicted_before)).sum()
    }

    /// Goes on counting the evictions of `earlier`. Returns whether all its masters are still the same processes.
    fn continue_from(&mut self, earlier: &Self) -> bool {
        let mut same_count = 0;
        for source in &mut self.all {
            if let Some(same) =
                earlier.all.iter().find(|it| it.info.text("run_id") == source.info.text("run_id"))
            {
                source.evicted_before = same.evicted_before;
                same_count += 1;
            }
        }
        same_count == earlier.all.len()
    }
}

async fn count_databases(redis: &Redis) -> Result<i64, Error> {
    let can_select = async |database: i64| {
        Ok::<_, Error>(redis.reply_to(&[b"SELECT", database.to_string().as_bytes()]).await? == Reply::OK)
    };
    let mut count = 1;
    // A server such as Kvrocks has one database, and ignores the number.
    if !can_select(i32::MAX.into()).await? {
        while count < DATABASES_TRIED && can_select(count).await? {
            count += 1;
        }
    }
    if count > 1 {
        can_select(redis.peer.url.database).await?;
    }
    Ok(count)
}

/// This scans, because `DBSIZE` and `INFO` may be denied, and Kvrocks counts its keys only on request.
async fn databases_with_keys(redis: &Redis, count: i64) -> Result<Vec<i64>, Error> {
    let words = |line: &str| Vec::from_iter(line.split(' ').map(String::from));
    let select = |database: i64| (count > 1).then(|| words(&format!("SELECT {database}")));
    let probes =
        (0..count).flat_map(|database| select(database).into_iter().chain([words("SCAN 0 COUNT 1")]));
    let commands = Vec::from_iter(probes.chain(select(redis.peer.url.database)));
    let replies = redis.ask_all(&commands).await?;
    let pages = commands.iter().zip(replies).filter(|(command, _)| command[0] == "SCAN");
    let mut databases = Vec::new();
    for (database, (_, page)) in (0..).zip(pages) {
        let (cursor, keys): (u64, Vec<Bytes>) = redis.peer.expect(page)?;
        databases.extend((cursor != 0 || !keys.is_empty()).then_some(database));
    }
    Ok(databases)
}
