//! Stops an import that follows before it copies the loss of most keys, because DKVS may then have the only copy.
//!
//! The cause does not matter: a restart without persistence, a flush, a replica's sync with an empty master, or a
//! script that deletes.

use super::sides::Sides;
use crate::error::Error;
use crate::terminal::{counted, grouped};

/// Fewer keys than this may come and go by single commands, as the jobs of a queue do.
const FEW_KEYS: u64 = 100;

/// The number of keys in the databases that move.
#[derive(Clone)]
pub(super) struct Stock {
    keys: u64,
    /// Those among them that have an expiry.
    expiring: u64,
    /// The keys that had expired by then in any database, and the processes that have counted them.
    expired: u64,
    counted_by: String,
}

impl Stock {
    /// The stock at the last refresh of the sources.
    pub(super) fn of(Sides { sources, routes, .. }: &Sides<'_>) -> Self {
        let sum = |name| {
            sources.sum(|info| routes.iter().map(|route| info.of_database(route.in_redis, name)).sum())
        };
        Self {
            keys: sum("keys"),
            expiring: sum("expires"),
            expired: sources.count("expired_keys"),
            counted_by: sources.all.iter().filter_map(|source| source.counting().text("run_id")).collect(),
        }
    }

    pub(super) fn is_few(&self) -> bool {
        self.keys < FEW_KEYS
    }

    /// Leaves out keys whose loss is no sign of an accident.
    pub(super) fn excuse(&mut self, keys: u64) {
        self.keys = self.keys.saturating_sub(keys);
    }

    pub(super) fn limit_to(&mut self, keys: u64) {
        self.keys = self.keys.min(keys);
    }

    /// Becomes the greater of this stock and a `later` one.
    pub(super) fn raise(&mut self, later: Self) {
        *self = Self { keys: self.unexpired_at(&later).max(later.keys), ..later };
    }

    /// Fails if less than half of this stock is left `now`.
    pub(super) fn check(&self, now: &Self) -> Result<(), Error> {
        let had = self.unexpired_at(now);
        if 2 * now.keys >= had {
            return Ok(());
        }
        Err(Error::NotChanged(format!(
            "Redis has {} where it had {}, so DKVS keeps the keys that it still has, without the last changes. If \
             Redis should have lost them, as when a queue is worked off, import again with --yes",
            counted(now.keys, "key"),
            grouped(had)
        )))
    }

    /// Keys that expire are no loss, because they expire in DKVS too.
    fn unexpired_at(&self, later: &Self) -> u64 {
        let expired =
            if later.counted_by == self.counted_by { later.expired.saturating_sub(self.expired) } else { 0 };
        self.keys.saturating_sub(expired.min(self.expiring.saturating_sub(later.expiring)))
    }
}
