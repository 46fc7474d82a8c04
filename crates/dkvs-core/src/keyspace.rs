//! The keys of the cluster, and where a database stores them.
//!
//! Users name a keyspace by its [number](crate::numbering). A [`Keyspace`] is one of three kinds: quorum keys, one
//! register for each key, or a *bundle*, one register that holds all keys. The kinds differ as follows:
//!
//! | question | quorum keys | registers | a bundle |
//! |---|---|---|---|
//! | Which register holds these keys? | none | the key's own, if it is one key | the bundle |
//! | Who runs a single command? | the owners | the owners | the front end, in a transaction |
//! | What does an outage do? | fails the command | fails the command | closes the connection |
//! | Does a front end learn of the others' writes? | no | no | yes, by watching the bundle |

use std::time::Duration;

use bytes::Bytes;

use crate::register::bundle::BUNDLES;

/// The keys of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Keyspace {
    /// Each key is a quorum key.
    Quorum,
    /// Each key is a register, in the namespace with this number.
    Registers(u8),
    /// All keys are in one register, the bundle that is stored under this number.
    Bundle(u8),
}

/// What a client experiences while the owners of its keys are unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// The command gets an error. The connection stays useful, because other keys have other owners.
    FailsCommand,
    /// All keys are unavailable, so the database behaves like a Redis that is down.
    ClosesConnection,
}

/// The database and key of a register, or of a key in a bundle.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RegisterName {
    /// The number under which the cluster stores the database.
    pub db: u8,
    /// The key, which is empty for a bundle's own register.
    pub key: Bytes,
}

impl Keyspace {
    /// The registers or the bundle that the cluster stores under this number.
    pub fn stored(db: u8) -> Self {
        if BUNDLES.contains(&db) { Self::Bundle(db) } else { Self::Registers(db) }
    }

    /// The number under which the cluster stores the keys. Users never see it.
    pub fn db(self) -> u8 {
        match self {
            Self::Quorum => 0,
            Self::Registers(db) | Self::Bundle(db) => db,
        }
    }

    /// The register that all keys share. `None` if each key is stored by itself.
    pub fn shared_register(self) -> Option<RegisterName> {
        match self {
            Self::Bundle(db) => Some(RegisterName::of_bundle(db)),
            Self::Registers(_) | Self::Quorum => None,
        }
    }

    /// The one register that holds all these keys, if there is one.
    pub fn register_of<'k>(self, keys: impl IntoIterator<Item = &'k Bytes>) -> Option<RegisterName> {
        let Self::Registers(db) = self else { return self.shared_register() };
        let mut keys = keys.into_iter();
        let first = keys.next()?;
        keys.all(|key| key == first).then(|| RegisterName { db, key: first.clone() })
    }

    /// Whether the owners of a key can run a command on it. The owners of a bundle see only commits.
    pub fn owners_run_commands(self) -> bool {
        match self {
            Self::Quorum | Self::Registers(_) => true,
            Self::Bundle(_) => false,
        }
    }

    /// Whether a front end sees all changes of the keys that its clients cache, also those made through other front
    /// ends. Otherwise clients may cache the keys only for a moment.
    pub fn is_followed(self) -> bool {
        self.shared_register().is_some()
    }

    /// What an outage does to its clients.
    pub fn outage(self) -> Outage {
        match self {
            Self::Quorum | Self::Registers(_) => Outage::FailsCommand,
            Self::Bundle(_) => Outage::ClosesConnection,
        }
    }
}

impl Outage {
    /// How long a write with an unknown outcome waits to learn that outcome. Many libraries resend a write after a
    /// closed connection, so the wait keeps it from being applied twice in a short outage.
    pub fn write_wait_max(self) -> Duration {
        match self {
            Self::FailsCommand => Duration::ZERO,
            Self::ClosesConnection => Duration::from_secs(5),
        }
    }
}

impl RegisterName {
    /// The name of a bundle's register, which holds all its keys.
    pub fn of_bundle(db: u8) -> Self {
        Self { db, key: Bytes::new() }
    }

    /// Whether this names a bundle, or one of its keys.
    pub fn is_bundle(&self) -> bool {
        matches!(self.keyspace(), Keyspace::Bundle(_))
    }

    /// The keyspace that this name belongs to.
    pub fn keyspace(&self) -> Keyspace {
        Keyspace::stored(self.db)
    }

    /// The name of the register that holds this key: the bundle's, or else the key's own.
    pub fn home(self) -> Self {
        self.keyspace().shared_register().unwrap_or(self)
    }
}
