//! Follows the cluster's [numbering](dkvs_core::numbering), which maps the number of a database to its keyspace.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dkvs::Client;
use dkvs_commands::integer;
use dkvs_core::keyspace::Keyspace;
use dkvs_core::numbering::{Db0, LOW_NUMBERS, Numbering, is_database};
use dkvs_transaction::failure::{Failure, FailureKind};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::config::Config;
use crate::requests::refresh;

/// How often the front end fetches the view.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// How often the front end fetches the view while commands wait for it.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long a command waits for all servers of a new cluster to contact each other, which decides the numbering.
const MEETING_MAX: Duration = Duration::from_secs(5);

const OUT_OF_RANGE: Failure = Failure::fixed("ERR DB index is out of range");

const UNDECIDED: Failure = Failure::of(
    FailureKind::Unavailable,
    "TRYAGAIN a new cluster serves this database once all its servers have met: start the others",
);

/// Follows the numbering.
pub(crate) struct Databases {
    cluster: Client,
    /// The numbering until the servers have met.
    before_meeting: Numbering,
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
    u8::try_from(number).ok().filter(|db| is_database(*db)).ok_or(OUT_OF_RANGE)
}

/// The keys of database `db`, in a numbering that [`Databases::await_numbering`] has returned for it.
pub(crate) fn keyspace_in(numbering: Numbering, db: u8) -> Result<Keyspace, Failure> {
    numbering.keyspace(db).ok_or(OUT_OF_RANGE)
}

impl Databases {
    pub(crate) fn new(cluster: Client, config: &Config) -> Self {
        // With one such server, the meeting can have no other result.
        let is_certain = config.numbering == Numbering::Old(Db0::Quorum);
        let before_meeting = if is_certain { config.numbering } else { Numbering::Undecided };
        let (has_asked, is_awaited) = Default::default();
        Self { cluster, before_meeting, has_asked, is_awaited }
    }

    /// Keeps the client's view fresh, and calls `refreshed` each time. It never returns.
    pub(crate) async fn follow(&self, config: &Config, refreshed: impl Fn()) {
        loop {
            // A server of this process may have an old view if it has just started or is not ready. Otherwise it is
            // asked first.
            let is_current = self.has_asked.load(Ordering::Relaxed) && config.inbox.are_all_ready();
            refresh(&self.cluster, is_current).await;
            refreshed();
            self.has_asked.store(true, Ordering::Relaxed);
            config.metrics.old_use.follow(self.numbering());
            let earliest = Instant::now() + POLL_INTERVAL;
            let _ = timeout(REFRESH_INTERVAL, self.is_awaited.notified()).await;
            sleep_until(earliest).await;
        }
    }

    /// The numbering, as far as the front end knows it now.
    pub(crate) fn numbering(&self) -> Numbering {
        if self.has_asked.load(Ordering::Relaxed) { self.likely_numbering() } else { Numbering::Undecided }
    }

    /// The numbering for reports. Just after the start, it may come from an outdated view.
    pub(crate) fn likely_numbering(&self) -> Numbering {
        match self.cluster.numbering() {
            Numbering::Undecided => self.before_meeting,
            decided @ (Numbering::Bundles | Numbering::Old(_)) => decided,
        }
    }

    /// The keys of a database, if the front end can serve it now.
    pub(crate) fn keyspace(&self, db: u8) -> Option<Keyspace> {
        Numbering::Undecided.keyspace(db).or_else(|| self.numbering().keyspace(db))
    }

    /// Like [`Databases::keyspace`], but waits briefly for a numbering that is about to be decided.
    pub(crate) async fn await_keyspace(&self, db: u8) -> Result<Keyspace, Failure> {
        let numbering =
            if LOW_NUMBERS.contains(&db) { self.await_numbering().await? } else { self.numbering() };
        keyspace_in(numbering, db)
    }

    /// Waits briefly until the numbering is decided.
    pub(crate) async fn await_numbering(&self) -> Result<Numbering, Failure> {
        let asked = Instant::now();
        loop {
            let numbering = self.numbering();
            if numbering != Numbering::Undecided {
                return Ok(numbering);
            }
            if asked.elapsed() >= MEETING_MAX {
                return Err(UNDECIDED);
            }
            self.is_awaited.notify_one();
            sleep(POLL_INTERVAL).await;
        }
    }
}
