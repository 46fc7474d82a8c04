//! Maps a database number to its keyspace.
//!
//! Databases 1 to 15 are registers, and 16 to 31 are bundles. The *mode* of database 0, which says whether it has
//! quorum keys, registers or a bundle, is part of the cluster's view, which the front end follows. A front end whose
//! setting contradicts the view refuses to serve database 0, because its clients expect another keyspace there.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dkvs::Client;
use dkvs::register::{BUNDLES, Db0};
use dkvs_commands::integer;
use dkvs_transaction::failure::{Failure, FailureKind};
use dkvs_transaction::keyspace::Keyspace;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::peers::inbox::Inbox;
use crate::requests::refresh;

/// How often the front end fetches the view.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// How often the front end fetches the view while commands wait for it.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long a command waits for all servers of a new cluster to contact each other, after which they decide the mode.
const MEETING_MAX: Duration = Duration::from_secs(5);

/// How long after its start a front end waits for the cluster to adopt the mode in its setting, before it reports a
/// contradiction.
const VOTE_MAX: Duration = Duration::from_secs(2);

/// Follows the mode of database 0.
pub(crate) struct Databases {
    cluster: Client,
    setting: Option<Db0>,
    started: Instant,
    /// Set after the first attempt to fetch the view. Before it, the client may know only a list of servers.
    has_asked: AtomicBool,
    /// Wakes [`Databases::follow`] early.
    is_awaited: Notify,
}

/// Reads the argument of `SELECT`.
pub(crate) fn parse(text: &[u8]) -> Result<u8, Failure> {
    let number = integer(text).ok_or(Failure::NO_INTEGER)?;
    if i32::try_from(number).is_err() {
        let min = i32::MIN;
        let max = i32::MAX;
        return Err(Failure::other(format_args!(
            "value is out of range, value must between {min} and {max}"
        )));
    }
    u8::try_from(number)
        .ok()
        .filter(|db| *db < BUNDLES.end)
        .ok_or(Failure::fixed("ERR DB index is out of range"))
}

impl Databases {
    pub(crate) fn new(cluster: Client, setting: Option<Db0>) -> Self {
        let (has_asked, is_awaited) = Default::default();
        Self { cluster, setting, started: Instant::now(), has_asked, is_awaited }
    }

    /// Keeps the client's view fresh, and calls `refreshed` each time. It never returns.
    pub(crate) async fn follow(&self, inbox: &Inbox, refreshed: impl Fn()) {
        loop {
            // A server of this process may have an old view if it has just started or is not ready. Otherwise it is
            // asked first.
            let is_current = self.has_asked.load(Ordering::Relaxed) && inbox.are_all_ready();
            refresh(&self.cluster, is_current).await;
            refreshed();
            self.has_asked.store(true, Ordering::Relaxed);
            let earliest = Instant::now() + POLL_INTERVAL;
            let _ = timeout(REFRESH_INTERVAL, self.is_awaited.notified()).await;
            sleep_until(earliest).await;
        }
    }

    /// The keys of database 0, if the front end can serve it now.
    pub(crate) fn db0(&self) -> Option<Keyspace> {
        let mode = self.cluster.redis_db0();
        let agrees =
            self.has_asked.load(Ordering::Relaxed) && self.setting.is_none_or(|setting| setting == mode);
        if !agrees {
            return None;
        }
        Some(match mode {
            Db0::Quorum => Keyspace::Quorum,
            Db0::Atomic => Keyspace::Registers(0),
            Db0::Bundle => Keyspace::Bundle(BUNDLES.start),
        })
    }

    /// The keys of any database, if the front end can serve it now.
    pub(crate) fn keyspace(&self, db: u8) -> Option<Keyspace> {
        if db == 0 { self.db0() } else { Some(Keyspace::numbered(db)) }
    }

    /// Like [`Databases::db0`], but waits briefly for a view that is about to be decided.
    pub(crate) async fn await_db0(&self) -> Result<Keyspace, Failure> {
        let asked = Instant::now();
        loop {
            if let Some(keyspace) = self.db0() {
                return Ok(keyspace);
            }
            let is_decided = self.has_asked.load(Ordering::Relaxed) && self.cluster.has_registers();
            if is_decided && self.started.elapsed() >= VOTE_MAX {
                // The view may be about to change.
                self.is_awaited.notify_one();
                return Err(self.contradiction());
            }
            if asked.elapsed() >= MEETING_MAX {
                return Err(Failure::of(
                    FailureKind::Unavailable,
                    "TRYAGAIN the cluster has not decided the mode of database 0 yet: all its servers must have met \
                     once",
                ));
            }
            self.is_awaited.notify_one();
            sleep(POLL_INTERVAL).await;
        }
    }

    fn contradiction(&self) -> Failure {
        let mode = self.cluster.redis_db0();
        let theirs = mode.name();
        let ours = self.setting.unwrap_or(mode).name();
        Failure::other(format_args!(
            "database 0 is in the mode {theirs} in this cluster, but this server is set to {ours}: start all servers \
             with --redis-db0 {ours}, or this one without that setting (redis_db0)"
        ))
    }
}
