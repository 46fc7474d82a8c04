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
//! A cluster that a release before 0.6.0 has founded keeps the *old numbering* until its operator ends it. There 1 to
//! 15 are the registers of these namespaces, and 0 depends on a [mode](Db0). All other numbers mean the same in every
//! cluster.

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::keyspace::Keyspace;
use crate::limits::DATABASES;
use crate::register::bundle::{BUNDLES, is_bundle};

/// The databases that a Redis client knows of.
pub const REDIS_DATABASES: Range<u8> = 0..FIRST_STORED_LOW;

/// The numbers whose meaning depends on the numbering.
pub const LOW_NUMBERS: Range<u8> = 0..DATABASES;

/// The database of the quorum keys.
pub const QUORUM_KEYS: u8 = 100;

/// The highest number. It has the registers of the namespace 0.
pub const NUMBER_MAX: u8 = QUORUM_KEYS + DATABASES;

/// The number under which the cluster stores the bundle of database 0.
const FIRST_STORED_LOW: u8 = BUNDLES.end - DATABASES;

/// What the databases 0 to 15 of a cluster hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Numbering {
    /// The servers have not met yet, so these numbers name nothing.
    #[default]
    Undecided,
    /// Each is a bundle.
    Bundles,
    /// The old numbering, with this mode of database 0.
    Old(Db0),
}

/// What database 0 holds in the old numbering.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Db0 {
    /// Quorum keys.
    Quorum,
    /// The registers of the namespace 0.
    Atomic,
    /// The keys of database 16.
    Bundle,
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
        match Numbering::Bundles.keyspace(number) {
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
    Numbering::Bundles.keyspace(number).is_some()
}

impl Numbering {
    /// The keys of a database.
    #[must_use]
    #[inline]
    pub fn keyspace(self, number: u8) -> Option<Keyspace> {
        Some(match (number, self) {
            (QUORUM_KEYS, _) | (0, Self::Old(Db0::Quorum)) => Keyspace::Quorum,
            (NUMBER_MAX, _) | (0, Self::Old(Db0::Atomic)) => Keyspace::Registers(0),
            (0, Self::Old(Db0::Bundle)) => Keyspace::Bundle(BUNDLES.start),
            (..DATABASES, Self::Old(_)) => Keyspace::Registers(number),
            (..DATABASES, Self::Bundles) => Keyspace::Bundle(FIRST_STORED_LOW + number),
            (DATABASES..FIRST_STORED_LOW, _) => Keyspace::Bundle(number),
            (QUORUM_KEYS..NUMBER_MAX, _) => Keyspace::Registers(number - QUORUM_KEYS),
            _ => return None,
        })
    }

    /// The lowest number of these keys. Only the bundles of the databases 0 to 15 may have none.
    #[must_use]
    pub fn number(self, keyspace: Keyspace) -> Option<u8> {
        (0..=NUMBER_MAX).find(|number| self.keyspace(*number) == Some(keyspace))
    }

    /// The number to show for the registers or the bundle that the cluster stores as `db`. It never fails, because a
    /// bundle without a number is empty, or a newer view has given it one.
    #[must_use]
    pub fn number_of_stored(self, db: u8) -> u8 {
        self.number(Keyspace::stored(db)).unwrap_or(db.saturating_sub(FIRST_STORED_LOW))
    }

    /// The database and the key to show for the name of a register. The key of a bundle's register is shown as empty.
    #[must_use]
    pub fn shown(self, name: &[u8]) -> (u8, &[u8]) {
        let (db, key) = name.split_first().unwrap_or((&0, &[]));
        (self.number_of_stored(*db), if is_bundle(name) { &[] } else { key })
    }

    /// Each keyspace that has a number, once, in the order of these numbers.
    pub fn databases(self) -> impl Iterator<Item = (u8, Keyspace)> {
        let all = (0..=NUMBER_MAX).filter_map(move |number| Some((number, self.keyspace(number)?)));
        all.filter(move |(number, keyspace)| self.number(*keyspace) == Some(*number))
    }

    /// The numbers under which the bundles in use are stored. Servers of protocol 18 refuse the others.
    #[must_use]
    pub fn stored_bundles(self) -> Range<u8> {
        if self == Self::Bundles { BUNDLES } else { BUNDLES.start..FIRST_STORED_LOW }
    }

    /// Whether this is the old numbering.
    #[must_use]
    pub fn is_old(self) -> bool {
        matches!(self, Self::Old(_))
    }

    /// What database 0 holds, in JSON and in backups: `own` for a bundle of its own, or else the old mode.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Undecided => "undecided",
            Self::Bundles => "own",
            Self::Old(db0) => db0.name(),
        }
    }

    /// Undoes [`name`](Self::name).
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        let old = [Db0::Quorum, Db0::Atomic, Db0::Bundle].map(Self::Old);
        [Self::Undecided, Self::Bundles].into_iter().chain(old).find(|numbering| numbering.name() == name)
    }
}

impl Db0 {
    /// The mode's name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Quorum => "quorum",
            Self::Atomic => "atomic",
            Self::Bundle => "bundle",
        }
    }
}
