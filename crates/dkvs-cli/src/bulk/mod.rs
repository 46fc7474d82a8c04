//! Operations on all keys: `keys`, `export`, `import`, `backup`, `verify` and `restore`.
//!
//! ```text
//!   keys     pages ──────────────────────> stdout
//!   export   pages ──> gets ──> line ────> file
//!   import   file  ──> line ──> add ──────> get, then puts of the missing values
//!            redis ───────────> replace ──> get, then a put if the value differs
//!   backup   export ──> checksum ────────> file
//!   verify   file  ──> contents ─────────> a summary
//!   restore  contents and pages ──> merge ──> get, then puts or a delete if the key differs
//! ```
//!
//! Items and registers take the same paths, each as a [`Section`]. A [`bundle`] is read and written as a whole.
//!
//! All may run for hours while servers restart, so each request is retried for some seconds before it fails. Each can
//! be interrupted and run again without duplicating a value in the file or in the cluster.

mod section;

mod origin;

mod line;

mod text_fields;

mod line_limits;
mod mistakes;

mod elements;

mod large;

mod stream;

mod bundle;

mod window;

mod keys;

mod partial;
mod parts;

mod target;

mod export;

mod blocks;

mod add;

mod import;

mod replace;

mod redis;

mod checksum;

mod backup;

mod contents;

mod verify;

mod restore;

use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use dkvs::register::{BUNDLES, Db0, RegisterError};
use dkvs::{Bytes, KeyPage, KeyWalk, Partition, Scope};
use futures::{StreamExt, TryStreamExt};
use tokio::sync::mpsc;

use self::export::Export;
use self::redis::Server;
use self::replace::Destination;
use self::section::Section;
use crate::args::Common;
use crate::args::bulk::{BulkOp, Source};
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::output::{Output, note};

const PARTITIONS: u64 = 1 << 16;

/// How long a request is retried, as a multiple of `--timeout`. A quorum may be missing while a server restarts.
const RETRY_TIMEOUTS: u32 = 10;

/// Servers try each second to repair a corrupt key. One that outlasts this will stay corrupt.
const REPAIR_TIME: Duration = Duration::from_secs(3);

/// The pause before a retry.
const PAUSE: Duration = Duration::from_millis(200);

/// Records in the first page of a search for any key.
const PROBE_RECORDS: usize = 256;

/// How many refused keys are reported individually.
const REFUSED_SHOWN: u64 = 10;

const DB0_IS_QUORUM: &str =
    "--db 0 means registers, but in this cluster Redis database 0 has the keys of put and get";

