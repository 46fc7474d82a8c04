//! `export redis://…`: replaces databases of a Redis by those of the cluster.
//!
//! If Redis has keys to lose, the export first [rehearses](super::writer) all its commands.
//! It ends with the [proof](super::proof), which reads all keys on both sides again.

use std::collections::BTreeSet;
use std::time::Instant;

use dkvs::Bytes;
use dkvs_core::numbering;
use dkvs_core::numbering::REDIS_DATABASES;
use futures::future::join_all;
use serde::Serialize;
use tokio::time::sleep;

use super::connection::RedisServer;
use super::peer::failed;
use super::proof::{self, QUIET_TIME};
use super::rebuild::Rebuilder;
use super::replica::master_of;
use super::routes::{self, Route};
use super::sides::Sides;
use super::source::Source;
use super::sources::Sources;
use super::witness::Witness;
use super::writer::Writer;
use crate::Report;
use crate::bundle::{ORDERS, OutgoingBundle};
use crate::cluster::{Cluster, PARTITIONS};
use crate::error::Error;
use crate::large::download;
use crate::terminal::{Progress, counted, grouped, note, until_ctrl_c};

/// The reads of registers in flight. Each may hold a long value.
const READS_MAX: usize = 16;

#[derive(Serialize)]
struct Exported {
    ok: bool,
    keys: u64,
    seconds: f64,
}

