//! Runs an import, and with `--follow` keeps copying what changes.
//!
//! The [listener](super::listener) starts before the first pass over all keys. Then each *round* reads the keys that it has
//! heard of again, in every database, and patches them. Redis broadcasts no change of these kinds:
//!
//! | change | noticed by | then |
//! |---|---|---|
//! | of a stream's consumer groups | the statistics of its commands | the round reads all streams |
//! | `SWAPDB` | the same | all keys are read again, as after a flush or a lost connection |

use std::collections::HashSet;
use std::time::{Duration, Instant};

use dkvs::Bytes;
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::connection::RedisServer;
use super::destination::Destination;
use super::import::{Copied, Import, ImportOptions};
use super::info::Info;
use super::left_out::LeftOut;
use super::listener::Listener;
use super::routes;
use super::sources::Sources;
use crate::Report;
use crate::bundle::Patcher;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::terminal::{
    Progress, counted, ctrl_c, grouped, key_text, keys_were, note, stop_signal, until_ctrl_c,
};

/// The names that are read and patched together.
const BATCH_KEYS: usize = 2_000;

/// A pause is as long as the round before it, within these limits. So a large key that keeps changing does not keep Redis busy.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// At the end, Redis must have had no write for this long.
const QUIET_TIME: Duration = Duration::from_millis(500);

/// Without a terminal, the lag is printed this often.
const NOTE_EVERY: Duration = Duration::from_secs(5);

/// The free memory that a Redis which evicts must have for a burst of broadcasts.
const FREE_MIN: usize = 16 << 20;

/// The attempts in a row to read all keys again, with this pause before each but the first.
const RESTARTS_MAX: usize = 60;
const RESTART_PAUSE: Duration = Duration::from_secs(1);

const GROUP_COMMANDS: [&str; 8] =
    ["xack", "xackdel", "xautoclaim", "xclaim", "xdelex", "xgroup", "xreadgroup", "xsetid"];

#[derive(Serialize)]
struct Imported {
    ok: bool,
    #[serde(flatten)]
    copied: Copied,
    /// The changed keys that were copied after the first pass.
    followed: u64,
    left_out: LeftOut,
    seconds: f64,
}

/// The state of following since the last pass over all keys.
struct Follower {
    listener: Listener,
    /// The calls of commands that Redis does not broadcast, when the last round began.
    group_calls: Option<u64>,
    swap_calls: Option<u64>,
    /// The cluster has all changes before this moment.
    caught_up: Instant,
}

/// An import that follows.
struct Following<'a, 'c> {
    import: &'a mut Import<'c>,
    seed: &'a RedisServer,
    patcher: Patcher<'c>,
    /// Says whether the user has asked for the end.
    is_ending: watch::Receiver<bool>,
    progress: Progress,
    followed: u64,
}

/// The result of a round.
#[derive(Default)]
struct Round {
    heard: u64,
    /// A changed key that Redis still has.
    written: Option<Bytes>,
    /// Whether some command has used a consumer group.
    has_group_calls: bool,
}

/// Copies the database of the URL, or else all.
pub async fn import_redis(
    cluster: &Cluster,
    seed: &RedisServer,
    options: ImportOptions,
) -> Result<Report<impl Serialize>, Error> {
    let begun = Instant::now();
    let mut import = until_ctrl_c(Import::open(cluster, seed, options)).await?;
    import.note_caveats();
    let (copied, followed) = if options.follows {
        Box::pin(follow(&mut import, seed)).await?
    } else {
        (until_ctrl_c(Box::pin(import.copy_all())).await?, 0)
    };
    let left_out = import.findings.left_out;
    left_out.lines().for_each(|line| note(&format!("left out {line}")));
    let imported = Imported { ok: true, copied, followed, left_out, seconds: begun.elapsed().as_secs_f64() };
    Ok(Report { words: imported.in_words() + &routes::in_words(&import.routes), json: imported, refused: 0 })
}

/// Returns the result of the first pass, and the number of changed keys since.
async fn follow(import: &mut Import<'_>, seed: &RedisServer) -> Result<(Copied, u64), Error> {
    let mut stop = std::pin::pin!(stop_signal());
    let (follower, copied) = tokio::select! {
        biased;
        () = &mut stop => return Err(Error::Interrupted { can_resume: false }),
        begun = Box::pin(Follower::begin(import)) => begun?,
    };
    note(
        "all keys are copied, and changes follow. To move, stop the clients of Redis, and then press Ctrl-C here",
    );
    let (end, is_ending) = watch::channel(false);
    let signals = async {
        stop.await;
        note("\ncopying the last changes; another Ctrl-C gives up");
        end.send_replace(true);
        ctrl_c().await;
    };
    let patcher = Patcher::new(import.cluster);
    let mut following =
        Following { import, seed, patcher, is_ending, progress: Progress::new(None), followed: 0 };
    tokio::select! {
        biased;
        () = signals => return Err(Error::Interrupted { can_resume: false }),
        ended = Box::pin(following.run(follower)) => ended?,
    }
    Ok((copied, following.followed))
}

