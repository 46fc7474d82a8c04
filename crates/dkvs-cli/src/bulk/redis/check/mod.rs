//! `import redis://… --check`: tells whether a Redis would fit into DKVS. It needs no cluster, and writes nothing.
//!
//! This file gathers the facts. Keys are measured as for an import, so both agree on what is too long.

mod commands;

mod bundles;

mod verdict;

mod report;

use std::collections::BTreeMap;
use std::io::Write;

use serde::Serialize;

use self::commands::Calls;
use self::verdict::Verdict;
use super::connection::{Redis, Server};
use super::left_out::LeftOut;
use super::measure::{Measured, measure};
use super::topology::{Topology, databases};
use crate::args::Common;
use crate::args::bulk::TlsFiles;
use crate::bulk::replace::Keyspace;
use crate::connect::config;
use crate::failure::Failure;
use crate::interrupt::ctrl_c;
use crate::output::Output;
use crate::progress::{Progress, grouped};

/// What a Redis holds and does, over all its masters.
#[derive(Default)]
struct Survey {
    /// `None` for a single server.
    masters: Option<usize>,
    /// Those with keys.
    databases: BTreeMap<i64, Database>,
    calls: Calls,
    /// Whether a server has refused to tell its commands.
    lacks_calls: bool,
    is_replica: bool,
    evicted_keys: u64,
}

#[derive(Default)]
struct Database {
    types: BTreeMap<String, Amount>,
    /// The keys that registers cannot hold.
    left_out: LeftOut,
    /// Whether it has a key that quorum keys cannot hold.
    needs_registers: bool,
    /// About the bytes that it would have as a bundle.
    bundled_len: u64,
}

#[derive(Default, Serialize)]
struct Amount {
    keys: u64,
    bytes: u64,
}

pub(in crate::bulk) async fn run(
    seed: &Server,
    files: &TlsFiles,
    common: &Common,
    out: &mut Output<impl Write>,
) -> Result<(), Failure> {
    let quorum = Keyspace::Quorum { value_len_max: config(common).value_len_max };
    let survey = tokio::select! {
        survey = Survey::take(seed, quorum) => survey?,
        () = ctrl_c() => return Err(Failure::Interrupted { can_go_on: false }),
    };
    let verdict = Verdict::of(&survey, &seed.url, files);
    let shown = report::show(&survey, &verdict, out).and_then(|()| out.finish());
    // A reader that has closed the pipe must not turn a no into a yes.
    if verdict.fits() { shown } else { Err(Failure::DoesNotFit) }
}

impl Survey {
    async fn take(seed: &Server, quorum: Keyspace) -> Result<Self, Failure> {
        let topology = Topology::find(seed).await?;
        let mut survey =
            Self { masters: topology.is_cluster().then_some(topology.servers()), ..Self::default() };
        for server in 0..topology.servers() {
            let mut redis = topology.connect(server).await?;
            survey.add_statistics(&redis).await?;
            let numbers =
                if seed.url.names_database { vec![seed.url.database] } else { databases(&redis).await? };
            for number in numbers {
                redis.select(number).await?;
                survey.add_keys(&redis, quorum).await?;
            }
        }
        topology.check_slots().await?;
        Ok(survey)
    }

    async fn add_statistics(&mut self, redis: &Redis) -> Result<(), Failure> {
        let statistics = redis.text_if_allowed(&[b"INFO", b"commandstats"]).await?;
        // A server that keeps them has counted this connection's commands at least.
        match statistics.filter(|statistics| statistics.contains("cmdstat_")) {
            Some(statistics) => self.calls.add(&statistics),
            None => self.lacks_calls = true,
        }
        let info = redis.text_if_allowed(&[b"INFO"]).await?.unwrap_or_default();
        let field = |name| info.lines().find_map(|line| line.strip_prefix(name));
        self.is_replica |= field("role:") == Some("slave");
        let evicted = field("evicted_keys:").and_then(|keys| keys.parse().ok());
        self.evicted_keys = self.evicted_keys.saturating_add(evicted.unwrap_or(0));
        Ok(())
    }

    /// Adds the keys of the selected database.
    async fn add_keys(&mut self, redis: &Redis, quorum: Keyspace) -> Result<(), Failure> {
        let mut progress = Progress::new(Some(redis.ask(&[b"DBSIZE"]).await?));
        let mut seen = 0;
        let mut cursor = 0;
        loop {
            let (next, keys) = redis.scan(cursor).await?;
            seen += keys.len() as u64;
            for found in measure(redis, keys, Keyspace::REGISTERS).await? {
                self.databases.entry(redis.peer.url.database).or_default().add(&found, quorum);
            }
            progress
                .update(seen, || format!("{} keys of database {}", grouped(seen), redis.peer.url.database));
            if next == 0 {
                return Ok(());
            }
            cursor = next;
        }
    }
}

impl Database {
    fn add(&mut self, found: &Measured, quorum: Keyspace) {
        let amount = self.types.entry(found.type_name.clone()).or_default();
        amount.keys += 1;
        amount.bytes = amount.bytes.saturating_add(found.len as u64);
        match found.fit(Keyspace::REGISTERS) {
            Ok(_) => self.bundled_len = self.bundled_len.saturating_add(bundles::len_of(found)),
            Err(reason) => self.left_out.add(&reason, &found.key),
        }
        self.needs_registers |= found.fit(quorum).is_err();
    }
}
