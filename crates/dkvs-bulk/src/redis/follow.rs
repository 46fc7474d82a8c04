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
use std::iter::from_fn;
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
use super::peer::failed;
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

/// An import that has read all keys, and hears their changes.
struct Follower<'a> {
    import: Import<'a>,
    listener: Listener,
    /// The calls of commands that Redis does not broadcast, when the last round began.
    group_calls: Option<u64>,
    swap_calls: Option<u64>,
    /// The cluster has all changes before this moment.
    caught_up: Instant,
}

/// What stays the same while followers come and go.
struct Following<'a> {
    seed: &'a RedisServer,
    options: ImportOptions,
    patcher: Patcher<'a>,
    /// Says whether the user has asked for the end.
    is_ending: watch::Receiver<bool>,
    followed: u64,
}

/// Copies the database of the URL, or else all.
pub async fn import_redis(
    cluster: &Cluster,
    seed: &RedisServer,
    options: ImportOptions,
) -> Result<Report<impl Serialize>, Error> {
    let begun = Instant::now();
    let run = async {
        let mut import = Import::open(cluster, seed, options).await?;
        import.note_caveats();
        if options.follows {
            return Box::pin(follow(import, seed, options)).await;
        }
        let copied = Box::pin(import.copy_all()).await?;
        Ok((import, copied, 0))
    };
    let (import, copied, followed) = if options.follows { run.await? } else { until_ctrl_c(run).await? };
    let left_out = import.findings.left_out;
    left_out.lines().for_each(|line| note(&format!("left out {line}")));
    let imported = Imported { ok: true, copied, followed, left_out, seconds: begun.elapsed().as_secs_f64() };
    Ok(Report { words: imported.in_words() + &routes::in_words(&import.routes), json: imported, refused: 0 })
}

/// Returns the last import, the result of the first pass, and the number of changed keys since.
async fn follow<'a>(
    import: Import<'a>,
    seed: &'a RedisServer,
    options: ImportOptions,
) -> Result<(Import<'a>, Copied, u64), Error> {
    let (end, is_ending) = watch::channel(false);
    let options = ImportOptions { may_replace: true, ..options };
    let mut following =
        Following { seed, options, patcher: Patcher::new(import.cluster), is_ending, followed: 0 };
    let mut stop = std::pin::pin!(stop_signal());
    let (follower, copied) = tokio::select! {
        biased;
        () = &mut stop => return Err(Error::Interrupted { can_resume: false }),
        begun = Box::pin(Follower::begin(import)) => begun?,
    };
    note(
        "all keys are copied, and changes follow. To move, stop the clients of Redis, and then press Ctrl-C here",
    );
    let signals = async {
        stop.await;
        end.send_replace(true);
        ctrl_c().await;
    };
    let import = tokio::select! {
        biased;
        () = signals => return Err(Error::Interrupted { can_resume: false }),
        import = Box::pin(following.run(follower)) => import?,
    };
    Ok((import, copied, following.followed))
}

