//! The two sides of a move. It reads keys of Redis into a [`Destination`], which stores or compares them.

use std::collections::{BTreeSet, HashSet};

use dkvs::register::Kind;
use dkvs::{Bytes, WallMs};

use super::destination::Destination;
use super::groups::Glances;
use super::left_out::LeftOut;
use super::measure::{Measured, measure};
use super::outcome::Outcome;
use super::read::{Wanted, read};
use super::routes::Route;
use super::sources::Sources;
use crate::cluster::{Cluster, UNKNOWN_TIME};
use crate::error::Error;
use crate::large::ImportedKey;
use crate::terminal::{Progress, grouped};

/// The approximate maximum bytes of values that wait in this process to be written.
const BATCH_LEN_MAX: usize = 16 << 20;

pub(super) struct Sides<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) sources: Sources,
    pub(super) routes: Vec<Route>,
    pub(super) findings: Findings,
    /// Set if a [witness](super::witness) must notice changes of the streams that are read.
    pub(super) glances: Option<Glances>,
}

/// What the reads have met so far.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) left_out: LeftOut,
    /// The names of the keys that have changed during each attempt to read them, or must be read again for another
    /// reason.
    pub(super) unsettled: BTreeSet<Bytes>,
    /// The length and the name of the longest string that was read since the last check.
    pub(super) longest: (usize, Bytes),
}

impl<'a> Sides<'a> {
    pub(super) fn new(cluster: &'a Cluster, sources: Sources, routes: Vec<Route>) -> Self {
        Self { cluster, sources, routes, findings: Findings::default(), glances: None }
    }

    /// Reads all keys of a route.
    pub(super) async fn read_all(&mut self, into: &mut Destination<'_>) -> Result<(), Error> {
        let database = into.route.in_redis;
        for server in 0..self.sources.all.len() {
            let source = &mut self.sources.all[server];
            source.select(database).await?;
            let mut progress = Progress::new(source.retry(async |source| source.redis.size().await).await?);
            let mut seen = 0;
            let mut cursor = Some(0);
            while let Some(keys) = self.sources.next_page(server, &mut cursor).await? {
                Box::pin(self.read(server, &keys, into)).await?;
                seen += keys.len() as u64;
                progress.update(seen, || format!("reading database {database}: {} keys", grouped(seen)));
            }
        }
        Box::pin(self.find_extra(into)).await
    }

    /// Reads the keys of a route that have these names. Returns the names that Redis lacks.
    pub(super) async fn read_named(
        &mut self,
        names: &[Bytes],
        into: &mut Destination<'_>,
    ) -> Result<Vec<Bytes>, Error> {
        let mut found = HashSet::new();
        for server in 0..self.sources.all.len() {
            self.sources.all[server].select(into.route.in_redis).await?;
            let keys = self.sources.keys_of(server, names);
            found.extend(Box::pin(self.read(server, &keys, into)).await?);
        }
        let is_gone = |name: &&Bytes| !found.contains(*name) && !self.findings.unsettled.contains(*name);
        Ok(names.iter().filter(is_gone).cloned().collect())
    }

    /// Reads these keys of a master, whose database must be selected. Returns the names of those that it has read.
    async fn read(
        &mut self,
        server: usize,
        keys: &[Bytes],
        into: &mut Destination<'_>,
    ) -> Result<Vec<Bytes>, Error> {
        let source = &mut self.sources.all[server];
        let keyspace = into.route.keyspace();
        let measured = source.retry(async |source| measure(source, keys, keyspace).await).await?;
        let mut names = Vec::new();
        for batch in self.findings.batches(measured, into.route) {
            if let Some(glances) = &mut self.glances {
                let streams = batch.iter().filter(|wanted| wanted.kind == Kind::STREAM);
                glances.take(server, source, &Vec::from_iter(streams.map(|wanted| &wanted.found))).await?;
            }
            let outcomes = source.retry(async |source| read(source, &batch, keyspace).await).await?;
            let has_ttls = outcomes.iter().any(Outcome::has_ttl);
            let now =
                if has_ttls { source.keep_alive(self.cluster.exact_time()).await? } else { UNKNOWN_TIME };
            let entries = self.findings.entries(batch, outcomes, into.route, now);
            names.extend(entries.iter().map(|entry| entry.key.clone()));
            source.keep_alive(into.push(entries)).await?;
        }
        Ok(names)
    }

    /// Finds the keys outside a bundle that Redis lacks.
    async fn find_extra(&mut self, into: &mut Destination<'_>) -> Result<(), Error> {
        if into.route.bundle().is_some() {
            return Ok(());
        }
        let mut pages = self.cluster.all_pages(into.route.section);
        while let Some(page) = pages.recv().await {
            let listed = page?.keys;
            for server in 0..self.sources.all.len() {
                let keys = self.sources.keys_of(server, &listed);
                let absent = self.sources.all[server].absent(&keys).await?;
                into.push_extra(absent).await?;
            }
        }
        Ok(())
    }
}

impl Findings {
    /// Counts the keys that do not fit, and divides the others into batches.
    fn batches(&mut self, keys: Vec<Measured>, route: Route) -> Vec<Vec<Wanted>> {
        let mut batches = Vec::<Vec<_>>::new();
        let mut len = 0;
        for found in keys {
            match (found.fit(route.keyspace()), batches.last_mut()) {
                (Err(reason), _) => self.left_out.add(&reason, route.in_redis, &found.key),
                (Ok(kind), Some(batch)) if len + found.len <= BATCH_LEN_MAX => {
                    len += found.len;
                    batch.push(Wanted { found, kind });
                }
                (Ok(kind), _) => {
                    len = found.len;
                    batches.push(vec![Wanted { found, kind }]);
                }
            }
        }
        batches
    }

    /// Counts the keys that could not be read, and returns those that were. Keys that were deleted are skipped.
    fn entries(
        &mut self,
        batch: Vec<Wanted>,
        outcomes: Vec<Outcome>,
        route: Route,
        now: WallMs,
    ) -> Vec<ImportedKey> {
        let mut entries = Vec::with_capacity(batch.len());
        for (Wanted { found, kind }, outcome) in batch.into_iter().zip(outcomes) {
            match outcome {
                Outcome::Value(value, ttl) => {
                    if kind == Kind::STRING && value.len() > self.longest.0 {
                        self.longest = (value.len(), found.key.clone());
                    }
                    let expires = ttl.map(|ttl| ttl.expiry(now));
                    entries.push(ImportedKey { key: found.key, kind, value, expires });
                }
                Outcome::Gone => {}
                Outcome::Torn => _ = self.unsettled.insert(found.key),
                Outcome::Misfit(reason) => self.left_out.add(&reason, route.in_redis, &found.key),
            }
        }
        entries
    }
}
