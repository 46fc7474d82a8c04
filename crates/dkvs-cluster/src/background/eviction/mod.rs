//! Eviction: keeps the caches of this server within their budget, by deleting the values that would expire first. Each
//! *pass* measures the caches, chooses such values, the *victims*, and deletes them.
//!
//! A *cache* here is stored data that `evict_from` names, not the replica's cache in memory.
//!
//! There is no LRU, because reads would have to write. A server cannot just drop its own copy either, since
//! anti-entropy would bring it back. So each eviction is an ordinary delete at all owners.
//!
//! The owners of a key usually choose it at about the same time, and the first owner that is up deletes it. The others
//! delete it only if it is still there a little later: that owner may have failed unnoticed, or be within its own
//! budget.
//!
//! The keys of [`bundles`] share the budget and the order, but front ends delete them.
//!
//! # Invariants
//! - Only values that belong to a cache and have an expiry are evicted.
//! - A delete replaces exactly what was chosen. A concurrent put survives, and readers see only its value: to them the
//!   delete looks like an expiry. In a key that merges, only concurrently added members survive, as after any other
//!   delete.

mod bundles;

pub(crate) mod metrics;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::keyspace::Keyspace;
use dkvs_replica::{ReplicaError, Seen, Victim};
use tokio::time::{Instant, sleep};

use self::bundles::CacheBundle;
use self::metrics::EvictionMetrics;
use crate::config::ServerConfig;
use crate::requests::coordinator::Coordinator;
use crate::requests::register::Registers;

const PAUSE: Duration = Duration::from_millis(200);

/// The pause while eviction is *stuck*: too little can be evicted to meet the budget. It is longer, because such a pass
/// reads all expiries.
const STUCK_PAUSE: Duration = Duration::from_secs(2);

/// How long this server waits for a value's first owner to evict it, before it does so itself.
const TAKEOVER_AFTER: Duration = Duration::from_secs(1);

/// Limits for one pass: the bytes that it chooses outside bundles, and its concurrent deletes.
const PASS_LEN_MAX: u64 = 16 << 20;
const DELETES_MAX: usize = 512;

pub(crate) struct Evictor {
    pub(crate) config: Rc<ServerConfig>,
    pub(crate) coordinator: Rc<Coordinator>,
    pub(crate) registers: Rc<Registers>,
    pub(crate) metrics: Arc<EvictionMetrics>,
}

/// The caches that are in effect.
struct Caches {
    /// The caches that store one record per key, unlike bundles.
    records: Vec<Keyspace>,
    bundles: Vec<u8>,
}

/// For each victim that is left to another owner, the time when this server began to wait.
type LeftToOthers = BTreeMap<Bytes, Instant>;

impl Evictor {
    /// Runs until dropped.
    pub(crate) async fn run(self) {
        let caches = self.caches();
        let mut left = LeftToOthers::new();
        loop {
            match self.pass(&caches, &mut left).await {
                // Skip the pause after a large pass, because eviction has to keep up with the writers.
                Ok(evicted_len) if evicted_len > PASS_LEN_MAX / 8 => continue,
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(%error, "cannot evict now");
                    self.registers.set_eviction_goals(BTreeMap::new());
                }
            }
            sleep(if self.metrics.is_stuck() { STUCK_PAUSE } else { PAUSE }).await;
        }
    }

    fn caches(&self) -> Caches {
        let caches = BTreeSet::from_iter(self.config.eviction.keyspaces());
        let bundles = caches.iter().filter_map(|cache| Some(cache.shared_register()?.db)).collect();
        let records = caches.into_iter().filter(|cache| cache.shared_register().is_none()).collect();
        Caches { records, bundles }
    }

    /// Sets the eviction goals of the bundles, the sizes to which they must shrink, and returns the victims outside
    /// bundles.
    async fn choose(&self, caches: &Caches) -> Result<Vec<Victim>, ReplicaError> {
        let replica = &self.coordinator.owners.replica;
        let bytes_max = self.config.eviction.bytes_max;
        let record_bytes = replica.cache_bytes(&caches.records).await?;
        let mut bundles = self.own_bundles(&caches.bundles).await;
        let bundle_bytes: u64 = bundles.iter().map(CacheBundle::len).sum();
        let excess = (record_bytes + bundle_bytes).saturating_sub(bytes_max);
        // The bundles whose expiries cannot be read here are left to their other owners.
        let unknown_bytes = self.read_runs(&mut bundles, excess).await;
        let excess = excess.saturating_sub(unknown_bytes);

        let wanted = excess.min(PASS_LEN_MAX);
        let has_majority = |name: &[u8]| self.registers.has_majority(name);
        let mut victims = if wanted == 0 {
            Vec::new()
        } else {
            replica.victims(&caches.records, wanted, &has_majority).await?
        };
        let shares = bundles::divide(excess, wanted, &mut victims, &bundles);
        self.registers.set_eviction_goals(shares.goals);

        let found = len_of(&victims) + shares.len;
        // Measure again, because other owners may have deleted values in the meantime.
        let bytes = replica.cache_bytes(&caches.records).await? + bundle_bytes;
        let stays_above = bytes.saturating_sub(found + unknown_bytes) > bytes_max;
        // A fast writer can supply enough victims for a whole pass even while the cache is stuck. So a full pass alone
        // does not clear the warning.
        self.metrics.note(bytes, stays_above && (found < wanted || self.metrics.is_stuck()));
        Ok(victims)
    }

    /// Chooses victims and deletes them. Returns the approximate number of bytes evicted.
    async fn pass(&self, caches: &Caches, left: &mut LeftToOthers) -> Result<u64, ReplicaError> {
        let mut victims = self.choose(caches).await?;
        let left_before = std::mem::take(left);
        victims.retain(|victim| {
            let since = left_before.get(&victim.name).copied().unwrap_or_else(Instant::now);
            let is_due = self.leads(victim) || since.elapsed() >= TAKEOVER_AFTER;
            if !is_due {
                // The victim's first owner has probably chosen it too, and one delete is enough.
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

    /// Whether this server is the victim's first owner that is up, and so deletes it without waiting.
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
