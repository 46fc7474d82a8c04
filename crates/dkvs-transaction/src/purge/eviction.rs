//! Keeps the bundles that are caches within their size. The [purges](crate::purge), which are transactions of the front
//! end's own, delete the keys. This file gives them their [goals](EvictionGoal), and renews these in periodic *polls*:
//!
//! | goal | comes from | evicts |
//! |---|---|---|
//! | the bundle alone fits the budget, and stays clear of its own limit | the settings | any key with an expiry |
//! | all caches of an owner fit its budget | that owner, who is asked in each poll | only keys that expire before the values of its other caches |
//!
//! A writer that has made its bundle grow pursues the goals itself, so eviction alternates with the writes. For a
//! bundle that nobody writes, the front end on duty begins the purges, and so do those of the owners.

use std::sync::Arc;
use std::time::Duration;

use dkvs_commands::transaction::chunks_added;
use dkvs_core::eviction::{Eviction, EvictionGoal};
use dkvs_core::keyspace::{Keyspace, RegisterName};
use dkvs_core::register::bundle::BUNDLES;
use dkvs_proto::page::Descriptor;
use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, timeout};

use crate::Transactions;
use crate::jobs::PurgeBacklog;

/// The pause between two polls. It matches the pause between an owner's eviction passes.
const PAUSE: Duration = Duration::from_millis(200);

/// In a large cluster it may take long to notice that the front end on duty is down. So those of the owners also check,
/// once in this many polls.
const POLLS_PER_TAKEOVER: usize = 5;

/// How long a poll waits for an owner's goal.
const ASKING_MAX: Duration = Duration::from_millis(400);

/// After this time a poll begins no further purge, because its goals are stale.
const POLL_MAX: Duration = Duration::from_secs(1);

/// After a commit has grown a cache, its front end evicts this many times as much, so that a backlog shrinks.
const DEBT_FACTOR: usize = 2;

/// How long `INFO` waits for the size of a bundle. Many clients send it first, so it must not wait out an outage.
const MEASURING_MAX: Duration = Duration::from_millis(250);

/// What all threads of a front end know of the sizes of the bundles.
pub struct BundleSizes {
    eviction: Eviction,
    states: [Mutex<BundleState>; BUNDLES.end as usize],
}

/// The bytes of a bundle, as `INFO` has found them.
#[derive(Clone, Copy, Default)]
pub struct BundleLen {
    /// The last known size.
    pub last: u64,
    /// The largest known size.
    pub peak: u64,
}

#[derive(Default)]
struct BundleState {
    /// The goals of the bundle's owners, as of the last poll.
    goals: Vec<EvictionGoal>,
    /// The size to which this front end has grown the bundle since the last poll.
    grown_len: Option<u64>,
    measured: BundleLen,
}

impl BundleSizes {
    /// Begins with the server's settings for eviction.
    pub fn new(eviction: Eviction) -> Arc<Self> {
        Arc::new(Self { eviction, states: std::array::from_fn(|_| Mutex::default()) })
    }

    fn state(&self, db: u8) -> MutexGuard<'_, BundleState> {
        self.states[usize::from(db)].lock()
    }
}

impl Transactions {
    /// The size beyond which a bundle refuses to grow.
    pub fn bundle_len_max(&self) -> u64 {
        self.page_memory.limits().bundle_len_max() as u64
    }

    /// The size beyond which a bundle that is a cache evicts, whatever the other caches hold. It is at most two thirds
    /// of the bundle's limit. So eviction begins before the owners report the bundle as nearly full, at three quarters,
    /// and before the bundle refuses new jobs to keep space for workers.
    pub fn cache_len_max(&self) -> u64 {
        self.bundle_sizes.eviction.bytes_max.min(self.bundle_len_max() / 3 * 2)
    }

    /// Reads the size of a bundle. In an outage it returns the last known size.
    pub async fn measure(&self, bundle: &RegisterName) -> BundleLen {
        let opened = timeout(MEASURING_MAX, self.cluster.register_named(bundle, None).open()).await;
        let measured = &mut self.bundle_sizes.state(bundle.db).measured;
        if let Ok(Ok(opened)) = opened {
            measured.last = len_of(opened.slot.value.as_ref().and_then(Descriptor::of));
            measured.peak = measured.peak.max(measured.last);
        }
        *measured
    }

    /// Evicts from the bundles that are caches. Returns only if the settings name no such bundle.
    pub async fn evict_in_background(self: Arc<Self>) {
        let bundles = BUNDLES.filter(|db| self.bundle_sizes.eviction.covers(Keyspace::Bundle(*db)));
        join_all(bundles.map(|db| self.keep_evicting(db))).await;
    }

    /// Whether a register is a bundle that is a cache.
    pub(crate) fn evicts_from(&self, name: &RegisterName) -> bool {
        name.is_bundle() && self.bundle_sizes.eviction.covers(name.keyspace())
    }

    /// The goals of a register's next purge. It has none unless it is a cache.
    pub(crate) fn eviction_goals(&self, name: &RegisterName) -> Vec<EvictionGoal> {
        if !self.evicts_from(name) {
            return Vec::new();
        }
        let mut goals = self.bundle_sizes.state(name.db).goals.clone();
        goals.push(EvictionGoal::of_len(self.cache_len_max()));
        goals
    }

    /// Records a commit to a cache. Returns how many *chunks*, bounded groups of keys, to purge after it, to keep pace
    /// with what it has added.
    pub(crate) fn note_growth(
        &self,
        name: &RegisterName,
        before: Option<Descriptor>,
        after: Descriptor,
    ) -> usize {
        let len = len_of(Some(after));
        if len <= len_of(before) {
            return 0;
        }
        self.bundle_sizes.state(name.db).grown_len = Some(len);
        let chunks = chunks_added(before, after, self.page_memory.limits());
        // A small batch need not wait, because each background purge frees more than such a batch adds.
        if chunks <= 1 || self.eviction_goals(name).iter().all(|goal| len <= goal.len_max) {
            return 0;
        }
        DEBT_FACTOR * chunks
    }

    async fn keep_evicting(self: &Arc<Self>, db: u8) {
        let name = RegisterName::of_bundle(db);
        for poll in 0.. {
            sleep(PAUSE).await;
            let grown_len = self.bundle_sizes.state(db).grown_len.take();
            let looks = self.evicts_from(&name) && (grown_len.is_some() || self.has_eviction_duty(db, poll));
            let goals = if looks { self.cluster.eviction_goals(db, ASKING_MAX).await } else { Vec::new() };
            let mut has_more = !goals.is_empty() || grown_len > Some(self.cache_len_max());
            self.bundle_sizes.state(db).goals = goals;
            let began = Instant::now();
            while has_more && began.elapsed() < POLL_MAX {
                has_more = self.purge_behind(&name, true).await != PurgeBacklog::Nothing;
            }
        }
    }

    /// Whether this front end must check, in this poll, a bundle that it has not written.
    fn has_eviction_duty(&self, db: u8, poll: usize) -> bool {
        self.is_on_duty(db) || poll.is_multiple_of(POLLS_PER_TAKEOVER) && self.is_at_owner(db)
    }

    fn is_at_owner(&self, db: u8) -> bool {
        let ring = self.cluster.ring();
        let owners = self.cluster.bundle_owners(db);
        let own = self.cluster.own_servers();
        own.iter().filter_map(|name| ring.servers().position(name)).any(|server| owners.contains(&server))
    }
}

fn len_of(bundle: Option<Descriptor>) -> u64 {
    bundle.map_or(0, |bundle| bundle.flat_len as u64)
}
