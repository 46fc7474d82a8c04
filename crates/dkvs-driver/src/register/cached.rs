//! Reads of registers that the [cache](crate::read::cache) may answer.
//!
//! An entry holds the register's state, and the front end runs each command on that. So all commands share one entry.
//! The command runs before the owners have confirmed the entry. If it lacks a page of a large collection, it can thus
//! go to the owners at once, and the page is fetched for later reads.

use dkvs_commands::transaction::{CachedOutcome, pages_to_cache, run_cached};
use dkvs_commands::{Command, Reply};
use dkvs_proto::page::Descriptor;
use tokio::time::Instant;

use super::pages::reader::PageReader;
use super::read::FETCH_STATE;
use super::{Changed, RegisterDriver};
use crate::driver::Driver;
use crate::error::Error;
use crate::read::cache::entry::{CacheKey, RegisterState};

/// The largest collection whose pages reads fetch into the cache. Most pages of a larger one would be evicted before
/// their next use.
const FETCHED_TREE_LEN_MAX: usize = 32 << 20;

impl Driver {
    pub(crate) fn run_on(&self, state: &RegisterState, command: &Command) -> CachedOutcome {
        let pages = self.registers().page_memory.get().map(|memory| &memory.cache);
        run_cached(command, state.value.as_ref(), pages)
    }
}

impl RegisterDriver {
    /// Runs a read-only command: on the cached state if possible, otherwise on a state that is fetched to fill the
    /// cache, otherwise at the owners.
    pub async fn read_with_cache(&self, command: &Command) -> Result<Changed<Reply>, Error> {
        let began = Instant::now();
        // A command that depends on the current time has to run at the owners, by their clock.
        if !command.needs_time() {
            let key = CacheKey::Register(&self.name);
            if let Some(hit) = self.driver.with_cache(|cache| cache.find(key)).flatten()
                && let Some(ran) = hit.register_state().and_then(|state| self.run_here(state, command))
                && self.driver.passes(&hit, began + self.timeout).await
            {
                return Ok(ran);
            }
            if self.driver.with_cache(|cache| cache.count_miss(key)) == Some(true) {
                let decided = self.read_since(began, FETCH_STATE.clone()).await?;
                if let Reply::Whole(value) = decided.reply()?
                    && let Some(ran) =
                        self.run_here(&RegisterState { version: decided.version, value }, command)
                {
                    return Ok(ran);
                }
                self.driver.with_cache(|cache| cache.penalize(key));
            }
        }
        let decided = self.read_since(began, command.encode()).await?;
        Ok(Changed { version: decided.version, result: decided.reply()? })
    }

    fn run_here(&self, state: &RegisterState, command: &Command) -> Option<Changed<Reply>> {
        match self.driver.run_on(state, command) {
            CachedOutcome::Done(result) => return Some(Changed { version: state.version, result }),
            CachedOutcome::PageMiss => self.fetch_for_later(state, command),
            CachedOutcome::OverBudget => {}
        }
        None
    }

    fn fetch_for_later(&self, state: &RegisterState, command: &Command) {
        let Some(value) = &state.value else { return };
        if Descriptor::of(value).is_some_and(|descriptor| descriptor.root.len > FETCHED_TREE_LEN_MAX) {
            self.driver.with_cache(|cache| cache.penalize(CacheKey::Register(&self.name)));
            return;
        }
        let Some(memory) = self.driver.registers().page_memory.get() else { return };
        let Some(permit) = memory.background_fetches.try_take(1) else { return };
        let miss = pages_to_cache(command, value, &memory.cache);
        let mut reader = PageReader::new(self.clone(), Some(value));
        self.driver.spawn(async move {
            let _permit = permit;
            if let Err(error) = reader.fetch(miss).await {
                tracing::debug!(%error, "pages for the read cache cannot be fetched");
            }
        });
    }
}
