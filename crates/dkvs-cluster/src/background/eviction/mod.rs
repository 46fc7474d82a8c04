//! Eviction: keeps the caches of this server within their budget, by deleting the values that would expire first.
//!
//! A *cache* here is stored data that `evict_from` names, not the replica's cache in memory.
//!
//! There is no LRU, because reads would have to write. A server cannot just drop its own copy either, since
//! anti-entropy would bring it back. So each eviction is an ordinary delete at all owners.
//!
//! The owners of a key usually choose it at about the same time, and the first one that is up deletes it. The
//! others do so only if it stays: that owner may have failed unnoticed, or be within its own budget.
//!
//! # Invariants
//! - Only values with an expiry go, and only those of the caches.
//! - A delete replaces exactly what was chosen. A concurrent put stays, and readers see it alone: to them the delete is
//!   an expiry. Of a key that merges, only new members stay, as after any other delete.

pub(crate) mod metrics;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::eviction::Cache;
use dkvs_replica::{ReplicaError, Seen, Victim};
use tokio::time::{Instant, sleep};

use self::metrics::EvictionMetrics;
use crate::config::ServerConfig;
use crate::requests::coordinator::Coordinator;
use crate::requests::register::Registers;

const PAUSE: Duration = Duration::from_millis(200);

/// The pause while too little can be evicted. It is longer, because such a pass reads all expiries.
const STUCK_PAUSE: Duration = Duration::from_secs(2);

/// How long a value is left to its first owner.
const TAKEOVER_AFTER: Duration = Duration::from_secs(1);

/// The most bytes that one pass chooses, and the deletes that it has under way.
const PASS_LEN_MAX: u64 = 16 << 20;
const DELETES_MAX: usize = 512;

pub(crate) struct Evictor {
    pub(crate) config: Rc<ServerConfig>,
    pub(crate) coordinator: Rc<Coordinator>,
    pub(crate) registers: Rc<Registers>,
    pub(crate) metrics: Arc<EvictionMetrics>,
}

/// Since when each value has been left to another owner.
type LeftToOthers = BTreeMap<Bytes, Instant>;

impl Evictor {
    /// Runs until dropped.
    pub(crate) async fn run(self) {
        let caches = self.caches();
        let mut left = LeftToOthers::new();
        loop {
            match self.pass(&caches, &mut left).await {
                // It has to keep up with the writers.
                Ok(evicted_len) if evicted_len > PASS_LEN_MAX / 8 => continue,
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "cannot evict now"),
            }
            sleep(if self.metrics.is_stuck() { STUCK_PAUSE } else { PAUSE }).await;
        }
    }

    /// The caches by the kind of their keys. While a new `redis_db0` is rolled out, database 0 is left out, because it
    /// still holds keys that the operator did not mean as a cache.
    fn caches(&self) -> Vec<Cache> {
        let db0 = self.coordinator.owners.peers.ring.features().decode().redis_db0;
        let mut eviction = self.config.eviction.clone();
        if self.config.redis_db0.is_some_and(|own| own != db0) {
            eviction.caches.retain(|cache| *cache != Cache::Database(0));
        }
        eviction.resolved(db0)
    }

    /// Returns about how many bytes it has evicted.
    async fn pass(&self, caches: &[Cache], left: &mut LeftToOthers) -> Result<u64, ReplicaError> {
        let replica = &self.coordinator.owners.replica;
        let bytes_max = self.config.eviction.bytes_max;
        let wanted = replica.cache_bytes(caches).await?.saturating_sub(bytes_max).min(PASS_LEN_MAX);
        let has_majority = |name: &[u8]| self.registers.has_majority(name);
        let mut victims =
            if wanted == 0 { Vec::new() } else { replica.victims(caches, wanted, &has_majority).await? };
        let found = len_of(&victims);
        // Other owners may have deleted some meanwhile.
        let bytes = replica.cache_bytes(caches).await?;
        let stays_above = bytes.saturating_sub(found) > bytes_max;
        // A fast writer can fill a pass of a stuck cache too, so that alone does not end the warning.
        self.metrics.note(bytes, stays_above && (found < wanted || self.metrics.is_stuck()));

        let left_before = std::mem::take(left);
        victims.retain(|victim| {
            let since = left_before.get(&victim.name).copied().unwrap_or_else(Instant::now);
            let is_due = self.leads(victim) || since.elapsed() >= TAKEOVER_AFTER;
            if !is_due {
                // Its first owner has probably chosen it too, and one delete is enough.
                left.insert(victim.name.clone(), since);
            }
            is_due
        });
        let mut evicted_len = 0;
        for some in victims.chunks(DELETES_MAX) {
            let evicted = self.coordinator.evict(some).await + self.registers.evict(some).await;
            self.metrics.evicted.fetch_add(evicted, Relaxed);
            self.config.evicted_keys.fetch_add(evicted, Relaxed);
            evicted_len += len_of(some) * evicted / some.len() as u64;
        }
        Ok(evicted_len)
    }

    fn leads(&self, Victim { name, seen, .. }: &Victim) -> bool {
        match seen {
            Seen::Record { .. } => self.coordinator.is_first_owner(name),
            Seen::Version(_) => self.registers.is_proposer(name),
        }
    }
}

fn len_of(victims: &[Victim]) -> u64 {
    victims.iter().map(|victim| victim.len).sum()
}
