//! A front end's cache of the results of quorum reads.
//!
//! An owner that has not changed a key would give the same answer again. So the front end only asks the owners of an
//! entry which keys they have changed. One such request, a `barrier`, serves all reads that have arrived before it is
//! sent, like the read index of Raft (Ongaro 2014, §6.4).
//!
//! ```text
//!   GET a, GET b ──> cache ──> barrier to A: since 4711? ──> now 4713; changed: b, x
//!                          └─> barrier to B: since 902?  ──> now 903; changed: b
//!                    the cache answers for a, and an ordinary read for b
//! ```
//! A hit is thus equivalent to an ordinary read of the same quorum. Entries have no lease, and no writer waits for a
//! reader. An ordinary read whose result is to be cached is a *fill*. An owner's *feed* is the unbroken series of
//! changes that it has reported.
//!
//! Invariants:
//! 1. A hit waits for a barrier to each owner of its entry. These barriers are sent after the read arrived.
//! 2. A hit is valid only if its entry is still cached afterwards.
//! 3. An entry is valid only if the `feed` of each owner has had no gap since before the entry's read was sent.
//! 4. A fill begins with a placeholder. A change of the key removes that too, and the fill is then dropped.
//! 5. A hit is valid only if no owner's clock has reached the expiry of its value.
//!
//! `ReadCache` sends nothing: `barrier.rs` does that for it. `gets.rs` and `register/cached.rs` answer reads from it.
//! `payoff.rs` decides what is worth caching, and no guarantee depends on that.

mod barrier;
pub mod entry;
mod feed;
mod gets;
mod payoff;
mod table;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::bundle::is_bundle;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::Level;
use dkvs_proto::message::barrier::ChangesSince;
use tokio::time::Instant;

use self::entry::{CacheEntry, CacheKey, Cached, Fill, Hit};
use self::feed::{Feed, SentBarrier};
use self::payoff::Payoff;
use self::table::{Content, Table};
use crate::routing::snapshot::Snapshot;

/// The age at which an entry is read anew. An entry stays tied to the owners that answered its fill, which may have
/// been far ones during an outage.
const AGE_MAX: Duration = Duration::from_secs(60);

/// The settings of a read cache.
#[derive(Clone, Copy, Debug)]
pub struct ReadCacheConfig {
    /// Its budget in bytes.
    pub len_max: usize,
    /// For tests: whether to cache even where that does not pay.
    pub is_eager: bool,
}

impl Default for ReadCacheConfig {
    fn default() -> Self {
        Self { len_max: 32 << 20, is_eager: false }
    }
}

pub(crate) struct ReadCache {
    table: Table,
    payoff: Payoff,
    snapshot: Arc<Snapshot>,
    /// One feed for each server of the snapshot. Empty if the cluster does not support barriers yet.
    feeds: Vec<Feed>,
    /// A logical clock, which orders the beginnings of fills and of feeds.
    clock: u64,
    /// The number of the next *batch*: the barriers that are sent together.
    batch: u64,
    /// The owners that get a barrier in the next batch.
    wanted: Vec<ServerIndex>,
    has_sender: bool,
    /// When the last barrier was answered. Reads use this as the current time, which saves a call to the clock.
    heard_at: Instant,
    hits: u64,
}

/// Reads.
impl ReadCache {
    pub(crate) fn new(config: ReadCacheConfig, seed: u64, snapshot: Arc<Snapshot>) -> Self {
        let mut cache = Self {
            table: Table::new(config.len_max, seed),
            payoff: Payoff::new(config.is_eager),
            snapshot: snapshot.clone(),
            feeds: Vec::new(),
            clock: 0,
            batch: 1,
            wanted: Vec::new(),
            has_sender: false,
            heard_at: Instant::now(),
            hits: 0,
        };
        cache.follow(snapshot);
        cache
    }

    pub(crate) fn is_active(&self) -> bool {
        !self.feeds.is_empty() && !self.payoff.is_paused()
    }

