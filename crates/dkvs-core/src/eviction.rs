//! The settings of eviction: which keys are caches, whose values may be deleted early, and how large they may grow.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::causal::hlc::WallMs;
use crate::membership::features::Db0;
use crate::register::bundle::BUNDLES;

/// Keys whose values may be deleted before they expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cache {
    /// All quorum keys, including items.
    QuorumKeys,
    /// A database of Redis clients.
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
#[error("a cache is quorum, or the number of a database from 0 to 31")]
pub struct CacheError;

impl Eviction {
    /// The caches, with database 0 replaced by the keys that it is an alias for in the mode `db0`. Each database in the
    /// result holds registers, or is a bundle.
    #[must_use]
    pub fn resolved(&self, db0: Db0) -> Vec<Cache> {
        self.caches.iter().map(|cache| cache.resolved(db0)).collect()
    }

    /// Like [`resolved`](Self::resolved), for a server whose `redis_db0` is `setting`, while the cluster's mode is
    /// `db0`. If the two differ, a new setting is being rolled out. Then database 0 is left out, because it still holds
    /// keys that the operator did not mean as a cache.
    #[must_use]
    pub fn in_effect(&self, db0: Db0, setting: Option<Db0>) -> Vec<Cache> {
        let is_rolled_out = setting.is_none_or(|setting| setting == db0);
        let caches = self.caches.iter().filter(|cache| is_rolled_out || **cache != Cache::Database(0));
        caches.map(|cache| cache.resolved(db0)).collect()
    }

    /// Whether Redis clients may lose values of this database.
    #[must_use]
    pub fn covers(&self, db: u8, db0: Db0) -> bool {
        self.resolved(db0).contains(&Cache::Database(db).resolved(db0))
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

impl Cache {
    fn resolved(self, db0: Db0) -> Self {
        if self != Self::Database(0) {
            return self;
        }
        match db0 {
            Db0::Quorum => Self::QuorumKeys,
            Db0::Atomic => self,
            Db0::Bundle => Self::Database(BUNDLES.start),
        }
    }
}

impl FromStr for Cache {
    type Err = CacheError;

    fn from_str(text: &str) -> Result<Self, CacheError> {
        if text == "quorum" {
            return Ok(Self::QuorumKeys);
        }
        text.parse().ok().filter(|db| *db < BUNDLES.end).map(Self::Database).ok_or(CacheError)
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
