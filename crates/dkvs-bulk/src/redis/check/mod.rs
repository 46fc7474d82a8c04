//! `import redis://… --check`: reports whether a Redis would fit into DKVS. It needs no cluster, and writes nothing.
//!
//! This file gathers the facts. Keys are measured as for an import, so both agree on what is too long.

mod commands;

mod permissions;

mod verdict;

mod report;

use std::collections::{BTreeMap, BTreeSet};

use dkvs::register::Kind;
use serde::Serialize;

use self::commands::Calls;
use self::permissions::Needs;
use self::verdict::Verdict;
use super::caveats;
use super::connection::RedisServer;
use super::destination::Keyspace;
use super::left_out::LeftOut;
use super::measure::{Measured, measure};
use super::socket::TlsFiles;
use super::source::Source;
use super::topology::{Topology, databases};
use crate::error::Error;
use crate::terminal::{Progress, grouped, until_ctrl_c};

/// What a bundle's directory adds to a key with an expiry, besides a second copy of its name.
const KEY_OVERHEAD: usize = 44;

pub struct Check {
    survey: Survey,
    verdict: Verdict,
}

/// What a Redis holds and does, over all its masters.
#[derive(Default)]
struct Survey {
    /// The number of masters. `None` for a single server.
    masters: Option<usize>,
    /// The databases that have keys.
    databases: BTreeMap<i64, Database>,
    calls: Calls,
    /// Whether a server has refused to report its command statistics.
    lacks_calls: bool,
    is_replica: bool,
    evicted_keys: u64,
    /// Whether a server has evicted keys during the check.
    is_evicting: bool,
    /// The commands that an import needs, and a server refuses.
    refused: BTreeSet<String>,
    caveats: BTreeSet<String>,
}

#[derive(Default)]
struct Database {
    types: BTreeMap<String, Amount>,
    /// The keys that registers cannot hold.
    left_out: LeftOut,
    /// Its approximate size as a bundle, in bytes.
    bundled_len: u64,
    hashes_with_field_expiries: u64,
}

#[derive(Default, Serialize)]
struct Amount {
    keys: u64,
    bytes: u64,
}

/// Surveys a Redis, and judges whether it fits. `files` are the TLS files of `seed`, for the suggested commands.
pub async fn check_redis(seed: &RedisServer, files: &TlsFiles) -> Result<Check, Error> {
    let survey = until_ctrl_c(Box::pin(Survey::take(seed))).await?;
    Ok(Check { verdict: Verdict::of(&survey, &seed.url, files), survey })
}

impl Survey {
    async fn take(seed: &RedisServer) -> Result<Self, Error> {
        let topology = Topology::find(seed).await?;
        let mut survey =
            Self { masters: topology.is_cluster().then_some(topology.servers()), ..Self::default() };
        for server in 0..topology.servers() {
            let mut source = Source::new(topology.connect(server).await?).await?;
            survey.add_statistics(&source).await?;
            let numbers = if seed.url.names_database {
                vec![seed.url.database]
            } else {
                databases(&source.redis, &source.info).await?
            };
            let mut needs = Needs::default();
            for number in numbers {
                source.redis.select(number).await?;
                survey.add_keys(&mut source, &mut needs).await?;
            }
            let evicted_before = source.evicted_keys();
            survey.is_evicting |= source.finish(evicted_before).await? > 0;
            survey.refused.extend(needs.refused(topology.connect(server).await?).await?);
        }
        topology.check_slots().await?;
        Ok(survey)
    }

    async fn add_statistics(&mut self, source: &Source) -> Result<(), Error> {
        let statistics = source.redis.text_if_allowed(&[b"INFO", b"commandstats"]).await?;
        // A server that keeps statistics has counted at least this connection's commands.
        match statistics.filter(|statistics| statistics.contains("cmdstat_")) {
            Some(statistics) => self.calls.add(&statistics),
            None => self.lacks_calls = true,
        }
        self.is_replica |= source.info.is_replica();
        self.evicted_keys = self.evicted_keys.saturating_add(source.info.number("evicted_keys").unwrap_or(0));
        self.caveats.extend(caveats::of_server(source));
        Ok(())
    }

    /// Adds the keys of the selected database.
    async fn add_keys(&mut self, source: &mut Source, needs: &mut Needs) -> Result<(), Error> {
        let number = source.redis.peer.url.database;
        let mut progress = Progress::new(source.retry(async |source| source.redis.size().await).await?);
        let mut seen = 0;
        let mut cursor = Some(0);
        while let Some(keys) = source.next_page(&mut cursor).await? {
            seen += keys.len() as u64;
            let budget = source.retry(async |source| source.budget().await).await?;
            for found in
                source.retry(async |source| measure(source, &keys, Keyspace::Registers).await).await?
            {
                self.databases.entry(number).or_default().add(&found);
                if let Ok(kind) = found.fit(Keyspace::Registers) {
                    needs.add(&found, kind, budget);
                }
            }
            progress.update(seen, || format!("{} keys of database {number}", grouped(seen)));
        }
        if let Some(Database { hashes_with_field_expiries: hashes, .. }) = self.databases.get_mut(&number) {
            *hashes = hashes.saturating_add(source.info.hashes_with_field_expiries(number));
        }
        Ok(())
    }
}

impl Database {
    fn add(&mut self, found: &Measured) {
        let amount = self.types.entry(found.type_name.clone()).or_default();
        amount.keys += 1;
        amount.bytes = amount.bytes.saturating_add(found.len as u64);
        match found.fit(Keyspace::Registers) {
            Ok(_) => self.bundled_len = self.bundled_len.saturating_add(bundled_len_of(found)),
            Err(reason) => self.left_out.add(&reason, &found.key),
        }
    }
}

/// The approximate size of a key in a bundle.
fn bundled_len_of(found: &Measured) -> u64 {
    // The tree of a sorted set has each member twice.
    let copies = if found.kind() == Some(Kind::SORTED_SET) { 2 } else { 1 };
    found.len.saturating_mul(copies).saturating_add(KEY_OVERHEAD + 2 * found.key.len()) as u64
}
