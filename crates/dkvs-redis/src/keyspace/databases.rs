//! Follows the cluster's view, whose [numbering](dkvs_core::numbering) says whether it serves the databases 0 to 15.

use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use dkvs::Client;
use dkvs_commands::integer_argument;
use dkvs_core::keyspace::Keyspace;
use dkvs_core::numbering::{self, ClosedDatabase, Numbering, is_database};
use dkvs_transaction::failure::{Failure, FailureKind};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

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
    /// Wakes [`Databases::follow`] early.
    is_awaited: Notify,
}

/// Reads the argument of `SELECT`.
pub(crate) fn parse(text: &[u8]) -> Result<u8, Failure> {
    let number = integer_argument(text)?;
    if i32::try_from(number).is_err() {
        let min = i32::MIN;
        let max = i32::MAX;
        return Err(Failure::other(format_args!(
            "value is out of range, value must between {min} and {max}"
        )));
    }
    u8::try_from(number).ok().filter(|db| is_database(*db)).ok_or(OUT_OF_RANGE)
}

/// The keys of database `db`, unless it is closed in a numbering that [`Databases::await_numbering`] has returned.
pub(crate) fn keyspace_in(numbering: Numbering, db: u8) -> Result<Keyspace, Failure> {
    let keyspace = numbering::keyspace(db).ok_or(OUT_OF_RANGE)?;
    numbering.check(keyspace).inspect_err(warn_once).map_err(Failure::other)?;
    Ok(keyspace)
}

/// Tells the operator of a forgotten program, which would find an empty database after `cluster renumber`.
fn warn_once(closed: &ClosedDatabase) {
    static WARNED: AtomicU16 = AtomicU16::new(0);
    let bit = 1 << closed.0;
    if WARNED.fetch_or(bit, Ordering::Relaxed) & bit == 0 {
        tracing::warn!(db = closed.0, "a Redis client uses a closed database, and needs its second number");
    }
}

impl Databases {
    pub(crate) fn new(cluster: Client) -> Self {
        Self { cluster, is_awaited: Notify::new() }
    }

    /// Keeps the client's view fresh, and calls `refreshed` each time. It never returns.
    pub(crate) async fn follow(&self, are_servers_ready: impl Fn() -> bool, refreshed: impl Fn()) {
        // A server of this process may have an old view if it has just started or is not ready. Otherwise it is asked
        // first.
        let mut is_current = false;
        loop {
            refresh(&self.cluster, is_current).await;
            refreshed();
            let earliest = Instant::now() + POLL_INTERVAL;
            let _ = timeout(REFRESH_INTERVAL, self.is_awaited.notified()).await;
            sleep_until(earliest).await;
            is_current = are_servers_ready();
        }
    }

    /// The numbering, as far as the front end knows it now.
    pub(crate) fn numbering(&self) -> Numbering {
        self.cluster.numbering()
    }

    /// The keys of a database, if the front end can serve it now.
    pub(crate) fn keyspace(&self, db: u8) -> Option<Keyspace> {
        Numbering::Undecided.served(db).or_else(|| self.numbering().served(db))
    }

    /// Like [`Databases::keyspace`], but waits briefly for a database that is about to open.
    pub(crate) async fn await_keyspace(&self, db: u8) -> Result<Keyspace, Failure> {
        match self.keyspace(db) {
            Some(keyspace) => Ok(keyspace),
            None => keyspace_in(self.await_numbering().await?, db),
        }
    }

    /// Waits briefly until the numbering is decided.
    pub(crate) async fn await_numbering(&self) -> Result<Numbering, Failure> {
        // A program may start right after `cluster renumber`.
        if self.numbering() == Numbering::Closed {
            refresh(&self.cluster, false).await;
        }
        let asked = Instant::now();
        while self.numbering() == Numbering::Undecided {
            if asked.elapsed() >= MEETING_MAX {
                return Err(UNDECIDED);
            }
            self.is_awaited.notify_one();
            sleep(POLL_INTERVAL).await;
        }
        Ok(self.numbering())
    }
}
