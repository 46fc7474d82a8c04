//! Makes databases of the cluster equal to those of a Redis.
//!
//! An import succeeds only if the cluster then has what Redis has. Whatever it would lose needs `--allow-loss`, and
//! whatever it would overwrite needs `--yes`. No bundle changes before all databases are read and compared.

use std::collections::{BTreeSet, HashSet};

use dkvs::register::Kind;
use dkvs::{Bytes, WallMs};
use dkvs_core::numbering::REDIS_DATABASES;
use dkvs_metrics::memory::{Memory, Share};
use serde::Serialize;

use super::caveats;
use super::connection::RedisServer;
use super::destination::Destination;
use super::left_out::{CHANGED, KEPT_CHANGING, LeftOut};
use super::limits::Keyspace;
use super::measure::{Measured, measure};
use super::outcome::Outcome;
use super::read::{Wanted, read};
use super::routes::Route;
use super::sources::Sources;
use crate::cluster::{Cluster, UNKNOWN_TIME};
use crate::error::Error;
use crate::large::ImportedKey;
use crate::terminal::{Progress, counted, grouped, key_text, note};

/// The approximate maximum bytes of values that wait in this process to be written.
const BATCH_LEN_MAX: usize = 16 << 20;

/// A server with any memory returns a string of this length.
const READABLE_LEN: usize = 16 << 20;

/// What the user has asked for.
#[derive(Clone, Copy)]
pub struct ImportOptions {
    /// The database of the cluster, instead of the one with the same number.
    pub number: Option<u8>,
    pub may_replace: bool,
    pub may_lose: bool,
    pub follows: bool,
}

pub(super) struct Import<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) options: ImportOptions,
    /// Whether the databases of its routes have only what it has written there.
    has_copied: bool,
    pub(super) sources: Sources,
    pub(super) routes: Vec<Route>,
    /// Whether the user has named the only route.
    is_named: bool,
    /// Whether the other databases matter, because the URL names none.
    is_whole: bool,
    pub(super) findings: Findings,
}

/// What the reads have met so far.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) left_out: LeftOut,
    /// Whether the keys that change are read again later, and so are not left out.
    follows: bool,
    /// The names of those keys.
    pub(super) unsettled: BTreeSet<Bytes>,
    /// The names of all streams, if the import follows.
    pub(super) streams: HashSet<Bytes>,
    /// The length and the name of the longest string that was read since the last check.
    longest: (usize, Bytes),
    /// The losses that the user has been told of.
    noted: BTreeSet<String>,
}

/// The keys that one pass over all databases has found.
#[derive(Default, Serialize)]
pub(super) struct Copied {
    pub(super) written: u64,
    /// The keys that the cluster already had with the same value.
    pub(super) known: u64,
    /// The keys that Redis lacks.
    pub(super) deleted: u64,
}

impl<'a> Import<'a> {
    pub(super) async fn open(
        cluster: &'a Cluster,
        seed: &RedisServer,
        options: ImportOptions,
    ) -> Result<Self, Error> {
        let named = Route::named(cluster, &seed.url, options.number).await?;
        let sources = Sources::open(seed).await?;
        cluster.try_learn_time().await;
        let routes = match named {
            Some(route) => vec![route],
            // A database that has become empty in Redis must become empty here too.
            None => Route::in_use(cluster, sources.database_count.min(REDIS_DATABASES.end.into())).await?,
        };
        let findings = Findings { follows: options.follows, ..Findings::default() };
        let is_whole = !seed.url.names_database;
        Ok(Self {
            cluster,
            options,
            has_copied: false,
            sources,
            routes,
            is_named: named.is_some(),
            is_whole,
            findings,
        })
    }

    pub(super) fn note_caveats(&self) {
        if self.sources.topology.is_cluster() {
            let masters = counted(self.sources.all.len() as u64, "master");
            note(&format!("this is a Redis Cluster: copying from {masters}"));
        }
        let caveats = BTreeSet::from_iter(self.sources.all.iter().flat_map(caveats::of_server));
        caveats.iter().for_each(|caveat| note(caveat));
    }

    /// Copies all keys of all routes.
    pub(super) async fn copy_all(&mut self) -> Result<Copied, Error> {
        self.survey().await?;
        let may_replace = self.options.may_replace || self.has_copied;
        let mut destinations = Vec::new();
        for route in self.routes.clone() {
            let mut into = Destination::new(self.cluster, route, may_replace, destinations.len());
            Box::pin(self.scan(&mut into)).await?;
            Box::pin(self.find_extra(&mut into)).await?;
            into.compare().await?;
            destinations.push(into);
        }
        let scanned = self.routes.len();
        self.survey().await?;
        // A database that has got its first keys meanwhile has only keys that a follower has heard of.
        if self.routes.len() > scanned && !self.options.follows {
            let reason =
                "another database has got keys during the import: stop the clients of Redis, or add --follow";
            return Err(Error::NotChanged(reason.into()));
        }
        let objections = Vec::from_iter(destinations.iter().filter_map(Destination::objection));
        if !objections.is_empty() {
            return Err(Error::NotChanged(format!("{}. Add --yes if you are sure", objections.join("; "))));
        }
        let mut copied = Copied::default();
        for mut into in destinations {
            into.store().await?;
            copied.written += into.effects.added.keys + into.effects.changed.keys;
            copied.known += into.effects.known;
            copied.deleted += into.effects.extra.keys;
        }
        self.has_copied = true;
        Ok(copied)
    }