    /// Looks a key up, and adds the owners of its entry to the next batch of barriers.
    pub(crate) fn find(&mut self, key: CacheKey<'_>) -> Option<Hit> {
        if !self.is_active() {
            return None;
        }
        let entry = self.usable_entry(key)?.clone();
        // A hit would have to wait for an owner that is late, whereas an ordinary read can ask another.
        if self.feeds_of(&entry).any(Feed::is_late) {
            return None;
        }
        // The next barrier reports these hits for the owner's metrics. Commands on a bundle are left out, because their
        // front end counts them.
        if !matches!(key, CacheKey::Register(name) if is_bundle(name)) {
            for (rank, owner) in entry.owners.iter().enumerate() {
                self.feeds[owner.as_usize()].count_get(rank == 0);
            }
        }
        entry.owners.iter().for_each(|owner| self.want(*owner));
        Some(Hit { expires: entry.expires, entry, batch: self.batch })
    }

    /// Ready once each of the hit's barriers is answered, late or no longer needed.
    pub(crate) fn poll_barriers(&mut self, hit: &Hit, cx: &Context<'_>) -> Poll<()> {
        if !self.is_followed(&hit.entry) {
            return Poll::Ready(());
        }
        // The farthest owner comes first, so that the read is usually woken only once.
        for owner in hit.entry.owners.iter().rev() {
            std::task::ready!(self.feeds[owner.as_usize()].poll_batch(hit.batch, cx));
        }
        Poll::Ready(())
    }

    /// Whether the hit is still valid, and so is the result of its read.
    pub(crate) fn confirm(&mut self, Hit { entry, batch, expires }: &Hit) -> bool {
        if entry.is_removed.load(Ordering::Relaxed)
            || !self.is_followed(entry)
            || !self.is_before(*expires, entry)
        {
            self.table.penalize(entry.hash, self.payoff.penalty());
            return false;
        }
        if !self.feeds_of(entry).all(|feed| feed.has_passed(*batch)) {
            return false;
        }
        self.payoff.count_hit();
        self.hits += 1;
        true
    }

    /// Notes that the cache has cost a read of this key a further round trip.
    pub(crate) fn penalize(&mut self, key: CacheKey<'_>) {
        self.table.penalize(key.hash(), self.payoff.penalty());
    }

    pub(crate) fn hits(&self) -> u64 {
        self.hits
    }

    pub(crate) fn level(&self) -> Level {
        self.table.level()
    }

    fn usable_entry(&self, key: CacheKey<'_>) -> Option<&Arc<CacheEntry>> {
        let entry = self.table.get_for_hit(key.hash())?;
        let is_usable = entry.is_for(key)
            && self.heard_at < entry.renew_at
            && self.is_followed(entry)
            && self.is_before(entry.expires, entry);
        if is_usable { Some(entry) } else { None }
    }

    /// Whether the owners' feeds cover all changes since the entry's read.
    fn is_followed(&self, entry: &CacheEntry) -> bool {
        let feed = |owner: &ServerIndex| self.feeds.get(owner.as_usize());
        entry.owners.iter().all(|owner| feed(owner).is_some_and(|feed| feed.covers(entry.began)))
    }

    /// Whether none of the entry's owners has reached this time.
    fn is_before(&self, time: WallMs, entry: &CacheEntry) -> bool {
        self.feeds_of(entry).all(|feed| feed.time_for(entry).is_some_and(|now| now < time))
    }

    /// The feeds of the entry's owners. The entry must be [followed](Self::is_followed).
    fn feeds_of(&self, entry: &CacheEntry) -> impl Iterator<Item = &Feed> {
        entry.owners.iter().map(|owner| &self.feeds[owner.as_usize()])
    }

    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }
}

/// Fills.
impl ReadCache {
    /// Counts a read that the cache has not answered. Returns whether that read should fill it.
    pub(crate) fn count_miss(&mut self, key: CacheKey<'_>) -> bool {
        if self.feeds.is_empty() || !key.is_short() {
            return false;
        }
        if !self.payoff.is_paused() && !self.table.repay(key.hash()) {
            // The key has wasted too many fills, and is not cached for now. Its miss is not counted towards a pause of
            // the whole cache, which would save nothing for this key.
            return false;
        }
        if self.is_active() && self.usable_entry(key).is_some() {
            // The entry is valid, and only this command cannot use it. Counting a miss could pause the cache, and cost
            // other keys their hits.
            return false;
        }
        self.payoff.count_miss();
        self.is_active()
    }

