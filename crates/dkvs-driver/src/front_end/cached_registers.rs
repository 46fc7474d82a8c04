//! Finds registers in the read cache, for [`cached_reads`](super::cached_reads).

use dkvs_commands::transaction::CachedOutcome;
use dkvs_commands::{Command, Reply};
use smallvec::SmallVec;

use crate::driver::Driver;
use crate::read::cache::entry::{CacheKey, Hit};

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
}
