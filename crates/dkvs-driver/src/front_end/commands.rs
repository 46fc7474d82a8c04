//! The registers that Redis commands run on: bundles, and those that do not wait for a long step.

use bytes::Bytes;
use dkvs_core::register::bundle::bundle_key;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;

use crate::driver::Driver;
use crate::register::RegisterDriver;

impl Driver {
    /// The register that holds all keys of database `db`, from 16 to 31: its [bundle](dkvs_core::register::bundle).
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