/// Tells what has become of Redis, if the export fails or is interrupted while this lives.
struct LastWords(Option<&'static str>);

impl LastWords {
    fn withdraw(mut self) {
        self.0 = None;
    }
}

impl Drop for LastWords {
    fn drop(&mut self) {
        self.0.into_iter().for_each(note);
    }
}

/// Copies the database `number`, or that of the URL, or else all from 0 to 31. `may_replace` allows deleting
/// the keys of Redis.
pub async fn export_redis(
    cluster: &Cluster,
    target: &RedisServer,
    number: Option<u8>,
    may_replace: bool,
) -> Result<Report<impl Serialize>, Error> {
    until_ctrl_c(Box::pin(export(cluster, target, number, may_replace))).await
}

async fn export(
    cluster: &Cluster,
    target: &RedisServer,
    number: Option<u8>,
    may_replace: bool,
) -> Result<Report<Exported>, Error> {
    let begun = Instant::now();
    let named = Route::named(cluster, &target.url, number).await?;
    let routes = match named {
        Some(route) => vec![route],
        None => all_routes(cluster).await?,
    };
    let mut sources = Sources::open(target).await?;
    check_masters(&sources)?;
    routes.iter().try_for_each(|route| check_route(*route, &sources, target))?;
    cluster.exact_time().await?;
    let mut in_use = sources.databases().await?;
    in_use.retain(|database| named.is_none_or(|route| route.in_redis == *database));
    if let Some(route) = named
        && !in_use.is_empty()
        && !cluster.is_in_use(route.section).await?
    {
        return Err(Error::NotChanged(format!(
            "database {} has no keys here, so the export would only empty that of Redis: check its number, or run \
             FLUSHDB there",
            route.number
        )));
    }
    if let Some(database) = in_use.first() {
        check_consent(&sources.all[0], *database, may_replace)?;
    }

    let mut sides = Sides::new(cluster, sources, routes);
    if !in_use.is_empty() {
        let on_failure = LastWords(Some("Redis is not changed"));
        Box::pin(rehearse(&mut sides, &in_use)).await?;
        on_failure.withdraw();
    }
    let on_failure = LastWords(Some("Redis now has only a part of the keys: export again with --yes"));
    let keys = Box::pin(write(&mut sides, &in_use)).await?;
    on_failure.withdraw();
    let on_failure = LastWords(Some("Redis has got all keys, but the two sides are not known to be equal"));
    Box::pin(prove(&mut sides, named.is_none())).await?;
    on_failure.withdraw();
    let routes = sides.routes;
    let seconds = begun.elapsed().as_secs_f64();
    let words = format!("{} keys in {seconds:.1} s{}", grouped(keys), routes::in_words(&routes));
    Ok(Report { words, json: Exported { ok: true, keys, seconds }, refused: 0 })
}

/// Fails unless Redis would take all commands, and has the memory for the keys.
async fn rehearse(sides: &mut Sides<'_>, in_use: &BTreeSet<i64>) -> Result<(), Error> {
    let mut free_lens = Vec::new();
    for source in &sides.sources.all {
        free_lens.push(source.budget().await?.free_len);
    }
    let mut rebuilder = Rebuilder::new(Writer::new(sides.cluster, &mut sides.sources, true));
    let freed_lens = delete_keys(&mut rebuilder.writer, in_use).await?;
    copy_all(sides.cluster, &sides.routes, &mut rebuilder).await?;
    let Writer { sources, added_lens, .. } = rebuilder.writer;
    for (server, source) in sources.all.iter().enumerate() {
        let needed_len = added_lens[server];
        if let Some(free_len) = free_lens[server].map(|len| len.saturating_add(freed_lens[server]))
            && needed_len > free_len
        {
            let [needed, free] = [needed_len, free_len].map(|len| grouped(len as u64 >> 10));
            return Err(source.redis.peer.failed(&format!(
                "the keys need about {needed} KiB there, and it would have {free} KiB free: raise its maxmemory. To \
                 try anyway, delete its keys yourself"
            )));
        }
    }
    Ok(())
}

/// Returns the number of keys that it has written.
async fn write(sides: &mut Sides<'_>, in_use: &BTreeSet<i64>) -> Result<u64, Error> {
    let mut rebuilder = Rebuilder::new(Writer::new(sides.cluster, &mut sides.sources, false));
    delete_keys(&mut rebuilder.writer, in_use).await?;
    copy_all(sides.cluster, &sides.routes, &mut rebuilder).await?;
    Ok(rebuilder.keys)
}

/// Fails unless Redis has what the cluster has. `is_whole` is set if that goes for all databases.
async fn prove(sides: &mut Sides<'_>, is_whole: bool) -> Result<(), Error> {
    let witness = match Witness::start(sides, false).await {
        Err(Error::Redis(_)) => None,
        started => Some(started?),
    };
    sleep(QUIET_TIME).await;
    let mut differences = proof::differences(sides, |_| None).await?;
    // Reading all keys takes long, and Redis can tell which have changed meanwhile.
    if let Some(mut witness) = witness.filter(|_| differences.is_empty()) {
        let suspects = witness.suspects(sides).await?;
        differences = proof::differences(sides, |route| route.bundle().and(suspects.names())).await?;
    }
    if is_whole {
        let mut others = sides.sources.databases().await?;
        others.extend(
            Route::in_use(sides.cluster, REDIS_DATABASES.end.into()).await?.iter().map(|it| it.in_redis),
        );
        others.retain(|database| sides.routes.iter().all(|route| route.in_redis != *database));
        differences.extend(others.iter().map(|database| format!("database {database} has got keys")));
    }
    for source in &mut sides.sources.all {
        source.refresh().await?;
    }
    check_masters(&sides.sources)?;
    sides.sources.refresh().await?;
    let unread = Vec::from_iter(sides.findings.left_out.lines());
    let reason = if let evicted @ 1.. = sides.sources.evicted() {
        format!("Redis has evicted {} meanwhile. Raise its maxmemory", counted(evicted, "key"))
    } else if !unread.is_empty() {
        format!("the export cannot read back {}. Remove the cause", unread.join("; "))
    } else if !differences.is_empty() {
        format!("{}. So clients still write to DKVS or to Redis. Stop them", differences.join("; "))
    } else {
        return Ok(());
    };
    Err(Error::NotChanged(format!("{reason}, and export again with --yes")))
}

/// The routes of the Redis databases that have keys.
async fn all_routes(cluster: &Cluster) -> Result<Vec<Route>, Error> {
    let routes = Route::in_use(cluster, REDIS_DATABASES.end.into()).await?;
    // Otherwise an export from the wrong cluster would only empty Redis.
    if routes.is_empty() {
        return Err(Error::NotChanged("the databases 0 to 31 have no keys: name another with --db".into()));
    }
    for db in cluster.databases_in_use().await.map_err(Error::of_registers)? {
        let number = numbering::number_of_stored(db);
        if !REDIS_DATABASES.contains(&number) {
            note(&format!("database {number} has keys too, which only an export with --db {number} copies"));
        }
    }
    Ok(routes)
}

fn check_route(
    Route { in_redis, number, section }: Route,
    sources: &Sources,
    target: &RedisServer,
) -> Result<(), Error> {
    if section.db().is_none() {
        return Err(Error::NotChanged(format!(
            "database {number} has quorum keys, whose siblings Redis cannot hold: export them to a file, and name any \
             other database in the URL"
        )));
    }
    if in_redis >= sources.database_count {
        return Err(failed(
            &target.url,
            &format!(
                "it has no database {in_redis}: export that with --db {number}, to a URL that ends with a free one"
            ),
        ));
    }
    Ok(())
}

/// A replica may take writes, but its master never gets them.
fn check_masters(sources: &Sources) -> Result<(), Error> {
    let Some(replica) = sources.all.iter().find(|source| source.latest.is_replica()) else { return Ok(()) };
    Err(replica
        .redis
        .peer
        .failed(&format!("it is a replica: export to its master {}", master_of(&replica.latest))))
}

fn check_consent(source: &Source, database: i64, may_replace: bool) -> Result<(), Error> {
    let cure = if source.info.text("dkvs_version").is_some() {
        "it is a DKVS server, perhaps of this very cluster, so empty that database yourself"
    } else if may_replace {
        return Ok(());
    } else {
        "add --yes to delete them first"
    };
    Err(source.redis.peer.failed(&format!("its database {database} has keys: {cure}")))
}

/// Deletes key by key, because many operators have removed `FLUSHDB`. In a rehearsal, returns the memory that each
/// master with a limit would gain.
async fn delete_keys(writer: &mut Writer<'_>, databases: &BTreeSet<i64>) -> Result<Vec<usize>, Error> {
    let mut freed_lens = vec![0_usize; writer.sources.all.len()];
    for &database in databases {
        writer.select(database).await?;
        let mut progress = Progress::new(None);
        let mut count = 0;
        for (server, freed_len) in freed_lens.iter_mut().enumerate() {
            let mut cursor = Some(0);
            while let Some(keys) = writer.sources.next_page(server, &mut cursor).await? {
                if writer.is_rehearsal {
                    let source = &mut writer.sources.all[server];
                    let len = source.retry(async |source| limited_memory_of(source, &keys).await).await?;
                    *freed_len = freed_len.saturating_add(len);
                }
                for key in &keys {
                    writer.push(key, &[&b"DEL"[..], key], 0).await?;
                }
                count += keys.len() as u64;
                progress.update(0, || {
                    format!("{}emptying database {database}: {} keys", prefix(writer), grouped(count))
                });
            }
        }
    }
    Ok(freed_lens)
}

/// The memory of these keys, if Redis has a limit for it. If Redis does not tell, it may be any.
async fn limited_memory_of(source: &Source, keys: &[Bytes]) -> Result<usize, Error> {
    if source.budget().await?.free_len.is_none() {
        return Ok(0);
    }
    let commands = Vec::from_iter(keys.iter().map(|key| vec![&b"MEMORY"[..], b"USAGE", key]));
    let replies = source.redis.ask_all(&commands).await?;
    let len_of =
        |reply| source.redis.peer.parse::<Option<usize>>(reply).map_or(usize::MAX, Option::unwrap_or_default);
    Ok(replies.into_iter().map(len_of).fold(0, usize::saturating_add))
}

/// What begins the text of a progress bar.
fn prefix(writer: &Writer<'_>) -> &'static str {
    if writer.is_rehearsal { "rehearsal of " } else { "" }
}

async fn copy_all(cluster: &Cluster, routes: &[Route], rebuilder: &mut Rebuilder<'_>) -> Result<(), Error> {
    for route in routes {
        rebuilder.writer.select(route.in_redis).await?;
        Box::pin(copy(cluster, *route, rebuilder)).await.map_err(Error::of_registers)?;
    }
    rebuilder.writer.flush().await
}

async fn copy(cluster: &Cluster, route: Route, rebuilder: &mut Rebuilder<'_>) -> Result<(), Error> {
    let prefix = prefix(&rebuilder.writer);
    let doing = |keys| format!("{prefix}exporting database {}: {} keys", route.number, grouped(keys));
    let db = route.section.db().expect("quorum keys are refused");
    if route.section.is_bundle() {
        let mut progress = Progress::new(Some(ORDERS));
        let mut bundle = OutgoingBundle::open(cluster, db).await?;
        while let Some(key) = bundle.next().await? {
            rebuilder.rebuild(&key.name, &key.value).await?;
            progress.update(key.order, || doing(rebuilder.keys));
        }
        return Ok(());
    }
    let mut progress = Progress::new(Some(PARTITIONS));
    let mut partitions = 0;
    let mut pages = cluster.all_pages(route.section);
    while let Some(page) = pages.recv().await.transpose()? {
        let read = async |key: Bytes| {
            let register = cluster.client.register(db, key.clone());
            (key, cluster.retry(|| download(&register)).await)
        };
        // All reads end before their writes begin, because nothing would renew their pins meanwhile.
        for keys in page.keys.chunks(READS_MAX) {
            for (key, value) in join_all(keys.iter().cloned().map(&read)).await {
                if let Some(value) = value? {
                    rebuilder.rebuild(&key, &value).await?;
                }
            }
        }
        partitions += page.partitions;
        progress.update(partitions, || doing(rebuilder.keys));
    }
    Ok(())
}
