//! `export redis://…`: copies databases of the cluster into an empty Redis, each bundle as it was at one moment.

use std::time::Instant;

use dkvs::Bytes;
use dkvs_core::numbering::REDIS_DATABASES;
use futures::future::join_all;
use serde::Serialize;

use super::connection::RedisServer;
use super::peer::failed;
use super::rebuild::Writer;
use super::routes::{self, Route};
use super::sources::Sources;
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

/// Copies the database `number`, or that of the URL, or else all from 0 to 31. `may_replace` allows flushing Redis first.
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
    routes.iter().try_for_each(|route| check_route(*route, &sources, target))?;
    cluster.exact_time().await?;
    let mut in_use = sources.databases().await?;
    in_use.retain(|database| named.is_none_or(|route| route.in_redis == *database));
    if let Some(route) = named
        && !in_use.is_empty()
        && !cluster.is_in_use(route.section).await?
    {
        return Err(Error::NotChanged(format!(
            "database {} has no keys here, so the export would only empty that of Redis: check its number, or run FLUSHDB there",
            route.number
        )));
    }
    for database in in_use {
        flush(&mut sources, database, may_replace).await?;
    }

    let mut writer = Writer::new(cluster, sources);
    for route in &routes {
        writer.select(route.in_redis).await?;
        Box::pin(copy(cluster, *route, &mut writer)).await.map_err(Error::of_registers)?;
    }
    let keys = writer.keys;
    let mut sources = writer.finish().await?;
    sources.refresh().await?;
    if let evicted @ 1.. = sources.evicted() {
        let reason = format!(
            "it has evicted {} during the export: raise its maxmemory, and export again with --yes",
            counted(evicted, "key")
        );
        return Err(failed(&target.url, &reason));
    }
    let seconds = begun.elapsed().as_secs_f64();
    let words = format!("{} keys in {seconds:.1} s{}", grouped(keys), routes::in_words(&routes));
    Ok(Report { words, json: Exported { ok: true, keys, seconds }, refused: 0 })
}

/// The routes of the Redis databases that have keys.
async fn all_routes(cluster: &Cluster) -> Result<Vec<Route>, Error> {
    let routes = Route::in_use(cluster, REDIS_DATABASES.end.into()).await?;
    // Otherwise an export from the wrong cluster would only empty Redis.
    if routes.is_empty() {
        return Err(Error::NotChanged("the databases 0 to 31 have no keys: name another with --db".into()));
    }
    for db in cluster.databases_in_use().await.map_err(Error::of_registers)? {
        let number = cluster.client.numbering().number_of_stored(db);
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

async fn flush(sources: &mut Sources, database: i64, may_replace: bool) -> Result<(), Error> {
    for source in &mut sources.all {
        let refuse =
            |cure| Err(source.redis.peer.failed(&format!("its database {database} has keys: {cure}")));
        if source.info.text("dkvs_version").is_some() {
            return refuse(
                "it is a DKVS server, perhaps of this very cluster, so empty that database yourself",
            );
        }
        if !may_replace {
            return refuse("add --yes to delete them first");
        }
        source.select(database).await?;
        source.redis.ask::<()>(&[b"FLUSHDB", b"ASYNC"]).await?;
    }
    Ok(())
}

async fn copy(cluster: &Cluster, route: Route, writer: &mut Writer<'_>) -> Result<(), Error> {
    let doing = |keys| format!("exporting database {}: {} keys", route.number, grouped(keys));
    let db = route.section.db().expect("quorum keys are refused");
    if route.section.is_bundle() {
        let mut progress = Progress::new(Some(ORDERS));
        let mut bundle = OutgoingBundle::open(cluster, db).await?;
        while let Some(key) = bundle.next().await? {
            writer.rebuild(&key.name, &key.value).await?;
            progress.update(key.order, || doing(writer.keys));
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
                    writer.rebuild(&key, &value).await?;
                }
            }
        }
        partitions += page.partitions;
        progress.update(partitions, || doing(writer.keys));
    }
    Ok(())
}
