//! Which keys are caches, and how large they may grow.

use std::fmt;
use std::str::FromStr;

use crate::membership::features::Db0;
use crate::register::DATABASES;

/// Keys whose values may be deleted before they expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cache {
    /// All quorum keys, with the items.
    QuorumKeys,
    /// A database of Redis clients.
    Database(u8),
}

/// The settings of eviction. By default there are no caches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Eviction {
    /// The caches, which share the budget.
    pub caches: Vec<Cache>,
    /// The budget: their live bytes on one server.
    pub bytes_max: u64,
}

/// A text that names no cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a cache is quorum, or the number of a database from 0 to 15")]
pub struct CacheError;

impl Eviction {
    /// The caches by the kind of their keys: a database that remains has registers. A bundle is never a cache.
    #[must_use]
    pub fn resolved(&self, db0: Db0) -> Vec<Cache> {
        self.caches.iter().filter_map(|cache| cache.resolved(db0)).collect()
    }

    /// Whether Redis clients may lose values of this database.
    #[must_use]
    pub fn covers(&self, db: u8, db0: Db0) -> bool {
        Cache::Database(db).resolved(db0).is_some_and(|cache| self.resolved(db0).contains(&cache))
    }
}

impl Cache {
    fn resolved(self, db0: Db0) -> Option<Self> {
        if self != Self::Database(0) {
            return Some(self);
        }
        match db0 {
            Db0::Quorum => Some(Self::QuorumKeys),
            Db0::Atomic => Some(self),
            Db0::Bundle => None,
        }
    }
}

impl FromStr for Cache {
    type Err = CacheError;

    fn from_str(text: &str) -> Result<Self, CacheError> {
        if text == "quorum" {
            return Ok(Self::QuorumKeys);
        }
        text.parse().ok().filter(|db| *db < DATABASES).map(Self::Database).ok_or(CacheError)
    }
}

impl fmt::Display for Cache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::QuorumKeys => f.write_str("quorum"),
            Self::Database(db) => write!(f, "{db}"),
        }
    }
}