impl<'a> Following<'a> {
    /// Follows to the end, and reads all keys again whenever a change may have been missed.
    async fn run(&mut self, mut follower: Follower<'a>) -> Result<Import<'a>, Error> {
        loop {
            match self.follow(&mut follower).await {
                Ok(()) => return Ok(follower.import),
                Err(Error::Redis(reason)) => note(&format!("reading all keys again, because of {reason}")),
                Err(error) => return Err(error),
            }
            drop(follower.listener);
            follower = self.restart(&follower.import).await?;
            note("all keys are copied again, and changes follow");
        }
    }

    async fn follow(&mut self, follower: &mut Follower<'_>) -> Result<(), Error> {
        let mut progress = Progress::new(None);
        let mut noted: Option<Instant> = None;
        while !*self.is_ending.borrow() {
            let begun = Instant::now();
            self.followed += follower.round(begun, &self.patcher, &mut progress).await?.heard;
            if !progress.may_show() && noted.is_none_or(|noted| noted.elapsed() >= NOTE_EVERY) {
                noted = Some(Instant::now());
                note(&follower.lag());
            }
            let pause = begun.elapsed().clamp(PAUSE_MIN, PAUSE_MAX);
            let _may_be_cut_short = timeout(pause, self.is_ending.changed()).await;
        }
        let asked = Instant::now();
        self.followed += follower.round(asked, &self.patcher, &mut progress).await?.heard;
        let last = follower.round(asked + QUIET_TIME, &self.patcher, &mut progress).await?;
        follower.import.survey().await?;
        match last.written {
            Some(key) => Err(Error::NotChanged(format!(
                "clients still write to Redis, for example to \"{}\", so DKVS may lack their last changes. Stop them, \
                 and import again with --yes",
                key_text(&key)
            ))),
            None => Ok(()),
        }
    }

    async fn restart(&self, before: &Import<'a>) -> Result<Follower<'a>, Error> {
        let attempt = async || {
            let import = Import::open(before.cluster, self.seed, self.options).await?;
            check_not_emptied(&before.sources, &import.sources)?;
            Box::pin(Follower::begin(import)).await.map(|(follower, _)| follower)
        };
        for _ in 1..RESTARTS_MAX {
            match attempt().await {
                Err(Error::Redis(_)) => sleep(RESTART_PAUSE).await,
                ended => return ended,
            }
        }
        attempt().await
    }
}

/// The result of a round.
#[derive(Default)]
struct Round {
    heard: u64,
    /// A changed key that Redis still has. Other keys may only have expired.
    written: Option<Bytes>,
}

impl<'a> Follower<'a> {
    async fn begin(mut import: Import<'a>) -> Result<(Self, Copied), Error> {
        let first = &import.sources.all[0];
        if first.info.text("run_id").is_none() {
            let reason = "--follow needs INFO with a run_id, to notice a restart. Allow it, or import without --follow";
            return Err(failed(&first.redis.peer.url, reason));
        }
        let caught_up = Instant::now();
        let listener = Listener::start(import.sources.topology.clone()).await?;
        let group_calls = calls_of(&import.sources, &GROUP_COMMANDS);
        let swap_calls = calls_of(&import.sources, &["swapdb"]);
        let copied = import.copy_all().await?;
        Ok((Self { import, listener, group_calls, swap_calls, caught_up }, copied))
    }

    /// Copies at least the changes before `moment`.
    async fn round(
        &mut self,
        moment: Instant,
        patcher: &Patcher<'_>,
        progress: &mut Progress,
    ) -> Result<Round, Error> {
        let changes = self.listener.take(moment).await?;
        self.import.survey().await?;
        if calls_of(&self.import.sources, &["swapdb"]) != self.swap_calls {
            return Err(self.import.sources.all[0].redis.peer.failed("databases were swapped"));
        }
        self.import.findings.unsettled = 0;
        let mut round = Round { heard: changes.count, written: None };
        let mut names = changes.names.reader()?;
        loop {
            let batch =
                from_fn(|| names.next().transpose()).take(BATCH_KEYS).map(|name| name.map(Bytes::from));
            let batch = batch.collect::<Result<Vec<_>, _>>()?;
            if batch.is_empty() {
                break;
            }
            round.written = self.copy(&batch, patcher).await?.or(round.written);
            progress.update(0, || self.lag());
        }
        let group_calls = calls_of(&self.import.sources, &GROUP_COMMANDS);
        if std::mem::replace(&mut self.group_calls, group_calls) != group_calls || group_calls.is_none() {
            // Reading a stream remembers it again.
            let streams = Vec::from_iter(std::mem::take(&mut self.import.findings.streams));
            for batch in streams.chunks(BATCH_KEYS) {
                self.copy(batch, patcher).await?;
            }
        }
        if self.import.findings.unsettled == 0 {
            self.caught_up = changes.as_of;
        }
        progress.update(0, || self.lag());
        Ok(round)
    }

    /// Copies or deletes these keys in each database. Returns one that Redis has, if there is one.
    async fn copy(&mut self, names: &[Bytes], patcher: &Patcher<'_>) -> Result<Option<Bytes>, Error> {
        let import = &mut self.import;
        let mut written = None;
        for route in import.routes.clone() {
            let unsettled = import.findings.unsettled;
            let mut into = Destination::new(import.cluster, route, true, 0);
            let mut copied = HashSet::new();
            for server in 0..import.sources.all.len() {
                import.sources.all[server].select(route.in_redis).await?;
                let keys = import.sources.keys_of(server, names);
                copied.extend(Box::pin(import.copy(server, &keys, &mut into)).await?);
            }
            let is_gone =
                |name: &&Bytes| !copied.contains(*name) && route.keyspace().misfit_of_name(name).is_none();
            let gone = Vec::from_iter(names.iter().filter(is_gone).cloned());
            let torn = gone.first().filter(|_| import.findings.unsettled > unsettled).cloned();
            import.sources.all[0].keep_alive(Box::pin(into.patch(gone, patcher))).await?;
            written = copied.into_iter().next().or(torn).or(written);
        }
        Ok(written)
    }

    fn lag(&self) -> String {
        format!("following: DKVS is {:.1} s behind Redis", self.caught_up.elapsed().as_secs_f64())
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
    let run_ids = |sources: &Sources| {
        Vec::from_iter(sources.all.iter().map(|it| it.info.text("run_id").map(String::from)))
    };
    let [had, has] = [before, now].map(|sources| sources.sum(Info::key_count));
    if run_ids(before) == run_ids(now) || 2 * has >= had {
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
