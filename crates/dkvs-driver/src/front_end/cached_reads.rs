//! Reads from the [read cache](crate::read::cache) in separate phases, so that a pipeline's hits share one wait.
//!
//! A front end first finds a [`Hit`], a cached result, for each read. It then waits for the barriers of all hits, and
//! confirms each hit. A *barrier* is a request that asks an owner which keys it has changed since the result was
//! cached.

use dkvs_core::register::Value;

use crate::driver::Driver;
use crate::read::cache::entry::Hit;
use crate::routing::snapshot::Chosen;

impl Driver {
    /// How many reads the cache has answered.
    #[must_use]
    pub fn read_cache_hits(&self) -> u64 {
        self.with_cache(|cache| cache.hits()).unwrap_or(0)
    }

    /// Finds the key's last write in the cache. It is valid only once the hit is
    /// [confirmed](Self::confirm).
    #[must_use]
    pub fn find_last_write(&self, key: &[u8], asked: Chosen) -> Option<(Hit, Option<Value>)> {
        let mut chosen = self.chosen(asked.n, asked.r, None);
        chosen.scope = asked.scope.or(chosen.scope);
        let hit = self.find_get(key, &chosen)?;
        self.check_key(key).ok()?;
        let last_write = hit.got()?.last_write();
        Some((hit, last_write))
    }
}