impl Following<'_, '_> {
    /// Follows to the end, and reads all keys again whenever a change may have been missed.
    async fn run(&mut self, mut follower: Follower) -> Result<(), Error> {
        loop {
            let Err(failure) = self.follow(follower).await else { return Ok(()) };
            let Error::Redis(reason) = failure else { return Err(failure) };
            self.progress.note(&format!("reading all keys again, because of {reason}"));
            self.progress.clear();
            let (next, Copied { written, deleted, .. }) = self.restart().await?;
            note(&format!(
                "all keys are copied again: {} written, {} deleted",
                grouped(written),
                grouped(deleted)
            ));
            self.progress = Progress::new(None);
            self.followed += written + deleted;
            follower = next;
        }
    }

    async fn follow(&mut self, mut follower: Follower) -> Result<(), Error> {
        let mut noted: Option<Instant> = None;
        while !*self.is_ending.borrow() {
            let begun = Instant::now();
            self.round(&mut follower, begun).await?;
            if !self.progress.may_show() && noted.is_none_or(|noted| noted.elapsed() >= NOTE_EVERY) {
                noted = Some(Instant::now());
                note(&follower.lag(self.import));
            }
            let pause = begun.elapsed().clamp(PAUSE_MIN, PAUSE_MAX);
            let _may_be_cut_short = timeout(pause, self.is_ending.changed()).await;
        }
        self.end(follower).await
    }

    /// Copies the last changes, and fails if further ones follow.
    async fn end(&mut self, mut follower: Follower) -> Result<(), Error> {
        let asked = Instant::now();
        // A replica does not count the expiries of its master.
        let expired = |import: &Import<'_>| {
            let count = |info: &Info| {
                info.number("expired_keys").unwrap_or(0) + info.number("evicted_keys").unwrap_or(0)
            };
            (!import.sources.all[0].latest.is_replica()).then(|| import.sources.sum(count))
        };
        let expired_before = expired(self.import);
        self.round(&mut follower, asked).await?;
        let last = self.round(&mut follower, asked + QUIET_TIME).await?;
        self.import.survey().await?;
        let has_deletions = expired(self.import)
            .zip(expired_before)
            .is_some_and(|(now, before)| last.heard > now.saturating_sub(before));
        let written = last.written.as_ref().or(self.import.findings.unsettled.first());
        if written.is_none() && !has_deletions && !last.has_group_calls {
            return Ok(());
        }
        let example =
            written.map(|key| format!(", for example to \"{}\"", key_text(key))).unwrap_or_default();
        Err(Error::NotChanged(format!(
            "clients still write to Redis{example}, so DKVS may lack their last changes. Stop them, and import again with \
             --yes"
        )))
    }

    async fn restart(&mut self) -> Result<(Follower, Copied), Error> {
        for _ in 1..RESTARTS_MAX {
            match self.try_restart().await {
                Err(Error::Redis(_)) => sleep(RESTART_PAUSE).await,
                ended => return ended,
            }
        }
        self.try_restart().await
    }

    async fn try_restart(&mut self) -> Result<(Follower, Copied), Error> {
        let mut sources = Sources::open(self.seed).await?;
        if !sources.continue_from(&self.import.sources) {
            check_not_emptied(&self.import.sources, &sources)?;
            note("Redis has restarted or failed over. If it has lost writes, DKVS now loses them too");
        }
        self.import.sources = sources;
        Box::pin(Follower::begin(self.import)).await
    }

    /// Copies at least the changes before `moment`.
    async fn round(&mut self, follower: &mut Follower, moment: Instant) -> Result<Round, Error> {
        let changes = follower.listener.take(moment).await?;
        self.import.survey().await?;
        if calls_of(&self.import.sources, &["swapdb"]) != follower.swap_calls {
            return Err(self.import.sources.all[0].redis.peer.failed("databases were swapped"));
        }
        self.followed += changes.count;
        self.import.findings.unsettled.clear();
        let group_calls = calls_of(&self.import.sources, &GROUP_COMMANDS);
        let has_group_calls = std::mem::replace(&mut follower.group_calls, group_calls) != group_calls;
        let mut round = Round { heard: changes.count, written: None, has_group_calls };
        let mut names = changes.names()?.peekable();
        while names.peek().is_some() {
            let batch = names.by_ref().take(BATCH_KEYS).collect::<Result<Vec<_>, _>>()?;
            round.written = Box::pin(self.copy(&batch)).await?.or(round.written);
            self.progress.update(0, || follower.lag(self.import));
        }
        if has_group_calls || group_calls.is_none() {
            // Reading a stream remembers it again.
            let streams = Vec::from_iter(std::mem::take(&mut self.import.findings.streams));
            for batch in streams.chunks(BATCH_KEYS) {
                Box::pin(self.copy(batch)).await?;
            }
        }
        if self.import.findings.unsettled.is_empty() {
            follower.caught_up = changes.as_of;
        }
        self.progress.update(0, || follower.lag(self.import));
        Ok(round)
    }

    /// Copies or deletes these keys in each database. Returns one that Redis has, if there is one.
    async fn copy(&mut self, names: &[Bytes]) -> Result<Option<Bytes>, Error> {
        let import = &mut *self.import;
        let mut written = None;
        for route in import.routes.clone() {
            let mut into = Destination::new(import.cluster, route, true, 0);
            let mut copied = HashSet::new();
            for server in 0..import.sources.all.len() {
                import.sources.all[server].select(route.in_redis).await?;
                let keys = import.sources.keys_of(server, names);
                copied.extend(Box::pin(import.copy(server, &keys, &mut into)).await?);
            }
            let is_gone = |name: &&Bytes| {
                !copied.contains(*name)
                    && !import.findings.unsettled.contains(*name)
                    && route.keyspace().misfit_of_name(name).is_none()
            };
            let gone = Vec::from_iter(names.iter().filter(is_gone).cloned());
            import.sources.all[0].keep_alive(Box::pin(into.patch(gone, &self.patcher))).await?;
            written = copied.into_iter().next().or(written);
        }
        Ok(written)
    }
}