    /// Looks at Redis anew, and adds the routes of databases that have got keys. Fails at a loss that is not allowed.
    pub(super) async fn survey(&mut self) -> Result<(), Error> {
        self.sources.refresh().await?;
        let mut losses = if self.is_whole { self.add_routes().await? } else { Vec::new() };
        losses.extend(caveats::losses(&self.sources, self.routes.iter().map(|route| route.in_redis)));
        losses.extend(self.unreadable_string().await);
        if self.options.may_lose {
            // A figure may grow, so a loss is told only once for each wording.
            let is_new = |loss: &&String| self.findings.noted.insert(loss.replace(char::is_numeric, ""));
            losses.iter().filter(is_new).for_each(|loss| note(loss));
            return Ok(());
        }
        losses.extend(self.findings.left_out.lines().map(|line| format!("it cannot copy {line}")));
        if losses.is_empty() {
            return Ok(());
        }
        losses.iter().for_each(|loss| note(loss));
        Err(Error::NotChanged(
            "DKVS would lack that. Remove the cause, or add --allow-loss to do without it".into(),
        ))
    }

    /// Copies these keys of a master, whose database must be selected. Returns the names of those that it has copied.
    pub(super) async fn copy(
        &mut self,
        server: usize,
        keys: &[Bytes],
        into: &mut Destination<'_>,
    ) -> Result<Vec<Bytes>, Error> {
        let source = &mut self.sources.all[server];
        let keyspace = into.route.keyspace();
        let measured = source.retry(async |source| measure(source, keys, keyspace).await).await?;
        let mut names = Vec::new();
        for batch in self.findings.batches(measured, keyspace) {
            let outcomes = source.retry(async |source| read(source, &batch, keyspace).await).await?;
            let has_ttls = outcomes.iter().any(Outcome::has_ttl);
            let now =
                if has_ttls { source.keep_alive(self.cluster.exact_time()).await? } else { UNKNOWN_TIME };
            let entries = self.findings.entries(batch, outcomes, now);
            names.extend(entries.iter().map(|entry| entry.key.clone()));
            source.keep_alive(into.push(entries)).await?;
        }
        Ok(names)
    }

    /// Gives each database with keys a route. Returns a loss for each that cannot have one.
    async fn add_routes(&mut self) -> Result<Vec<String>, Error> {
        let mut losses = Vec::new();
        for database in self.sources.databases().await? {
            if self.routes.iter().any(|route| route.in_redis == database) {
                continue;
            }
            if !self.is_named && database < REDIS_DATABASES.end.into() {
                let route = Route::new(self.cluster, database, database).await?;
                if self.routes.iter().all(|other| other.section != route.section) {
                    if self.has_copied
                        && !self.options.may_replace
                        && self.cluster.is_in_use(route.section).await?
                    {
                        return Err(Error::NotChanged(format!(
                            "database {database} has got keys both in Redis and here. To replace those here, add --yes"
                        )));
                    }
                    self.routes.push(route);
                    continue;
                }
            }
            losses.push(format!(
                "database {database} has keys, which have no place here: import each database by a URL that ends with \
                 its number, and name its place with --db"
            ));
        }
        Ok(losses)
    }

    async fn scan(&mut self, into: &mut Destination<'_>) -> Result<(), Error> {
        let database = into.route.in_redis;
        for server in 0..self.sources.all.len() {
            let source = &mut self.sources.all[server];
            source.select(database).await?;
            let mut progress = Progress::new(source.retry(async |source| source.redis.size().await).await?);
            let mut seen = 0;
            let mut cursor = Some(0);
            while let Some(keys) = self.sources.next_page(server, &mut cursor).await? {
                self.copy(server, &keys, into).await?;
                seen += keys.len() as u64;
                progress.update(seen, || format!("reading database {database}: {} keys", grouped(seen)));
            }
        }
        Ok(())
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

    /// The loss if some server has too little memory to return the longest string.
    async fn unreadable_string(&mut self) -> Option<String> {
        let (len, key) = std::mem::take(&mut self.findings.longest);
        if len <= READABLE_LEN {
            return None;
        }
        let client = &self.cluster.client;
        let (_, servers) = client.health(client.timeout()).await;
        let string = format!("the string \"{}\" has {} MiB", key_text(&key), len >> 20);
        let Some(bytes) = servers.iter().filter_map(|server| Some(server.memory?.limit)).min() else {
            note(&format!("{string}, and only a server with 3 GiB of memory returns all such strings"));
            return None;
        };
        let len_max = Memory { bytes, ..Memory::AMPLE }.share(Share::StepValue);
        (len > len_max).then(|| {
            format!(
                "{string}, but a server with {} MiB of memory returns only {} MiB at once: give each server 3 GiB",
                bytes >> 20,
                len_max >> 20
            )
        })
    }
}

impl Findings {
    /// Counts the keys that do not fit, and divides the others into batches.
    fn batches(&mut self, keys: Vec<Measured>, into: Keyspace) -> Vec<Vec<Wanted>> {
        let mut batches = Vec::<Vec<_>>::new();
        let mut len = 0;
        for found in keys {
            if self.follows && found.kind() == Some(Kind::STREAM) {
                self.streams.insert(found.key.clone());
            }
            match (found.fit(into), batches.last_mut()) {
                (Err(reason), _) => self.left_out.add(&reason, &found.key),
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
    fn entries(&mut self, batch: Vec<Wanted>, outcomes: Vec<Outcome>, now: WallMs) -> Vec<ImportedKey> {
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
                Outcome::Torn if self.follows => _ = self.unsettled.insert(found.key),
                Outcome::Misfit(reason) if self.follows && reason == CHANGED => {
                    self.unsettled.insert(found.key);
                }
                Outcome::Torn => self.left_out.add(KEPT_CHANGING, &found.key),
                Outcome::Misfit(reason) => self.left_out.add(&reason, &found.key),
            }
        }
        entries
    }
}
