//! The settings of eviction: which keys are caches, whose values may be deleted early, and how large they may grow.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::causal::hlc::WallMs;
use crate::keyspace::Keyspace;
use crate::numbering::{self, ClosedDatabase, Numbering};

/// Keys whose values may be deleted before they expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cache {
    /// All quorum keys, including items.
    QuorumKeys,
    /// A database of Redis clients, by its number.
    Database(u8),
}

/// The settings of eviction. By default there are no caches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Eviction {
    /// The caches, which share the budget.
    pub caches: Vec<Cache>,
    /// The budget: the most bytes of live values that all caches together may hold on one server.
    pub bytes_max: u64,
}

/// How far a bundle has to shrink. Its keys are evicted in the order of their expiry, until either bound is reached.
///
/// Both bounds are absolute, so a goal evicts no more if several front ends pursue it, or one does so late.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EvictionGoal {
    /// The bytes that the bundle may keep.
    pub len_max: u64,
    /// Keys that expire after this time are kept, because other caches have values that should be evicted first.
    pub expires_by: WallMs,
}

/// A text that names no cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a cache is quorum, or the number of a database from 0 to 31 or from 100 to 116")]
pub struct CacheError;

impl Eviction {
    /// The keys of the caches.
    pub fn keyspaces(&self) -> impl Iterator<Item = Keyspace> {
        self.caches.iter().filter_map(|cache| match cache {
            Cache::QuorumKeys => Some(Keyspace::Quorum),
            Cache::Database(number) => numbering::keyspace(*number),
        })
    }

    /// Whether values of these keys may be evicted.
    #[must_use]
    pub fn covers(&self, keyspace: Keyspace) -> bool {
        self.keyspaces().any(|cache| cache == keyspace)
    }

    /// Fails if a cache is a closed database. Its number would later name the keys of another application.
    pub fn check_open(&self, numbering: Numbering) -> Result<(), ClosedDatabase> {
        self.keyspaces().try_for_each(|cache| numbering.check(cache))
    }
}

impl EvictionGoal {
    /// A goal that bounds only the size: any key with an expiry may be evicted to reach it.
    #[must_use]
    pub const fn of_len(len_max: u64) -> Self {
        Self { len_max, expires_by: WallMs::MAX }
    }

    /// Whether a bundle of `len` bytes should evict its next key, which expires at `expires`.
    #[must_use]
    pub fn evicts(self, len: u64, expires: WallMs) -> bool {
        len > self.len_max && expires <= self.expires_by
    }
}

impl FromStr for Cache {
    type Err = CacheError;

    fn from_str(text: &str) -> Result<Self, CacheError> {
        if text == "quorum" {
            return Ok(Self::QuorumKeys);
        }
        numbering::parse(text).map(Self::Database).map_err(|_| CacheError)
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
