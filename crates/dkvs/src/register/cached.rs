//! Reads of registers that the [cache](crate::read::cache) may answer.
//!
//! An entry holds the register's state, and the front end runs each command on that. So all commands share one entry.
//! The command runs before its barriers are answered: if it lacks a page, it goes to the owners at once, and the page
//! is fetched for later reads.
//!
//! A bundle has one entry too, its root, which serves the reads of all its keys. A read that misses becomes a
//! transaction. So does that of an expired key, whose deletion must be committed.

use dkvs_commands::transaction::{CachedRun, find_cached, pages_to_cache, run_cached};
use dkvs_commands::{Command, Reply};
use dkvs_core::membership::features::BUNDLES_PROTOCOL;
use dkvs_core::register::bundle::bundle_key;
use dkvs_net::Socket;
use dkvs_proto::page::Descriptor;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::pages::reader::PageReader;
use super::read::FETCH_STATE;
use super::{Changed, RegisterCore};
use crate::client::Client;
use crate::client::core::ClientCore;
use crate::error::Error;
use crate::read::cache::entry::{CacheKey, Hit, RegisterState};

/// Reads fetch no pages of a larger collection. The cache would drop most of them before their next use.
const FETCHED_TREE_LEN_MAX: usize = 32 << 20;

impl<S: Socket> Client<S> {
    /// For a front end: looks a register up in the cache.
    #[doc(hidden)]
    #[must_use]
    pub fn find_register(&self, db: u8, key: &[u8]) -> Option<Hit> {
        self.core.find_register(db, key)
    }

    /// For a front end: the reply to a command that reads, and needs no time. `None` if the owners have to run it.
    #[doc(hidden)]
    #[must_use]
    pub fn run_on_hit(&self, hit: &Hit, command: &Command) -> Option<Reply> {
        match self.core.run_on(hit.register_state()?, command) {
            CachedRun::Done(reply) => Some(reply),
            CachedRun::PageMiss | CachedRun::OverBudget => None,
        }
    }

    /// For a front end: like [`run_on_hit`](Self::run_on_hit) for a key of a bundle, whose root it looks up itself.
    #[doc(hidden)]
    #[must_use]
    pub fn run_in_cached_bundle(&self, db: u8, key: &[u8], command: &Command) -> Option<(Hit, Reply)> {
        self.core.run_in_cached_bundle(db, key, command)
    }
}

impl ClientCore {
    fn run_in_cached_bundle(&self, db: u8, key: &[u8], command: &Command) -> Option<(Hit, Reply)> {
        let pages = &self.registers().page_memory.get()?.cache;
        let Some(mut hit) = self.find_register(db, &bundle_key(db)) else {
            self.register(db, bundle_key(db).to_vec()).fill_for_later();
            return None;
        };
        let value = find_cached(key, hit.register_state()?.value.as_ref(), pages)?;
        if let Some(expires) = value.as_ref().and_then(|value| value.expires) {
            if expires <= self.wall_ms() {
                return None;
            }
            hit.expire_at(expires);
        }
        match run_cached(command, value.as_ref(), Some(pages)) {
            CachedRun::Done(reply) => Some((hit, reply)),
            CachedRun::PageMiss | CachedRun::OverBudget => None,
        }
    }

    fn find_register(&self, db: u8, key: &[u8]) -> Option<Hit> {
        let mut name = SmallVec::<[u8; 64]>::from_slice(&[db]);
        name.extend_from_slice(key);
        self.with_cache(|cache| cache.find(CacheKey::Register(&name)))?
    }

    fn run_on(&self, state: &RegisterState, command: &Command) -> CachedRun {
        let pages = self.registers().page_memory.get().map(|memory| &memory.cache);
        run_cached(command, state.value.as_ref(), pages)
    }
}

impl RegisterCore {
    /// Runs a command that changes nothing: on the cache, on a state that fills it, or else at the owners.
    pub(super) async fn read_with_cache(&self, command: &Command) -> Result<Changed<Reply>, Error> {
        let began = Instant::now();
        if !command.needs_time() {
            let key = CacheKey::Register(&self.name);
            if let Some(hit) = self.client.with_cache(|cache| cache.find(key)).flatten()
                && let Some(ran) = hit.register_state().and_then(|state| self.run_here(state, command))
                && self.client.passes(&hit, began + self.timeout).await
            {
                return Ok(ran);
            }
            if self.client.with_cache(|cache| cache.count_miss(key)) == Some(true) {
                let decided = self.read_since(began, FETCH_STATE.clone()).await?;
                if let Reply::Whole(value) = decided.reply()?
                    && let Some(ran) =
                        self.run_here(&RegisterState { version: decided.version, value }, command)
                {
                    return Ok(ran);
                }
                self.client.with_cache(|cache| cache.penalize(key));
            }
        }
        let decided = self.read_since(began, self.client.encode_command(command)).await?;
        Ok(Changed { version: decided.version, result: decided.reply()? })
    }

    fn run_here(&self, state: &RegisterState, command: &Command) -> Option<Changed<Reply>> {
        match self.client.run_on(state, command) {
            CachedRun::Done(result) => return Some(Changed { version: state.version, result }),
            CachedRun::PageMiss => self.fetch_for_later(state, command),
            CachedRun::OverBudget => {}
        }
        None
    }

    /// Counts a miss of a bundle's root, and reads that in the background if it is worth caching.
    fn fill_for_later(self) {
        let client = self.client.clone();
        if client.with_cache(|cache| cache.count_miss(CacheKey::Register(&self.name))) == Some(true)
            && client.snapshot().ring.features().speaks(BUNDLES_PROTOCOL)
            && let Some(memory) = client.registers().page_memory.get()
            && let Some(permit) = memory.background_fetches.try_take(1)
        {
            client.spawn(async move {
                let _permit = permit;
                if let Err(error) = self.read_since(Instant::now(), FETCH_STATE.clone()).await {
                    tracing::debug!(%error, "the root of a bundle cannot be read for the read cache");
                }
            });
        }
    }

    fn fetch_for_later(&self, state: &RegisterState, command: &Command) {
        let Some(value) = &state.value else { return };
        if Descriptor::of(value).is_some_and(|descriptor| descriptor.root.len > FETCHED_TREE_LEN_MAX) {
            self.client.with_cache(|cache| cache.penalize(CacheKey::Register(&self.name)));
            return;
        }
        let Some(memory) = self.client.registers().page_memory.get() else { return };
        let Some(permit) = memory.background_fetches.try_take(1) else { return };
        let miss = pages_to_cache(command, value, &memory.cache);
        let mut reader = PageReader::new(self.clone(), Some(value));
        self.client.spawn(async move {
            let _permit = permit;
            if let Err(error) = reader.fetch(miss).await {
                tracing::debug!(%error, "pages for the read cache cannot be fetched");
            }
        });
    }
}
