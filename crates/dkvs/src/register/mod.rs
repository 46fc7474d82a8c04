//! Registers: linearizable keys, for counters, locks and compare-and-set.
//!
//! ```no_run
//! # use dkvs::register::RegisterError;
//! # async fn example(client: dkvs::Client) -> Result<(), RegisterError> {
//! let visits = client.register(1, "visits").add(1).await?.result;
//! let guard = client.register(1, "report").lock().await?;
//! println!("visit {visits} has the fencing token {}", guard.token());
//! guard.release().await?;
//! # Ok(())
//! # }
//! ```
//! Registers live in 16 namespaces, apart from the quorum keys. Redis clients reach the namespace 1 with `SELECT 101`.
//! There is no N, R or W to choose: each operation needs a majority of the key's owners, and each change is synced.
//!
//! A change has three outcomes: done (`Ok`), nothing done, or [unknown](RegisterError::is_unknown). The client retries
//! it at other owners until its timeout, and it takes effect at most once. To retry it safely after an unknown outcome
//! too, give it an [id](Change::id).

mod admin;
mod change;
mod largest;
mod lease;
mod lock;
mod update;

use std::time::Duration;

use dkvs_commands::transaction::flatten;
pub use dkvs_commands::{Collection, CommandError};
use dkvs_commands::{Command, Reply};
pub use dkvs_core::membership::view::Features;
pub use dkvs_core::register::bundle::{BUNDLE_LEN_MAX, BUNDLES};
pub use dkvs_core::register::{
    Ballot, COLLECTION_LEN_MAX, DATABASES, Kind, Round, STRING_LEN_MAX, VALUE_LEN_MAX, Value,
};
use dkvs_driver::RegisterDriver;
use dkvs_driver::register::Opened;
pub use dkvs_driver::register::id::OperationId;
pub use dkvs_driver::register::{Changed, RegisterError, Versioned};
pub use dkvs_proto::message::refused::RefusalReason;
pub use dkvs_proto::message::register::{
    RefusedCommand, RegisterReport, RegistersReport as RegisterStatus, StateReport, Voting,
};
use futures::future::BoxFuture;

pub use self::change::Change;
pub use self::largest::{LargeCollection, LargestCollections};
pub use self::lease::LockGuard;
pub use self::lock::Lock;
use crate::{Client, Error, IntoBytes, Watch};

/// A linearizable key. [`Client::register`] makes one, without a request.
#[derive(Clone)]
pub struct Register {
    driver: RegisterDriver,
}

impl Client {
    /// The register with this key in the namespace `db`, from 0 to 15. Redis clients find the namespaces 1 to 15 in the
    /// databases 101 to 115, and the namespace 0 in 116. The key may be empty.
    pub fn register<K>(&self, db: u8, key: impl IntoBytes<K>) -> Register {
        Register { driver: self.driver.register(db, key) }
    }

    /// A new id for one change. Make it right before that change, and let this client send it first.
    #[must_use]
    pub fn operation_id(&self) -> OperationId {
        self.driver.operation_id()
    }
}

impl Register {
    /// Sets the timeout of each operation, including all retries.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        self.driver.with_timeout(timeout).into()
    }

    /// Reads the value. A string above 8 MiB is fetched in chunks, and the timeout applies to each.
    ///
    /// # Errors
    /// [`RegisterError::Failed`] without a majority of the owners. A collection above 1 MiB is
    /// [rejected](RegisterError::Rejected): [`get_large`](Self::get_large) reads it.
    pub fn get(&self) -> BoxFuture<'_, Result<Option<Versioned>, RegisterError>> {
        Box::pin(async move {
            let read = self.driver.read_with_cache(&Command::Fetch).await?;
            let is_long = matches!(read.result, Reply::Error(CommandError::ReplyTooLong));
            Versioned::of_fetch(if is_long { self.driver.fetch_long().await? } else { read })
        })
    }

    /// Like [`get`](Self::get), but also for a collection above 1 MiB. It reads one version while changes continue, and
    /// needs about four times the collection's size in memory. The timeout applies to each request.
    ///
    /// # Errors
    /// [`RegisterError::Failed`] without a majority of the owners.
    pub fn get_large(&self) -> BoxFuture<'_, Result<Option<Versioned>, RegisterError>> {
        Box::pin(async move {
            match self.get().await {
                Err(RegisterError::Rejected(CommandError::TooLongToFetch)) => {}
                found => return found,
            }
            let Opened { slot, version, reader, .. } = self.driver.open().await?;
            let Some(mut value) = slot.value else { return Ok(None) };
            flatten(&mut value, &reader.fetch_all().await?).map_err(RegisterError::Rejected)?;
            Ok(Some(Versioned::new(value, version)))
        })
    }

    /// The version of the value or of its deletion. It is 0 if there was none, or its tombstone was collected.
    ///
    /// # Errors
    /// Fails without a majority of the owners.
    pub fn version(&self) -> BoxFuture<'_, Result<u64, Error>> {
        self.driver.version()
    }

    /// Watches the register: yields the current value, and then each later one. It yields `None` after a deletion or an
    /// expiry.
    pub fn watch(&self) -> Watch<Option<Versioned>> {
        self.driver.watch_values(None)
    }

    /// Watches the states that follow the value with this version. Version 0 means that the reader has seen no value.
    pub fn watch_after(&self, version: u64) -> Watch<Option<Versioned>> {
        self.driver.watch_values(Some(version))
    }

    /// The engine below this register, for the programs of DKVS itself. Any release may change it.
    #[must_use]
    pub fn driver(&self) -> &RegisterDriver {
        &self.driver
    }
}

impl From<RegisterDriver> for Register {
    fn from(driver: RegisterDriver) -> Self {
        Self { driver }
    }
}

impl std::fmt::Debug for Register {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.driver.fmt(f)
    }
}
