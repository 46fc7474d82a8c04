//! The registers that hold [bundles](dkvs_core::register::bundle). Only Redis front ends change their keys.

use std::marker::PhantomData;

use bytes::Bytes;
use dkvs_core::register::bundle::bundle_key;
use dkvs_net::Socket;

use super::Register;
use crate::client::Client;

impl<S: Socket> Client<S> {
    /// The register that holds all keys of database `db`, from 16 to 31.
    #[doc(hidden)]
    #[must_use]
    pub fn bundle(&self, db: u8) -> Register<S> {
        Register {
            core: self.core.register(db, Bytes::copy_from_slice(&bundle_key(db))),
            socket: PhantomData,
        }
    }
}
