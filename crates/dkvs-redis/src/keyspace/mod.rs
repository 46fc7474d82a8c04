//! The keys of the cluster.

pub(crate) mod atomic;
pub(crate) mod backpressure;
pub(crate) mod blocked;
pub(crate) mod databases;
pub(crate) mod pops;
pub(crate) mod quorum;
pub(crate) mod stream_reads;

use std::time::Duration;

use bytes::Bytes;
use dkvs::Client;
use dkvs::register::{BUNDLES, Register};

/// The keys of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keyspace {
    Quorum,
    /// Each key is a register, in the namespace with this number.
    Registers(u8),
    /// All keys are in one register, the bundle with this number.
    Bundle(u8),
}

impl Keyspace {
    /// The keys of any database but 0.
    pub(crate) fn numbered(db: u8) -> Self {
        if BUNDLES.contains(&db) { Self::Bundle(db) } else { Self::Registers(db) }
    }

    /// The database, if it is a bundle.
    pub(crate) fn bundle(self) -> Option<u8> {
        if let Self::Bundle(db) = self { Some(db) } else { None }
    }
}

/// The database and key of a register, or of a key in a bundle.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RegisterName {
    pub(crate) db: u8,
    pub(crate) key: Bytes,
}

impl RegisterName {
    pub(crate) fn is_bundled(&self) -> bool {
        BUNDLES.contains(&self.db)
    }

    /// The name that stands for all keys of a bundle.
    pub(crate) fn of_bundle(db: u8) -> Self {
        Self { db, key: Bytes::new() }
    }

    /// A name that is the same for all keys of one register.
    pub(crate) fn home(self) -> Self {
        if self.is_bundled() { Self::of_bundle(self.db) } else { self }
    }

    /// The register that holds the key. A `timeout` of `None` is the client's usual one.
    pub(crate) fn register(&self, cluster: &Client, timeout: Option<Duration>) -> Register {
        let register = if self.is_bundled() {
            cluster.bundle(self.db)
        } else {
            cluster.register(self.db, self.key.clone())
        };
        register.timeout(timeout.unwrap_or_else(|| cluster.timeout()))
    }
}
