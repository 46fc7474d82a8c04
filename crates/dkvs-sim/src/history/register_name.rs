//! The name of a register, for the library's calls and those of Redis clients.

use std::fmt;

use dkvs_core::register::bundle::{BUNDLES, bundle_key};

/// The name of a register, or of a key in a bundle.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    /// The database.
    pub db: u8,
    /// The key.
    pub key: String,
}

impl Name {
    /// The register that holds all keys of this database.
    pub(crate) fn of_bundle(db: u8) -> Self {
        Self { db, key: String::from_utf8_lossy(&bundle_key(db)).into_owned() }
    }

    pub(crate) fn is_bundled(&self) -> bool {
        BUNDLES.contains(&self.db)
    }

    /// The register that holds this key.
    pub(crate) fn register(&self) -> Self {
        if self.is_bundled() { Self::of_bundle(self.db) } else { self.clone() }
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.db, self.key)
    }
}
