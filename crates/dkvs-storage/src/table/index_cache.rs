//! The cache of indexes. A table has one index, with a Bloom filter, for each *section* of its blocks.
//!
//! A get probes a filter of every table, and most of its time goes to CPU cache misses. So the cache has no hash table:
//! each table has a slot for each of its sections. The cache only queues the full slots, and evicts them by CLOCK.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};

use super::index::Index;

/// What a full slot costs beside its index.
const ENTRY_OVERHEAD: u64 = 64;

pub(super) struct IndexCache {
    bytes_max: u64,
    clock: Mutex<EvictionClock>,
}

#[derive(Default)]
pub(super) struct IndexSlot {
    index: RwLock<Option<Index>>,
    is_used: AtomicBool,
}

/// The state of CLOCK eviction. Slots change only under its lock.
#[derive(Default)]
struct EvictionClock {
    /// The queued slots, each as its table's slots and an index into them. The slots of removed tables are empty.
    queue: VecDeque<(Arc<[IndexSlot]>, usize)>,
    removed: usize,
    bytes: u64,
}

impl IndexCache {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { bytes_max, clock: Mutex::default() }
    }

    pub(super) fn insert(&self, slots: &Arc<[IndexSlot]>, section: usize, index: Index) {
        let mut clock = self.clock.lock();
        if !clock.replace(&slots[section], Some(index)) {
            clock.queue.push_back((Arc::clone(slots), section));
        }
        // Readers mark slots meanwhile, so second chances need a limit.
        let mut chances = clock.queue.len();
        while clock.bytes > self.bytes_max
            && let Some((slots, section)) = clock.queue.pop_front()
        {
            if chances > 0 && slots[section].is_used.swap(false, Ordering::Relaxed) {
                chances -= 1;
                clock.queue.push_back((slots, section));
            } else if !clock.replace(&slots[section], None) {
                clock.removed -= 1;
            }
        }
    }

    /// Frees the indexes of a table that nobody reads any more.
    pub(super) fn remove(&self, slots: &[IndexSlot]) {
        for slot in slots {
            let mut clock = self.clock.lock();
            clock.removed += usize::from(clock.replace(slot, None));
        }
        let mut clock = self.clock.lock();
        if clock.removed > clock.queue.len() / 2 {
            clock.queue.retain(|(slots, section)| slots[*section].peek(|_| ()).is_some());
            clock.removed = 0;
        }
    }
}

impl IndexSlot {
    /// Passes the index to `look`, if it is cached.
    pub(super) fn get<A>(&self, look: impl FnOnce(&Index) -> A) -> Option<A> {
        self.peek(look).inspect(|_| self.is_used.store(true, Ordering::Relaxed))
    }

    fn peek<A>(&self, look: impl FnOnce(&Index) -> A) -> Option<A> {
        self.index.read().as_ref().map(look)
    }
}

impl EvictionClock {
    /// Replaces a slot's index, and updates the byte count. Returns whether the slot was full.
    fn replace(&mut self, slot: &IndexSlot, new: Option<Index>) -> bool {
        let weight = |index: &Index| index.byte_len() as u64 + ENTRY_OVERHEAD;
        self.bytes += new.as_ref().map_or(0, weight);
        let old = std::mem::replace(&mut *slot.index.write(), new);
        self.bytes -= old.as_ref().map_or(0, weight);
        old.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::block::EntryKind;
    use crate::table::index::IndexBuilder;

    fn index() -> Index {
        let mut builder = IndexBuilder::default();
        builder.add(b"key", 0, EntryKind::Inline);
        Index::new(builder.finish().into()).unwrap()
    }

    fn cache_for(indexes: u64) -> IndexCache {
        IndexCache::new(indexes * (index().byte_len() as u64 + ENTRY_OVERHEAD))
    }

    fn slots(sections: usize) -> Arc<[IndexSlot]> {
        (0..sections).map(|_| IndexSlot::default()).collect()
    }

    #[test]
    fn an_index_in_use_outlasts_any_number_that_are_read_once() {
        let (cache, hot, cold) = (cache_for(4), slots(1), slots(100));
        cache.insert(&hot, 0, index());
        for section in 0..cold.len() {
            cache.insert(&cold, section, index());
            assert!(hot[0].get(|_| ()).is_some(), "after {section} others");
        }
        assert_eq!(cold.iter().filter_map(|slot| slot.peek(|_| ())).count(), 3);
    }

    #[test]
    fn removed_tables_take_no_space() {
        let (cache, lasting) = (cache_for(2), slots(1));
        cache.insert(&lasting, 0, index());
        for _ in 0..100 {
            let merged = slots(1);
            // Two threads have missed it together.
            cache.insert(&merged, 0, index());
            cache.insert(&merged, 0, index());
            cache.remove(&merged);
        }
        assert!(lasting[0].peek(|_| ()).is_some());
        assert!(cache.clock.lock().queue.len() <= 2);
    }
}
