//! The numbers by which users name databases.
//!
//! | number | keyspace | stored as |
//! |---|---|---|
//! | 0 to 15 | bundles | 32 to 47 |
//! | 16 to 31 | bundles | 16 to 31 |
//! | 100 | quorum keys | |
//! | 101 to 115 | the registers of the namespaces 1 to 15 | 1 to 15 |
//! | 116 | the registers of the namespace 0 | 0 |
//!
//! A number means the same in every cluster. But a release before 0.6.0 had quorum keys and registers under 0 to 15. A
//! cluster that it has founded keeps these numbers *closed* until its operator opens them, so that a forgotten program
//! gets errors, and not an empty database.

use std::fmt;
use std::ops::Range;

use crate::keyspace::Keyspace;
use crate::limits::DATABASES;
use crate::register::bundle::{BUNDLES, is_bundle};

/// The databases that a Redis client knows of.
pub const REDIS_DATABASES: Range<u8> = 0..FIRST_STORED_LOW;

/// The numbers that may be closed.
pub const LOW_NUMBERS: Range<u8> = 0..DATABASES;

/// The database of the quorum keys.
pub const QUORUM_KEYS: u8 = 100;

/// The highest number. It has the registers of the namespace 0.
pub const NUMBER_MAX: u8 = QUORUM_KEYS + DATABASES;

/// The number under which the cluster stores the bundle of database 0.
const FIRST_STORED_LOW: u8 = BUNDLES.end - DATABASES;

/// Whether a cluster serves the databases 0 to 15.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Numbering {
    /// Not yet, because the servers have not met.
    Undecided,
    /// Yes, and each is a bundle.
    Bundles,
    /// No, because its programs may still expect other keys there.
    Closed,
}

/// A database from 0 to 15 that the cluster does not serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ClosedDatabase(pub u8);

impl fmt::Display for ClosedDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(number) = self;
        write!(f, "database {number} is closed, because this cluster's data is from before DKVS 0.6.0. ")?;
        write!(f, "Its keys are in database {}", QUORUM_KEYS + number)?;
        if *number == 0 {
            write!(
                f,
                ", or in {NUMBER_MAX} if redis_db0 was atomic, or in {} if it was bundle",
                BUNDLES.start
            )?;
        }
        write!(f, ". 'dkvs-client cluster renumber' opens 0 to 15 as new, empty databases")
    }
}

/// A number that names no database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a database is a number from 0 to 31, or from 100 to 116")]
pub struct NoDatabase;

/// A text or a number that names no namespace of registers. The message helps a user who has given a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub struct NoNamespace(pub Option<u8>);

impl fmt::Display for NoNamespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the namespace of a register is from 0 to {}", DATABASES - 1)?;
        let Some(number) = self.0 else { return Ok(()) };
        write!(f, ", not {number}")?;
        match keyspace(number) {
            Some(Keyspace::Registers(db)) => write!(f, ". For database {number}, give the namespace {db}"),
            Some(Keyspace::Bundle(_)) => {
                write!(
                    f,
                    ". Database {number} is a bundle, which only Redis clients reach: try redis-cli -n {number}"
                )
            }
            Some(Keyspace::Quorum) => write!(f, ". Database {number} has the keys of put and get"),
            None => Ok(()),
        }
    }
}

/// Reads the namespace of a register.
pub fn parse_namespace(text: &str) -> Result<u8, NoNamespace> {
    let number = text.parse().ok();
    number.filter(|number| *number < DATABASES).ok_or(NoNamespace(number))
}

/// Reads the number of a database.
pub fn parse(text: &str) -> Result<u8, NoDatabase> {
    text.parse().ok().filter(|number| is_database(*number)).ok_or(NoDatabase)
}

/// Whether this number names a database.
#[must_use]
pub fn is_database(number: u8) -> bool {
    keyspace(number).is_some()
}

/// The keys of a database.
#[must_use]
#[inline]
pub fn keyspace(number: u8) -> Option<Keyspace> {
    Some(match number {
        ..DATABASES => Keyspace::Bundle(FIRST_STORED_LOW + number),
        DATABASES..FIRST_STORED_LOW => Keyspace::Bundle(number),
        QUORUM_KEYS => Keyspace::Quorum,
        NUMBER_MAX => Keyspace::Registers(0),
        _ if (QUORUM_KEYS..NUMBER_MAX).contains(&number) => Keyspace::Registers(number - QUORUM_KEYS),
        _ => return None,
    })
}

/// Undoes [`keyspace`].
#[must_use]
pub fn number(keyspace: Keyspace) -> u8 {
    match keyspace {
        Keyspace::Quorum => QUORUM_KEYS,
        Keyspace::Registers(0) => NUMBER_MAX,
        Keyspace::Registers(namespace) => QUORUM_KEYS.saturating_add(namespace),
        Keyspace::Bundle(stored) => stored % FIRST_STORED_LOW,
    }
}

/// The number of the registers or the bundle that the cluster stores as `db`.
#[must_use]
pub fn number_of_stored(db: u8) -> u8 {
    number(Keyspace::stored(db))
}

/// The database and the key to show for the name of a register. The key of a bundle's register is shown as empty.
#[must_use]
pub fn shown(name: &[u8]) -> (u8, &[u8]) {
    let (db, key) = name.split_first().unwrap_or((&0, &[]));
    (number_of_stored(*db), if is_bundle(name) { &[] } else { key })
}

impl Numbering {
    /// Fails if the cluster does not serve these keys.
    #[inline]
    pub fn check(self, keyspace: Keyspace) -> Result<(), ClosedDatabase> {
        let number = number(keyspace);
        if self == Self::Bundles || !LOW_NUMBERS.contains(&number) {
            Ok(())
        } else {
            Err(ClosedDatabase(number))
        }
    }

    /// The keys of a database, if the cluster serves it.
    #[must_use]
    #[inline]
    pub fn served(self, number: u8) -> Option<Keyspace> {
        keyspace(number).filter(|keyspace| self.check(*keyspace).is_ok())
    }

    /// The databases that the cluster serves, in the order of their numbers.
    pub fn databases(self) -> impl Iterator<Item = (u8, Keyspace)> {
        (0..=NUMBER_MAX).filter_map(move |number| Some((number, self.served(number)?)))
    }

    /// The numbers under which the cluster stores the bundles that it serves.
    #[must_use]
    pub fn stored_bundles(self) -> Range<u8> {
        if self == Self::Bundles { BUNDLES } else { BUNDLES.start..FIRST_STORED_LOW }
    }

    /// The value of `redis_db0` in JSON and in backups.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Undecided => "undecided",
            Self::Bundles => "own",
            Self::Closed => "closed",
        }
    }
}
