//! Sends the requests of bulk operations. An operation may run for hours while servers restart, so a request is retried
//! for some seconds before it fails.

mod clock;
mod listing;
mod pipeline;
mod revoked;
mod window;
mod write;

use std::sync::Arc;
use std::time::{Duration, Instant};

use dkvs::register::BUNDLES;
use dkvs::{Bytes, Client, Durability, Got, Numbering};
use dkvs_core::keyspace::Keyspace;
use dkvs_core::numbering::ClosedDatabase;
use tokio::time::sleep;

pub(crate) use self::clock::{Clock, UNKNOWN_TIME};
pub(crate) use self::listing::ListedKeys;
pub use self::listing::PARTITIONS;
pub(crate) use self::pipeline::{KeyJob, Pipeline};
pub(crate) use self::revoked::names_in_words;
pub(crate) use self::window::Window;
pub(crate) use self::write::{
    change_for, check_version, create_collection, put, put_in_run, set, set_in_run, store_collection,
    try_change, values_len,
};
use crate::error::{Error, is_transient};

/// How long a request is retried, as a multiple of the client's timeout.
const RETRY_TIMEOUTS: u32 = 10;

/// How long a read of a corrupt key is retried. Servers attempt a repair every second, so a key that is still corrupt
/// after this time will stay corrupt.
const REPAIR_TIME: Duration = Duration::from_secs(3);

/// The pause before a retry.
const PAUSE: Duration = Duration::from_millis(200);

pub struct Cluster {
    /// The client, which must be configured to accept the encoded names of items as keys.
    pub client: Client,
    pub durability: Durability,
    pub(crate) clock: Clock,
}

impl Cluster {
    #[must_use]
    pub fn new(client: Client, durability: Durability) -> Self {
        let clock = Clock::default();
        // Changes of registers carry the client's time, and servers refuse one that is ahead of theirs.
        let shared = clock.clone();
        client.driver().set_wall_clock(Arc::new(move || shared.timestamp()));
        Self { client, durability, clock }
    }

    /// Retries a request while too few servers answer. The time counts from the first failure, because a full output
    /// pipe may block this thread for any time while a request is in flight.
    pub async fn retry<T, E: Into<Error>, F>(&self, request: impl Fn() -> F) -> Result<T, Error>
    where
        F: IntoFuture<Output = Result<T, E>>,
    {
        let retry_time = self.client.timeout() * RETRY_TIMEOUTS;
        let mut first_failure = None;
        loop {
            let ended = request().await.map_err(Into::into);
            let time_max = match &ended {
                Err(Error::Cluster(error)) if is_transient(error) && error.is_corruption() => REPAIR_TIME,
                Err(Error::Cluster(error)) if is_transient(error) => retry_time,
                Err(Error::Patch { is_transient: true, .. }) => retry_time,
                Ok(_) | Err(_) => return ended,
            };
            if first_failure.get_or_insert_with(Instant::now).elapsed() >= time_max {
                return ended;
            }
            sleep(PAUSE).await;
        }
    }

    /// Fetches the current view. A server list from a file does not say what the cluster supports or holds.
    pub async fn refresh(&self) -> Result<(), Error> {
        self.retry(|| self.client.refresh()).await.map(drop)
    }

    /// Reads a quorum key or an item, also one that holds a collection.
    pub(crate) async fn get(&self, key: &Bytes) -> Result<Got, Error> {
        self.retry(|| Client::from(self.client.driver().with_collections()).get(key.clone())).await
    }

    /// Fails if the cluster cannot have bundles. A cluster that has just started gets a moment to enable them.
    pub(crate) async fn require_bundles(&self) -> Result<(), Error> {
        if !self.client.has_registers() {
            self.client.driver().bundle(BUNDLES.start).open().await?;
        }
        Ok(())
    }

    /// Returns whether the databases 0 to 15 are open. The servers of a new cluster decide that once they have all
    /// reached each other. Fails if that does not happen soon.
    pub(crate) async fn decided_numbering(&self) -> Result<Numbering, Error> {
        self.require_bundles().await.map_err(Error::of_registers)?;
        Ok(self.client.numbering())
    }

    /// Fails if the database of a file's keys is closed here.
    pub(crate) fn check_open(&self, keyspace: Keyspace) -> Result<(), String> {
        match self.client.numbering().check(keyspace) {
            Err(ClosedDatabase(number)) if self.client.has_registers() => Err(format!(
                "the file has keys for database {number}, which is closed in this cluster: run 'dkvs-client cluster \
                 renumber' first"
            )),
            Ok(()) | Err(_) => Ok(()),
        }
    }
}
