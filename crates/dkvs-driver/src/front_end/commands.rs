//! The registers that Redis commands run on: bundles, and those that do not wait for a long step.

use bytes::Bytes;
use dkvs_core::register::bundle::bundle_key;

use crate::client::Client;
use crate::register::Register;

impl Client {
    /// The register that holds all keys of database `db`, from 16 to 31: its [bundle](dkvs_core::register::bundle).
    #[doc(hidden)]
    #[must_use]
    pub fn bundle(&self, db: u8) -> Register {
        let key = Bytes::copy_from_slice(&bundle_key(db));
        self.any_register(db, key)
    }
}

impl Register {
    /// Makes changes fail at once while a long script or transaction has reserved the register. The caller can then
    /// wait without occupying memory and a slot among the client's writes in flight, which other keys need.
    #[doc(hidden)]
    #[must_use]
    pub fn unless_held(mut self) -> Self {
        self.waits_if_held = false;
        self
    }
}