    /// Starts a fill. Call this before the read is sent, with the snapshot that names its owners.
    pub(crate) fn begin_fill(&mut self, snapshot: &Snapshot, key: CacheKey<'_>) -> Option<Fill> {
        if !std::ptr::eq(snapshot, &*self.snapshot) || self.feeds.is_empty() {
            return None;
        }
        let hash = key.hash();
        // Concurrent fills share a placeholder. Otherwise each would invalidate the previous one, and a hot key would
        // never be cached.
        if let Some(&Content::Placeholder { began }) = self.table.get(hash) {
            return Some(Fill::new(key, hash, began));
        }
        let began = self.tick();
        self.table.set(hash, Content::Placeholder { began });
        Some(Fill::new(key, hash, began))
    }

    /// Stores what `owners` have agreed on, unless the key has changed meanwhile. `cached` is `None` if the result
    /// cannot be cached.
    pub(crate) fn end_fill(
        &mut self,
        fill: Fill,
        owners: &[ServerIndex],
        are_near: bool,
        cached: Option<Cached>,
    ) {
        if !matches!(self.table.get(fill.hash), Some(Content::Placeholder { began }) if *began == fill.began)
        {
            return;
        }
        let cached = cached.filter(|_| are_near || self.payoff.allows_far_owners());
        let Some(cached) = cached else { return self.table.penalize(fill.hash, payoff::UNFIT_PENALTY) };
        let entry = fill.into_entry(owners, cached, Instant::now() + AGE_MAX);
        for &owner in owners {
            if self.feeds.get(owner.as_usize()).is_some_and(|feed| feed.time_for(&entry).is_none()) {
                // The answer to this barrier starts the owner's feed, so that a later fill is valid.
                self.want(owner);
            }
        }
        self.table.set(entry.hash, Content::Entry(Arc::new(entry)));
    }
}

/// Barriers.
impl ReadCache {
    /// Adopts a new snapshot. This invalidates all entries, because it may have other owners and quorums.
    pub(crate) fn follow(&mut self, snapshot: Arc<Snapshot>) {
        let began = self.tick();
        let has_barriers = snapshot.ring.features().has_met();
        let servers = if has_barriers { snapshot.ring.servers().len() } else { 0 };
        self.feeds = (0..servers).map(|_| Feed::new(began)).collect();
        self.wanted.clear();
        self.snapshot = snapshot;
    }

    /// Returns true once for each batch: the caller then spawns a task that calls [`take_batch`](Self::take_batch).
    pub(crate) fn needs_sender(&mut self) -> bool {
        !self.wanted.is_empty() && !std::mem::replace(&mut self.has_sender, true)
    }

    /// The barriers to send. Reads that arrive from now on wait for the next ones.
    pub(crate) fn take_batch(&mut self) -> Vec<SentBarrier> {
        let batch = self.batch;
        self.batch += 1;
        self.has_sender = false;
        let barrier = |owner: ServerIndex| self.feeds[owner.as_usize()].send(&self.snapshot, owner, batch);
        self.wanted.drain(..).map(barrier).collect()
    }

    /// Releases the reads that wait for this late barrier, so that they become ordinary reads.
    pub(crate) fn note_late(&mut self, sent: &SentBarrier) {
        if let Some(feed) = sent.feed_among(&mut self.feeds) {
            feed.note_late(sent);
        }
    }

    /// The owners with a late barrier that is still in flight.
    pub(crate) fn late_owners(&self) -> impl Iterator<Item = SocketAddr> {
        let feeds = self.snapshot.ring.servers().indices().zip(&self.feeds);
        feeds.filter(|(_, feed)| feed.is_late()).filter_map(|(owner, _)| self.snapshot.address_of(owner).ok())
    }

    /// Applies the answer to a barrier, which is `None` after a failure.
    pub(crate) fn note_answer(&mut self, sent: &SentBarrier, answer: Option<&ChangesSince>) {
        let now = self.tick();
        let Some(feed) = sent.feed_among(&mut self.feeds) else { return };
        match answer.and_then(|answer| feed.unseen_changes(sent, answer)) {
            Some(changed) => changed.iter().for_each(|hash| self.table.invalidate(*hash)),
            // Anything may have changed. A new feed covers no older entry, so this invalidates the owner's entries
            // without visiting them.
            None => *feed = Feed::new(now),
        }
        if let Some(answer) = answer {
            feed.advance(sent, answer);
            self.heard_at = Instant::now();
        }
    }

    fn want(&mut self, owner: ServerIndex) {
        if !self.wanted.contains(&owner) {
            self.wanted.push(owner);
        }
    }
}