/// Why the work on one key has failed.
#[derive(Debug, thiserror::Error)]
enum KeyError {
    #[error(transparent)]
    Cluster(#[from] dkvs::Error),
    /// The temporary file of a large collection has failed.
    #[error(transparent)]
    Spool(#[from] io::Error),
}

/// An error that [`persist`] can judge.
trait RequestError {
    fn of_cluster(&self) -> Option<&dkvs::Error>;
}

impl KeyError {
    fn into_failure(self, of_cluster: impl FnOnce(dkvs::Error) -> Failure) -> Failure {
        match self {
            Self::Cluster(error) => of_cluster(error),
            Self::Spool(error) => Failure::Spool(error),
        }
    }
}

impl RequestError for KeyError {
    fn of_cluster(&self) -> Option<&dkvs::Error> {
        if let Self::Cluster(error) = self { Some(error) } else { None }
    }
}

impl RequestError for dkvs::Error {
    fn of_cluster(&self) -> Option<&dkvs::Error> {
        Some(self)
    }
}

pub(crate) async fn run(op: &BulkOp, common: &Common, out: &mut Output<impl Write>) -> Result<(), Failure> {
    match op {
        BulkOp::Keys(op) => keys::run(op, common, out).await,
        BulkOp::Export { file, from } if is_stdout(file) => {
            out.begin_list();
            export::to_stdout(&Export::open(common, from.as_ref()).await?, out).await
        }
        BulkOp::Export { file, from } => {
            export::to_file(&Export::open(common, from.as_ref()).await?, file, out).await
        }
        BulkOp::Import { source: Source::Redis(url), check: true, tls, .. } => {
            redis::check::run(&Server::new(url, tls)?, tls, common, out).await
        }
        BulkOp::Import { source: Source::Redis(url), db, yes, tls, .. } => {
            let seed = Server::new(url, tls)?;
            let (cluster, db) = open_for_redis(common, *db).await?;
            let into = Destination { cluster: &cluster, db, may_replace: *yes };
            Box::pin(redis::import::run(into, &seed, out)).await
        }
        BulkOp::Import { source: source @ (Source::File(_) | Source::Stdin), .. } => {
            import::run(common, source, out).await
        }
        BulkOp::Backup { file } => backup::run(common, file, out).await,
        BulkOp::Verify { file } => verify::run(file, out).await,
        BulkOp::Restore(op) => restore::run(op, common, out).await,
    }
}

/// Opens the cluster so that reads and listings find every write that its default W has acknowledged, unless `-r` asks
/// for less. The cluster's own defaults may be weaker: a sloppy quorum, R + W <= N, or a single datacenter.
async fn open_strict(common: &Common) -> Result<Cluster, Failure> {
    let common =
        Common { sloppy: false, strict: true, scope: common.scope.or(Some(Scope::Each)), ..common.clone() };
    let cluster = Cluster::open(&common).await?;
    persist(cluster.timeout(), || cluster.client.refresh()).await?;
    if cluster.client.scope() != Scope::Each && cluster.client.ring().datacenters().len() > 1 {
        note(
            "this scope may miss the latest writes of other datacenters: only --scope each finds every write",
        );
    }
    let quorum = cluster.client.quorum(None, None, None)?;
    let needed = quorum.n() + 1 - quorum.w();
    if quorum.r() >= needed {
        return Ok(cluster);
    }
    if let Some(r) = common.r {
        note(&format!("-r {r} may miss keys and their latest values: only -r {needed} finds every write"));
        return Ok(cluster);
    }
    let cluster = Cluster::open(&Common { r: Some(needed), ..common }).await?;
    persist(cluster.timeout(), || cluster.client.refresh()).await?;
    Ok(cluster)
}

/// Opens the cluster for an import from Redis. Returns the database that holds the keys of `db` for Redis clients.
async fn open_for_redis(common: &Common, db: Option<u8>) -> Result<(Cluster, Option<u8>), Failure> {
    if db.is_none() {
        let cluster = Cluster::open(common).await?;
        if cluster.client.refresh().await.is_ok() && cluster.client.redis_db0() != Db0::Quorum {
            let mode = if cluster.client.redis_db0() == Db0::Atomic { "atomic" } else { "a bundle" };
            note(&format!(
                "Redis clients will not see these keys, because database 0 is {mode} in this cluster: add --db 0"
            ));
        }
        return Ok((cluster, None));
    }
    let cluster = Cluster::open_for_registers(common).await?;
    // A list of servers from a file tells neither the mode of database 0 nor how large a collection may be.
    persist(cluster.timeout(), || cluster.client.refresh()).await?;
    if db == Some(0) {
        match cluster.client.redis_db0() {
            Db0::Bundle => return Ok((cluster, Some(BUNDLES.start))),
            Db0::Quorum => note(&format!(
                "{DB0_IS_QUORUM}. Redis clients will see these keys only if all servers run with --redis-db0 atomic. \
                 For --redis-db0 bundle, import with --db 16"
            )),
            Db0::Atomic => {}
        }
    }
    Ok((cluster, db))
}

/// Whether the name of a file stands for stdin or stdout.
fn is_dash(path: &Path) -> bool {
    path == Path::new("-")
}

/// Whether a file to write is stdout, where no summary may follow the data.
fn is_stdout(path: &Path) -> bool {
    is_dash(path) || ["/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"].map(Path::new).contains(&path)
}

/// The keys of some partitions.
struct ListedKeys {
    keys: Vec<Bytes>,
    partitions: u64,
}

/// Lists several ranges of partitions concurrently, and prefetches pages while the caller works on one.
fn pages(
    cluster: &Cluster,
    section: Section,
    ranges: Vec<RangeInclusive<Partition>>,
) -> mpsc::Receiver<Result<ListedKeys, Failure>> {
    let (sender, pages) = mpsc::channel(1);
    for range in ranges {
        let mut walk = cluster.client.walk_keys(KeyWalk { from: *range.start(), ..walk_of(section) });
        let sender = sender.clone();
        tokio::spawn(async move {
            let mut next = Some(*range.start());
            while let Some(from) = next.filter(|from| from <= range.end()) {
                let Some(page) = walk.next().await else { return };
                let page =
                    page.map_err(if section.db().is_some() { Failure::of_registers } else { Failure::from });
                next = page.as_ref().ok().and_then(|page| page.next);
                if sender.send(page.map(|page| within(page, from, *range.end()))).await.is_err() {
                    return;
                }
            }
        });
    }
    pages
}

fn walk_of(section: Section) -> KeyWalk {
    KeyWalk { awaits_quorum: true, ..KeyWalk::of(section.listing()) }
}

/// Lists up to the first key.
async fn has_keys(cluster: &Cluster, section: Section) -> Result<bool, dkvs::Error> {
    let pages = cluster.client.walk_keys(KeyWalk { records: PROBE_RECORDS, ..walk_of(section) });
    pages.try_any(|page| std::future::ready(!page.keys.is_empty())).await
}

/// Whether the cluster has an item. Its view must be fresh.
async fn has_items(cluster: &Cluster) -> Result<bool, dkvs::Error> {
    Ok(cluster.client.has_items() && has_keys(cluster, Section::Items).await?)
}

/// Cuts off the partitions of a page that belong to the next range.
fn within(KeyPage { mut keys, next }: KeyPage, from: Partition, last: Partition) -> ListedKeys {
    let end = last.number().checked_add(1).map(Partition::new);
    let reached = next.filter(|next| end.is_none_or(|end| *next < end)).or(end);
    if reached != next {
        keys.truncate(keys.partition_point(|key| Partition::of_key(key) <= last));
    }
    let reached = reached.map_or(PARTITIONS, |reached| reached.number().into());
    ListedKeys { keys, partitions: reached - u64::from(from.number()) }
}

/// Retries a request while too few servers answer. The time counts from the first failure, because a full pipe may
/// block this thread for any time while a request is in flight.
async fn persist<T, E: RequestError, F>(timeout: Duration, request: impl Fn() -> F) -> Result<T, E>
where
    F: IntoFuture<Output = Result<T, E>>,
{
    let mut first_failure = None;
    let mut has_time = |error: &dkvs::Error| {
        let time_max = if error.is_corruption() { REPAIR_TIME } else { timeout * RETRY_TIMEOUTS };
        first_failure.get_or_insert_with(Instant::now).elapsed() < time_max
    };
    loop {
        match request().await {
            Err(error) if error.of_cluster().is_some_and(|error| may_pass(error) && has_time(error)) => {
                tokio::time::sleep(PAUSE).await;
            }
            ended => return ended,
        }
    }
}

/// The library's general form of a register's error. Like a wrong call, a rejected command would fail again.
fn plain(error: RegisterError) -> dkvs::Error {
    if let RegisterError::Failed(error) = error { error } else { dkvs::Error::Usage(error.to_string()) }
}

fn may_pass(error: &dkvs::Error) -> bool {
    match error {
        dkvs::Error::Unavailable(_) | dkvs::Error::Unknown(_) | dkvs::Error::Connect { .. } => true,
        dkvs::Error::Refused { .. } => error.kind() == dkvs::ErrorKind::Overloaded,
        dkvs::Error::Usage(_)
        | dkvs::Error::WrongRing { .. }
        | dkvs::Error::Siblings(_)
        | dkvs::Error::TooManySiblings { .. } => false,
    }
}

/// Whether the error is about one key, so that the work on the others can go on.
fn is_refusal(error: &dkvs::Error) -> bool {
    matches!(error, dkvs::Error::Usage(_) | dkvs::Error::Refused { .. } | dkvs::Error::TooManySiblings { .. })
}

/// Milliseconds since the Unix epoch, by this machine's clock.
fn now_ms() -> u64 {
    wall_ms(SystemTime::now())
}

fn wall_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_ends_with_its_range() {
        let mut keys: Vec<Bytes> = (0..1_000).map(|number| format!("k{number}").into()).collect();
        keys.sort_by_key(|key| (Partition::of_key(key), key.clone()));
        let partition = |index: usize| Partition::of_key(&keys[index]);
        let page = |next| KeyPage { keys: keys.clone(), next };
        let [first, last] = [partition(0), partition(500)];
        let cut = within(page(Some(Partition::new(u16::MAX))), first, last);
        assert_eq!(cut.partitions, u64::from(last.number() - first.number()) + 1);
        assert_eq!(cut.keys.len(), keys.iter().filter(|key| Partition::of_key(key) <= last).count());
        let whole = within(page(Some(last)), first, last);
        assert_eq!((whole.partitions, whole.keys.len()), (u64::from(last.number() - first.number()), 1_000));
        let end = within(page(None), Partition::new(1), Partition::new(u16::MAX));
        assert_eq!((end.partitions, end.keys.len()), (PARTITIONS - 1, 1_000));
    }
}
