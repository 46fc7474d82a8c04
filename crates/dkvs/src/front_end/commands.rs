//! Runs Redis commands on registers and bundles.

use std::marker::PhantomData;

use bytes::Bytes;
use dkvs_commands::{Command, Reply};
use dkvs_core::register::bundle::bundle_key;
use dkvs_net::Socket;

use crate::client::Client;
use crate::error::Error;
use crate::register::{Changed, Register};
use crate::watch::Watch;

impl<S: Socket> Client<S> {
    /// The register that holds all keys of database `db`, from 16 to 31: its [bundle](dkvs_core::register::bundle).
    #[doc(hidden)]
    #[must_use]
    pub fn bundle(&self, db: u8) -> Register<S> {
        let key = Bytes::copy_from_slice(&bundle_key(db));
        Register { core: self.core.register(db, key), socket: PhantomData }
    }
}

impl<S: Socket> Register<S> {
    /// Makes changes fail at once while a long script or transaction has reserved the register. The caller can then
    /// wait without occupying memory and a slot among the client's writes in flight, which other keys need.
    #[doc(hidden)]
    #[must_use]
    pub fn unless_held(mut self) -> Self {
        self.core.waits_if_held = false;
        self
    }

    /// Runs any command, as a Redis client would. The command's own errors are replies.
    ///
    /// # Errors
    /// [`Error::Unknown`] if a change may still take effect. After other errors nothing was done.
    #[doc(hidden)]
    pub async fn run(&self, command: &Command) -> Result<Changed<Reply>, Error> {
        self.core.run(command).await
    }

    /// Watches the reply of a read-only command: yields it now, and again for each later version of the register.
    #[doc(hidden)]
    pub fn watch_reply(&self, command: &Command) -> Watch<Reply> {
        self.core.watch_reply(command)
    }
}
