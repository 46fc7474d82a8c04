//! Reads from the [read cache](crate::read::cache) in separate phases, so that a pipeline's hits share one wait.
//!
//! A front end first finds a [`Hit`], a cached result, for each read. It then waits for the barriers of all hits, and
//! confirms each hit. A *barrier* is a request that asks an owner which keys it has changed since the result was
//! cached.

use std::task::{Context, Poll};

use dkvs_core::quorum::scope::Scope;
use dkvs_core::register::Value;
use dkvs_net::Socket;

use crate::client::Client;
use crate::read::cache::ReadCacheConfig;
use crate::read::cache::entry::Hit;

#[doc(hidden)]
impl<S: Socket> Client<S> {
    /// Gives this client and its clones a read cache, unless they have one.
    pub fn enable_read_cache(&self, config: ReadCacheConfig) {
        self.core.enable_read_cache(config);
    }

    /// How many reads the cache has answered.
    #[must_use]
    pub fn read_cache_hits(&self) -> u64 {
        self.core.with_cache(|cache| cache.hits()).unwrap_or(0)
    }

    /// Ready once these hits need not wait for any more barriers.
    pub fn poll_barriers<'a>(&self, hits: impl IntoIterator<Item = &'a Hit>, cx: &Context<'_>) -> Poll<()> {
        self.core.poll_barriers(hits, cx)
    }

    /// Whether a hit is still valid, and so is the result of its read. Call this once, after the hit's barriers.
    #[must_use]
    pub fn confirm(&self, hit: &Hit) -> bool {
        self.core.confirm(hit)
    }

    /// Finds the key's [last write](crate::Got::last_write) in the cache. It is valid only once the hit is
    /// [confirmed](Self::confirm).
    #[must_use]
    pub fn find_last_write(
        &self,
        key: &[u8],
        n: Option<usize>,
        r: Option<usize>,
        scope: Option<Scope>,
    ) -> Option<(Hit, Option<Value>)> {
        let mut chosen = self.core.chosen(n, r, None);
        chosen.scope = scope.or(chosen.scope);
        let hit = self.core.find_get(key, &chosen)?;
        self.core.check_key(key).ok()?;
        let last_write = hit.got()?.last_write();
        Some((hit, last_write))
    }
}
