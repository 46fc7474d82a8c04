//! The registers that Redis commands run on: bundles, and those that do not wait for a long step.

use std::time::Duration;

use bytes::Bytes;
use dkvs_core::keyspace::{Keyspace, RegisterName};
use dkvs_core::numbering::Numbering;
use dkvs_core::register::bundle::bundle_key;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;

use crate::driver::Driver;
use crate::register::RegisterDriver;

impl Driver {
    /// What the Redis databases 0 to 15 hold, as far as the client knows.
    #[must_use]
    pub fn numbering(&self) -> Numbering {
        self.snapshot().ring.features().numbering()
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
