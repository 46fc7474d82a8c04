//! Makes databases of the cluster equal to those of a Redis.
//!
//! An import succeeds only if its [proof](super::proof) finds that the cluster has what Redis has. Whatever it would
//! lose needs `--allow-loss`, and whatever it would overwrite needs `--yes`. No bundle changes before all databases are
//! read and compared.

use std::collections::BTreeSet;

use dkvs_core::membership::features::SEALS_PROTOCOL;
use dkvs_core::numbering::REDIS_DATABASES;
use dkvs_metrics::memory::{Memory, Share};
use serde::Serialize;
use tokio::time::sleep;

use super::caveats;
use super::connection::RedisServer;
use super::destination::{Destination, Effects};
use super::proof::{self, QUIET_TIME, compare_bundle};
use super::routes::Route;
use super::sides::Sides;
use super::single_keys::Access;
use super::sources::Sources;
use super::stock::Stock;
use super::witness::{Suspects, Witness};
use crate::bundle::{IncomingBundle, OutgoingBundle, Patcher};
use crate::cluster::Cluster;
use crate::error::{Error, is_refusal};
use crate::large::Likeness;
use crate::terminal::{counted, key_text, note};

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
    pub(super) sides: Sides<'a>,
    pub(super) options: ImportOptions,
    /// Whether the user has named the only route.
    is_named: bool,
    /// Whether the other databases matter, because the URL names none.
    is_whole: bool,
    /// `None` if Redis cannot report its changes.
    pub(super) witness: Option<Witness>,
    pub(super) patcher: Patcher<'a>,
    /// The bundles that it has sealed, by their stored numbers.
    pub(super) sealed: BTreeSet<u8>,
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

