//! Finds registers and the keys of bundles in the read cache, for [`cached_reads`](super::cached_reads).
//!
//! Like a register, a bundle has one cache entry: the root of its B-tree, which serves the reads of all its keys. A
//! read that misses becomes a transaction. So does a read of an expired key, because the key's deletion must be
//! committed.

use dkvs_commands::transaction::{CachedOutcome, find_cached, run_cached};
use dkvs_commands::{Command, Reply};
use dkvs_core::register::bundle::bundle_key;
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::driver::Driver;
use crate::read::cache::entry::{CacheKey, Hit};
use crate::register::read::FETCH_STATE;
use crate::register::{PageMemory, RegisterDriver};

impl Driver {
    /// Looks a register up in the cache.
    #[must_use]
    pub fn find_register(&self, db: u8, key: &[u8]) -> Option<Hit> {
        let mut name = SmallVec::<[u8; 64]>::from_slice(&[db]);
        name.extend_from_slice(key);
        self.with_cache(|cache| cache.find(CacheKey::Register(&name)))?
    }

    /// Runs a read-only command that needs no clock on a cached register. `None` if the owners have to run it.
    #[must_use]
    pub fn run_on_hit(&self, hit: &Hit, command: &Command) -> Option<Reply> {
        match self.run_on(hit.register_state()?, command) {
            CachedOutcome::Done(reply) => Some(reply),
            CachedOutcome::PageMiss | CachedOutcome::OverBudget => None,
        }
    }

    /// Like [`run_on_hit`](Self::run_on_hit), for a key of a bundle. It looks up the bundle's root itself.
    #[must_use]
    pub fn run_in_cached_bundle(&self, db: u8, key: &[u8], command: &Command) -> Option<(Hit, Reply)> {
        let PageMemory { cache: pages, logs, .. } = self.registers().page_memory.get()?;
        let Some(mut hit) = self.find_register(db, &bundle_key(db)) else {
            self.bundle(db).fill_for_later();
            return None;
        };
        let value = find_cached(key, db, hit.register_state()?.value.as_ref(), pages, logs)?;
        if let Some(expires) = value.as_ref().and_then(|value| value.expires) {
            if expires <= self.wall_ms() {
                return None;
            }
            hit.expire_at(expires);
        }
        match run_cached(command, value.as_ref(), Some(pages)) {
            CachedOutcome::Done(reply) => Some((hit, reply)),
            CachedOutcome::PageMiss | CachedOutcome::OverBudget => None,
        }
    }
}

impl RegisterDriver {
    /// Counts a cache miss of a bundle's root. If the root is worth caching, reads it in the background.
    fn fill_for_later(self) {
        let driver = self.driver.clone();
        if driver.with_cache(|cache| cache.count_miss(CacheKey::Register(&self.name))) == Some(true)
            && driver.snapshot().ring.features().has_met()
            && let Some(memory) = driver.registers().page_memory.get()
            && let Some(permit) = memory.background_fetches.try_take(1)
        {
            driver.spawn(async move {
                let _permit = permit;
                if let Err(error) = self.read_since(Instant::now(), FETCH_STATE.clone()).await {
                    tracing::debug!(%error, "the root of a bundle cannot be read for the read cache");
                }
            });
        }
    }
}
