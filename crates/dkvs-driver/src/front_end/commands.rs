//! The registers that Redis commands run on: bundles, and those that do not wait for a long step.

use std::time::Duration;

use bytes::Bytes;
use dkvs_core::keyspace::{Keyspace, RegisterName};
use dkvs_core::numbering::{self, NoDatabase, Numbering};
use dkvs_core::register::bundle::bundle_key;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use tokio::time::{Instant, timeout_at};

use crate::driver::Driver;
use crate::error::Error;
use crate::register::RegisterDriver;

impl Driver {
    /// What the Redis databases 0 to 15 hold, as far as the client knows.
    #[must_use]
    pub fn numbering(&self) -> Numbering {
        self.snapshot().ring.features().numbering()
    }

    /// The keys of a database, if the cluster serves it. For 0 to 15, that may wait until the servers have met.
    pub async fn keyspace(&self, number: u8, deadline: Instant) -> Result<Keyspace, Error> {
        let keyspace = numbering::keyspace(number).ok_or_else(|| Error::Usage(NoDatabase.to_string()))?;
        if self.numbering().check(keyspace).is_err() {
            // The operator may just have opened it.
            let _is_latest = timeout_at(deadline, self.refresh_locally()).await;
            self.with_registers(deadline).await?;
        }
        self.numbering().check(keyspace).map_err(|closed| Error::Usage(closed.to_string()))?;
        Ok(keyspace)
    }

    /// The register that holds a key. A `timeout` of `None` is the client's usual one.
    #[must_use]
    pub fn register_named(&self, name: &RegisterName, timeout: Option<Duration>) -> RegisterDriver {
        let register = match name.keyspace() {
            Keyspace::Bundle(db) => self.bundle(db),
            Keyspace::Registers(_) | Keyspace::Quorum => self.register(name.db, name.key.clone()),
        };
        register.with_timeout(timeout.unwrap_or_else(|| self.timeout()))
    }

    /// The register that holds all keys of the [bundle](dkvs_core::register::bundle) that is stored as `db`.
    #[must_use]
    pub fn bundle(&self, db: u8) -> RegisterDriver {
        let key = Bytes::copy_from_slice(&bundle_key(db));
        self.any_register(db, key)
    }

    /// The acceptors of the bundle of database `db`. The first one that is up proposes.
    #[must_use]
    pub fn bundle_owners(&self, db: u8) -> Vec<ServerIndex> {
        self.snapshot().ring.group(Partition::of_key(&bundle_key(db))).owners.clone()
    }
}

impl RegisterDriver {
    /// Makes changes fail at once while a long script or transaction has reserved the register. The caller can then
    /// wait without occupying memory and a slot among the client's writes in flight, which other keys need.
    #[must_use]
    pub fn unless_held(mut self) -> Self {
        self.waits_if_held = false;
        self
    }
}