/// A database that is read and compared.
struct Compared<'a> {
    route: Route,
    effects: Effects,
    /// The new contents of a bundle, and the version with which they were compared.
    bundle: Option<(IncomingBundle, OutgoingBundle<'a>)>,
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
            None => routes_in_use(cluster, &sources).await?,
        };
        Ok(Self {
            sides: Sides::new(cluster, sources, routes),
            options,
            is_named: named.is_some(),
            is_whole: !seed.url.names_database,
            witness: None,
            patcher: Patcher::sealing(cluster),
            sealed: BTreeSet::new(),
            noted: BTreeSet::new(),
        })
    }

    pub(super) fn note_caveats(&self) {
        let sources = &self.sides.sources;
        if sources.topology.is_cluster() {
            let masters = counted(sources.all.len() as u64, "master");
            note(&format!("this is a Redis Cluster: copying from {masters}"));
        }
        let caveats = BTreeSet::from_iter(sources.all.iter().flat_map(caveats::of_server));
        caveats.iter().for_each(|caveat| note(caveat));
    }

    /// Starts a witness. Only `--follow` needs one. Without it, the proof reads all keys a second time.
    pub(super) async fn listen(&mut self) -> Result<(), Error> {
        self.witness = None;
        self.sides.sources.refresh().await?;
        let may_evict = self.options.follows && self.options.may_lose;
        match Witness::start(&mut self.sides, may_evict).await {
            Err(Error::Redis(reason)) if self.options.follows => {
                return Err(Error::Redis(format!(
                    "{reason}. So --follow cannot hear its changes. Change that, or stop the application and import \
                     without --follow"
                )));
            }
            Err(Error::Redis(_)) => {}
            started => self.witness = Some(started?),
        }
        self.survey().await
    }

    /// Copies all keys of all routes, and seals the bundles.
    pub(super) async fn copy_all(&mut self) -> Result<Copied, Error> {
        let cluster = self.sides.cluster;
        let access = if self.options.may_replace { Access::Replace } else { Access::Add };
        let stock = Stock::of(&self.sides);
        let mut databases = Vec::new();
        for route in self.sides.routes.clone() {
            let mut into = Destination::new(cluster, route, access, databases.len());
            self.sides.read_all(&mut into).await?;
            let mut bundle = None;
            if let Some(mut wanted) = into.collected().await? {
                if cluster.is_in_use(route.section).await? {
                    wanted.likeness = Likeness::Settled;
                }
                let found = Box::pin(compare_bundle(cluster, &wanted, &mut into.effects)).await?;
                bundle = Some((wanted, found));
            }
            databases.push(Compared { route, effects: into.effects, bundle });
        }
        self.sides.sources.refresh().await?;
        self.survey().await?;
        if !stock.is_few() && !self.options.may_lose {
            stock.check(&Stock::of(&self.sides))?;
        }
        let objections = Vec::from_iter(databases.iter().filter_map(Compared::objection));
        if !objections.is_empty() && !self.options.may_replace {
            return Err(Error::NotChanged(format!("{}. Add --yes if you are sure", objections.join("; "))));
        }
        let mut copied = Copied::default();
        for database in databases {
            copied.add(&database.effects);
            Box::pin(self.store(database)).await?;
        }
        Ok(copied)
    }

    /// The keys of Redis that may have changed since the last call, or since the import began to listen.
    pub(super) async fn suspects(&mut self) -> Result<Suspects, Error> {
        let suspects = match &mut self.witness {
            Some(witness) => Box::pin(witness.suspects(&mut self.sides)).await,
            None => Ok(Suspects::ALL),
        };
        let suspects = match suspects {
            Err(Error::Redis(_)) if !self.options.follows => Suspects::ALL,
            suspects => suspects?,
        };
        // A suspect may be the first key of its database.
        self.survey().await?;
        Ok(suspects)
    }

    /// Fails unless the cluster has what Redis has, and nobody has written since the last [suspects](Self::suspects).
    pub(super) async fn prove(&mut self) -> Result<(), Error> {
        sleep(QUIET_TIME).await;
        let suspects = self.suspects().await?;
        if self.moves_all() {
            let in_use = routes_in_use(self.sides.cluster, &self.sides.sources).await?;
            let new = Vec::from_iter(in_use.into_iter().filter(|route| !self.sides.routes.contains(route)));
            self.sides.routes.extend(new);
        }
        let sealed = self.sealed.clone();
        let is_sealed = |route: Route| route.bundle().is_some_and(|db| sealed.contains(&db));
        let names = |route| suspects.names().filter(|_| is_sealed(route));
        let differences = proof::differences(&mut self.sides, &names).await?;
        self.sides.sources.refresh().await?;
        self.survey().await?;
        for db in &self.sealed {
            self.patcher.check_seal(*db).await?;
        }
        // A busy queue may be empty at each read. Such a write counts only if it cannot be a neighbor's.
        let has_own_writes = suspects.has_writes && self.moves_all();
        let has_read_all = self.sides.routes.iter().any(|route| names(*route).is_none());
        let reason = match differences.join("; ") {
            words if !words.is_empty() && has_read_all => {
                format!("{words}. So clients still write to Redis or to DKVS")
            }
            words if !words.is_empty() => format!("{words}. So clients still write to Redis"),
            _ if has_own_writes => format!("clients still write to Redis{}", suspects.example()?),
            _ => return Ok(()),
        };
        let other_cure = if self.options.follows { "" } else { ", or with --yes --follow while they run" };
        Err(Error::NotChanged(format!("{reason}. Stop them, and import again with --yes{other_cure}")))
    }

    /// Whether all databases move, so that Redis has no neighbors.
    pub(super) fn moves_all(&self) -> bool {
        self.is_whole && !self.is_named
    }

    /// Adds the routes of databases that have got keys. Fails at a loss that is not allowed.
    async fn survey(&mut self) -> Result<(), Error> {
        let mut losses = if self.is_whole { self.add_routes().await? } else { Vec::new() };
        if self.options.follows {
            self.sides.routes.iter().try_for_each(|route| self.check_followable(*route))?;
        }
        let databases = Vec::from_iter(self.sides.routes.iter().map(|route| route.in_redis));
        losses.extend(caveats::losses(&self.sides.sources, &databases, self.is_whole));
        losses.extend(self.unreadable_string().await);
        if self.options.may_lose {
            // A figure may grow, so a loss is told only once for each wording.
            let is_new = |loss: &&String| self.noted.insert(loss.replace(char::is_numeric, ""));
            losses.iter().filter(is_new).for_each(|loss| note(loss));
            return Ok(());
        }
        losses.extend(self.sides.findings.left_out.lines().map(|line| format!("it cannot copy {line}")));
        if losses.is_empty() {
            return Ok(());
        }
        losses.iter().for_each(|loss| note(loss));
        Err(Error::NotChanged(
            "DKVS would lack that. Remove the cause, or add --allow-loss to do without it".into(),
        ))
    }

    /// Gives each database with keys a route. Returns a loss for each that cannot have one.
    async fn add_routes(&mut self) -> Result<Vec<String>, Error> {
        let Sides { cluster, sources, routes, .. } = &mut self.sides;
        let mut losses = Vec::new();
        for database in sources.databases().await? {
            if routes.iter().any(|route| route.in_redis == database) {
                continue;
            }
            if !self.is_named && database < REDIS_DATABASES.end.into() {
                let route = Route::new(cluster, database, database).await?;
                if routes.iter().all(|other| other.section != route.section) {
                    routes.push(route);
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

    /// Without a seal, an import that follows could overwrite a client's write, and would not notice.
    fn check_followable(&self, route: Route) -> Result<(), Error> {
        let reason = match route.bundle() {
            None => format!("database {} has no bundle", route.number),
            Some(_) if !self.can_seal() => "some servers of DKVS are older than 0.7.0".into(),
            Some(_) => return Ok(()),
        };
        Err(Error::NotChanged(format!(
            "{reason}, so --follow could not notice a client that writes there. Stop the application, and import \
             without --follow"
        )))
    }

    fn can_seal(&self) -> bool {
        self.sides.cluster.client.ring().features().speaks(SEALS_PROTOCOL)
    }

    /// Replaces a bundle that has differed, and seals it.
    async fn store(&mut self, Compared { route, effects, bundle }: Compared<'_>) -> Result<(), Error> {
        let cluster = self.sides.cluster;
        let Some((mut wanted, found)) = bundle else { return Ok(()) };
        let mut version = found.version;
        if effects.differs() {
            version = match wanted.store(cluster, (!self.options.may_replace).then_some(&found)).await {
                Err(Error::Cluster(error)) if is_refusal(&error) => {
                    return Err(Error::NotChanged(format!(
                        "database {} was not imported: {error}",
                        route.number
                    )));
                }
                stored => Some(stored.map_err(Error::of_registers)?),
            };
        }
        if !self.can_seal() {
            return Ok(());
        }
        self.sealed.insert(wanted.db);
        if self.patcher.seal(wanted.db, version).await? {
            return Ok(());
        }
        // Some commit has come before the seal. It may only have deleted expired keys, or named a new writer.
        let mut since = Effects::default();
        wanted.likeness = Likeness::Settled;
        compare_bundle(cluster, &wanted, &mut since).await?;
        if since.differs() { Err(Error::written_by_client(route.number)) } else { Ok(()) }
    }

    /// The loss if some server has too little memory to return the longest string.
    async fn unreadable_string(&mut self) -> Option<String> {
        let (len, key) = std::mem::take(&mut self.sides.findings.longest);
        if len <= READABLE_LEN {
            return None;
        }
        let client = &self.sides.cluster.client;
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

/// The routes of the databases that Redis can have, and that have keys in the cluster.
async fn routes_in_use(cluster: &Cluster, sources: &Sources) -> Result<Vec<Route>, Error> {
    Route::in_use(cluster, sources.database_count.min(REDIS_DATABASES.end.into())).await
}

impl Compared<'_> {
    /// What the import would do that needs `--yes`, if anything.
    fn objection(&self) -> Option<String> {
        let Effects { known, added, changed, extra } = &self.effects;
        // A new key in a bundle that is in use may undo work: a queue that workers have drained here is a key that only
        // Redis has.
        let is_in_use = self.bundle.is_some() && known + changed.keys + extra.keys > 0;
        let effects = [
            changed.in_words("overwrite"),
            extra.in_words("delete"),
            added.in_words("add").filter(|_| is_in_use),
        ];
        let effects = Vec::from_iter(effects.into_iter().flatten());
        (!effects.is_empty()).then(|| {
            format!("in database {}, the import would {}", self.route.number, effects.join(", and "))
        })
    }
}

impl Copied {
    pub(super) fn add(&mut self, effects: &Effects) {
        self.written += effects.added.keys + effects.changed.keys;
        self.known += effects.known;
        self.deleted += effects.extra.keys;
    }
}
