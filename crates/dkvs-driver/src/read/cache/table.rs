//! The read cache's hash table. It has one slot, a `Place`, for each key's hash, and evicts slots to stay within a
//! budget of bytes.
//!
//! A slot also keeps its key's *debt*: a penalty for wasted caching, which each read of the key reduces. A key with too
//! much debt is not cached.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dkvs_metrics::{Gauge, Level};
use dkvs_proto::message::barrier::KeyHash;
use quick_cache::Weighter;
use quick_cache::unsync::{Cache, DefaultLifecycle};
use rustc_hash::FxBuildHasher;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::entry::CacheEntry;
use super::payoff::Debt;

/// The memory of one slot, including the allocator's overhead for its entry.
const PLACE_LEN: usize = 192;

/// The memory of one slot with a typical entry.
const USUAL_LEN: usize = 768;

pub(super) struct Table {
    places: Cache<u64, Place, ByLen, FxBuildHasher>,
    seed: u64,
    gauge: Gauge,
}

pub(super) enum Content {
    Empty,
    /// A read that will fill this slot has begun at this logical time, and no owner has reported a change of the key
    /// since.
    Placeholder {
        began: u64,
    },
    Entry(Arc<CacheEntry>),
}

/// A slot of the table. It outlives its content, to remember the key's debt.
struct Place {
    content: Content,
    debt: Cell<Debt>,
}

#[derive(Clone)]
struct ByLen;

impl Table {
    pub(super) fn new(len_max: usize, seed: u64) -> Self {
        let lifecycle = DefaultLifecycle::default();
        let places = Cache::with(len_max / USUAL_LEN + 1, len_max as u64, ByLen, FxBuildHasher, lifecycle);
        Self { places, seed, gauge: Gauge::new(len_max) }
    }

    pub(super) fn get(&self, hash: KeyHash) -> Option<&Content> {
        self.places.get(&self.index(hash)).map(|place| &place.content)
    }

    /// Like [`get`](Self::get), for a read that may hit. The read repays some of the key's debt.
    pub(super) fn get_for_hit(&self, hash: KeyHash) -> Option<&Arc<CacheEntry>> {
        let place = self.places.get(&self.index(hash))?;
        let Content::Entry(entry) = &place.content else { return None };
        place.debt.update(Debt::after_read);
        Some(entry)
    }

    /// Sets a key's content. This may evict any slot, including the key's own.
    pub(super) fn set(&mut self, hash: KeyHash, content: Content) {
        let index = self.index(hash);
        let debt = self.places.peek(&index).map(|place| place.debt.clone()).unwrap_or_default();
        self.places.insert(index, Place { content, debt });
    }

    pub(super) fn invalidate(&mut self, hash: KeyHash) {
        if let Some(mut place) = self.places.peek_mut(&self.index(hash)) {
            place.content = Content::Empty;
        }
    }

    /// Adds to the key's debt, and drops its content if that is too high.
    pub(super) fn penalize(&mut self, hash: KeyHash, reads: u16) {
        let Some(mut place) = self.places.peek_mut(&self.index(hash)) else { return };
        place.debt.update(|debt| debt.plus(reads));
        if !place.debt.get().allows_caching() {
            place.content = Content::Empty;
        }
    }

    /// Repays some of the key's debt for a miss. Returns whether the key may be cached.
    pub(super) fn repay(&self, hash: KeyHash) -> bool {
        let Some(place) = self.places.peek(&self.index(hash)) else { return true };
        place.debt.update(Debt::after_read);
        place.debt.get().allows_caching()
    }

    pub(super) fn level(&self) -> Level {
        self.gauge.set(usize::try_from(self.places.weight()).unwrap_or(usize::MAX));
        self.gauge.level("read_cache_bytes")
    }

    /// Rehashes with a secret seed, because anyone can compute a key's hash and could otherwise force collisions.
    fn index(&self, KeyHash(hash): KeyHash) -> u64 {
        xxh3_64_with_seed(&hash.to_le_bytes(), self.seed)
    }
}

/// Marks the entry as removed, however it leaves the table, because no invalidation can reach it afterwards. Its hits
/// see the mark without a second lookup.
impl Drop for Content {
    fn drop(&mut self) {
        if let Self::Entry(entry) = self {
            entry.is_removed.store(true, Ordering::Relaxed);
        }
    }
}

impl Weighter<u64, Place> for ByLen {
    fn weight(&self, _: &u64, place: &Place) -> u64 {
        let entry_len = if let Content::Entry(entry) = &place.content { entry.memory_len() } else { 0 };
        (PLACE_LEN + entry_len) as u64
    }
}