impl Follower {
    async fn begin(import: &mut Import<'_>) -> Result<(Self, Copied), Error> {
        for source in &import.sources.all {
            let refuse = |reason: &str| Err(source.redis.peer.failed(reason));
            if source.info.text("dkvs_version").is_some() {
                return refuse("it is DKVS, which does not report each change: import without --follow");
            }
            if source.info.text("run_id").is_none() {
                return refuse(
                    "--follow needs INFO with a run_id, to notice a restart. Allow it, or import without --follow",
                );
            }
            if source.budget().await?.eviction_len.is_some_and(|free| free < FREE_MIN)
                && !import.options.may_lose
            {
                return refuse(&format!(
                    "it has less than {} MiB free, so its reports of changes could make it evict keys. Raise its maxmemory, \
                     follow a replica, or add --allow-loss",
                    FREE_MIN >> 20
                ));
            }
        }
        let caught_up = Instant::now();
        let listener = Listener::start(import.sources.topology.clone()).await?;
        let group_calls = calls_of(&import.sources, &GROUP_COMMANDS);
        let swap_calls = calls_of(&import.sources, &["swapdb"]);
        let copied = import.copy_all().await?;
        Ok((Self { listener, group_calls, swap_calls, caught_up }, copied))
    }

    fn lag(&self, import: &Import<'_>) -> String {
        let busy = import.findings.unsettled.first();
        let reason = busy
            .map(|key| format!(", as \"{}\" changes during each read", key_text(key)))
            .unwrap_or_default();
        format!("following: DKVS is {:.1} s behind Redis{reason}", self.caught_up.elapsed().as_secs_f64())
    }
}

/// How often Redis has run these commands. `None` if it keeps no statistics.
fn calls_of(sources: &Sources, commands: &[&str]) -> Option<u64> {
    let is_among = |name: &str| commands.contains(&name.split('|').next().unwrap_or(name));
    let calls = |info: &Info| info.calls().filter(|(name, _)| is_among(name)).map(|(_, calls)| calls).sum();
    sources.all.iter().all(|source| source.latest.calls().next().is_some()).then(|| sources.sum(calls))
}

/// A Redis without persistence restarts empty, and the cluster then has the only copy.
fn check_not_emptied(before: &Sources, now: &Sources) -> Result<(), Error> {
    let [had, has] = [before, now].map(|sources| sources.sum(Info::key_count));
    if 2 * has >= had {
        return Ok(());
    }
    Err(Error::NotChanged(format!(
        "Redis has restarted or failed over, and has {} where it had {}. DKVS keeps its copy, which may lack the last \
         changes. To replace that copy, import again with --yes",
        counted(has, "key"),
        grouped(had)
    )))
}

impl Imported {
    fn in_words(&self) -> String {
        let Self { copied: Copied { written, known, deleted }, followed, seconds, .. } = self;
        let mut words = format!("{} keys in {seconds:.1} s", grouped(*written));
        match known {
            0 => {}
            1 => words += "; 1 was there already",
            _ => words += &format!("; {} were there already", grouped(*known)),
        }
        if *deleted > 0 {
            words += &format!("; {} deleted", keys_were(*deleted));
        }
        if *followed > 0 {
            words += &format!("; {} followed", counted(*followed, "change"));
        }
        words
    }
}
