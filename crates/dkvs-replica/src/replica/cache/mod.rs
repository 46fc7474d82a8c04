//! The entry cache, which also holds uncommitted writes.
//!
//! ```text
//!             committed         in flight            staged
//!   key       readers see it    in the commit that   in the next commit;
//!                               is being written     writes build on it
//! ```
//! Eviction is FIFO with a second chance (CLOCK). *Dirty* entries, which have an uncommitted version, stay until they
//! are *clean* again. An entry that a request waits for is pinned until it is used, even if the capacity is zero. A
//! run only lends its entries to the cache.
//!
//! If the store was empty at startup and nothing has been evicted, the cache is *complete*: a miss needs no read.

mod partitions;
pub(super) mod queue;
pub(super) mod table;

use std::collections::HashMap;

use bytes::Bytes;
use dkvs_core::ring::position::Partition;
use smallvec::SmallVec;

use super::cache::partitions::Partitions;
use super::cache::queue::Queue;
use super::cache::table::{Key, Row, Table};
use crate::kind::RecordKind;

/// Memory per entry beyond its key and value: its *row* (its slot in the table), the hash table, the queue and
/// reference counts.
const ENTRY_OVERHEAD: usize = 144;

/// A larger cache could have more entries than its table has row numbers.
const LEN_MAX: u64 = (ENTRY_OVERHEAD as u64) << 31;

/// The most second chances per eviction pass.
const SPARED_MAX: usize = 16;

/// A full cache admits one in this many entries that are cheap to read again. Hot keys soon get in, and cold keys evict
/// little. The number is prime, so that a periodic access pattern favours no key.
const READS_PER_ADMISSION: u8 = 7;

/// One key's versions. Empty bytes mean that the key is absent.
#[derive(Debug, Default)]
struct CacheEntry {
    committed: Bytes,
    /// The uncommitted versions. They are boxed, because few of the millions of entries have any.
    uncommitted: Option<Box<Uncommitted>>,
    /// The commit of the newest version; 0 if it was loaded from the store.
    commit: u64,
    /// The key's partition, computed on first use.
    partition: Option<Partition>,
    is_used: bool,
    is_queued: bool,
    /// Whether a run has written the entry. It is then evicted when its commit ends, unless it is used before that.
    is_passing: bool,
}

/// The uncommitted versions of an entry. At least one of the two is present.
#[derive(Debug, Default)]
struct Uncommitted {
    under_way: Option<Bytes>,
    staged: Option<Bytes>,
}

impl CacheEntry {
    fn newest(&self) -> &Bytes {
        let uncommitted =
            self.uncommitted.as_ref().and_then(|it| it.staged.as_ref().or(it.under_way.as_ref()));
        uncommitted.unwrap_or(&self.committed)
    }

    /// Whether the entry has no uncommitted version.
    fn is_clean(&self) -> bool {
        self.uncommitted.is_none()
    }

    fn len(&self, key: &[u8]) -> usize {
        ENTRY_OVERHEAD + key.len() + self.committed.len()
    }
}

/// Names one of a replica's caches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CacheId {
    Records(RecordKind),
    /// Hints are not a kind of record, because no other server holds a copy of them.
    Hints,
}

/// Names an entry among all caches of a replica.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CacheKey {
    pub(crate) cache: CacheId,
    /// A record's key, a register's name, or a hint's storage key.
    pub(crate) key: Bytes,
}

impl CacheKey {
    pub(crate) fn record(kind: RecordKind, key: &Bytes) -> Self {
        Self { cache: CacheId::Records(kind), key: key.clone() }
    }

    pub(crate) fn hint(storage_key: &Bytes) -> Self {
        Self { cache: CacheId::Hints, key: storage_key.clone() }
    }
}

/// An entry that a commit changes.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) key: Key,
    pub(crate) partition: Partition,
    pub(crate) before: Bytes,
    pub(crate) after: Bytes,
}

/// The cache of one keyspace.
#[derive(Debug)]
pub(crate) struct Cache {
    cache: Table<CacheEntry>,
    partitions: Partitions,
    /// The eviction queue. A dirty or pinned entry may be absent; it returns when it is committed or released.
    queue: Queue<Row>,
    /// Bytes of clean entries, and their limit. Dirty entries count against `change_bytes_max`.
    len: usize,
    len_max: usize,
    /// Pin counts. Pinned entries may exceed the limit.
    pins: HashMap<Bytes, usize>,
    /// Whether every key of the store is cached.
    is_complete: bool,
    reads_since_admission: u8,
    /// Rows with a staged version, in the order of their first change.
    staged: Vec<Row>,
    under_way: Vec<Row>,
    /// The bytes by which those writes shorten their entries.
    staged_replaced_len: usize,
    under_way_replaced_len: usize,
}

impl Cache {
    /// Creates a cache. `is_empty` says that the store has nothing in this keyspace.
    pub(crate) fn new(len_max: usize, is_empty: bool, partition_of: fn(&[u8]) -> Partition) -> Self {
        Self {
            cache: Table::new(),
            partitions: Partitions::new(partition_of),
            queue: Queue::new(),
            len: 0,
            len_max,
            pins: HashMap::new(),
            is_complete: is_empty,
            reads_since_admission: 0,
            staged: Vec::new(),
            under_way: Vec::new(),
            staged_replaced_len: 0,
            under_way_replaced_len: 0,
        }
    }

    /// Bytes of clean, unpinned entries.
    pub(crate) fn len(&self) -> usize {
        let pinned = self.pins.keys().filter_map(|key| Some(&self.cache[self.cache.find(key)?]));
        let pinned = pinned.filter(|(_, cached)| cached.is_clean()).map(|(key, cached)| cached.len(key));
        self.len - pinned.sum::<usize>()
    }

    /// The bytes by which dirty entries exceed their new versions.
    pub(crate) fn replaced_len(&self) -> usize {
        self.staged_replaced_len + self.under_way_replaced_len
    }

    /// Shares `len_max` between two caches. Each may use what the other leaves, and is guaranteed half.
    pub(crate) fn share(&mut self, other: &mut Self, len_max: usize) {
        self.len_max = len_max - other.len.min(len_max / 2);
        self.evict();
        other.len_max = len_max.saturating_sub(self.len).max(len_max / 2);
        other.evict();
    }

    /// Whether the key can be served without reading the store.
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        self.is_complete || self.cache.find(key).is_some()
    }

    /// The newest version of a [cached](Self::has) key. Writes build on it.
    pub(crate) fn newest(&mut self, key: &[u8]) -> Bytes {
        self.used(key).map(|cached| cached.newest().clone()).unwrap_or_default()
    }

    /// The committed version of a [cached](Self::has) key.
    pub(crate) fn committed(&mut self, key: &[u8]) -> Bytes {
        self.committed_if_here(key).unwrap_or_default()
    }

    /// The committed version, if the key is [cached](Self::has).
    pub(crate) fn committed_if_here(&mut self, key: &[u8]) -> Option<Bytes> {
        let committed = self.used(key).map(|cached| cached.committed.clone());
        if committed.is_none() && self.is_complete {
            // The store does not have the key either.
            return Some(Bytes::new());
        }
        committed
    }

    /// Like [`Cache::committed_if_here`], but for many keys.
    pub(crate) fn all_committed_if_here(&mut self, keys: &[Bytes]) -> Vec<Option<Bytes>> {
        let rows = self.rows_of(keys);
        let committed = |row: Option<Row>| match row {
            Some(row) => {
                let (_, cached) = &mut self.cache[row];
                cached.is_used = true;
                Some(cached.committed.clone())
            }
            None if self.is_complete => Some(Bytes::new()),
            None => None,
        };
        rows.into_iter().map(committed).collect()
    }

    /// Looks up the rows of many keys, and prefetches their entries. Using the entries right afterwards is faster than
    /// separate lookups.
    pub(crate) fn rows_of(&self, keys: &[Bytes]) -> SmallVec<[Option<Row>; 64]> {
        let rows = self.cache.find_all(keys);
        // Prefetch the entries' first bytes into the CPU's cache. These loads overlap, whereas loads between atomic
        // clones cannot.
        let heads = rows.iter().flatten().map(|&row| self.cache[row].1.committed.first().copied());
        std::hint::black_box(heads.flatten().fold(0, u8::wrapping_add));
        rows
    }

    /// The commit of the key's newest version; 0 if it was loaded from the store.
    pub(crate) fn commit_of(&self, key: &[u8]) -> u64 {
        self.cache.find(key).map_or(0, |row| self.cache[row].1.commit)
    }

    /// The partition of any key. A cached one is hashed only once.
    pub(crate) fn partition_of(&mut self, key: &[u8]) -> Partition {
        match self.cache.find(key) {
            Some(row) => *self.cache[row].1.partition.get_or_insert_with(|| self.partitions.of(key)),
            None => self.partitions.of(key),
        }
    }

    fn add(&mut self, key: &[u8], committed: Bytes) -> Row {
        let partition = self.partitions.known(key);
        self.cache.add(key, CacheEntry { committed, partition, ..CacheEntry::default() })
    }

    fn used(&mut self, key: &[u8]) -> Option<&mut CacheEntry> {
        let row = self.cache.find(key)?;
        let (_, cached) = &mut self.cache[row];
        cached.is_used = true;
        Some(cached)
    }

    /// Pins a key, even before it is loaded, until a matching [`Cache::release`].
    pub(crate) fn hold(&mut self, key: &Bytes) {
        *self.pins.entry(key.clone()).or_default() += 1;
    }

    /// Unpins a key. Its entry stays at least until the next eviction pass.
    pub(crate) fn release(&mut self, key: &Bytes) {
        let Some(waiting) = self.pins.get_mut(key) else { return };
        *waiting -= 1;
        if *waiting > 0 {
            return;
        }
        self.pins.remove(key);
        let Some(row) = self.cache.find(key) else { return };
        let (_, cached) = &mut self.cache[row];
        if cached.is_clean() && !std::mem::replace(&mut cached.is_queued, true) {
            self.queue.push_back(row);
        }
    }

    /// Counts the read of an entry that came from the kernel's page cache, and returns whether to keep the entry.
    /// Within 1/64 of its limit, the cache counts as full.
    pub(crate) fn try_admit_read(&mut self) -> bool {
        self.reads_since_admission = (self.reads_since_admission + 1) % READS_PER_ADMISSION;
        self.reads_since_admission == 0 || self.len < self.len_max - self.len_max / 64
    }

    /// Adds an entry read from the store, unless the key is cached: the cached one is at least as new.
    pub(crate) fn insert(&mut self, key: &Bytes, committed: Bytes) {
        if self.cache.find(key).is_none() {
            self.evict();
            let row = self.add(key, committed);
            self.enqueue_if_clean(row);
        }
    }

    /// Whether a key is cached, and has no write that waits for a commit.
    pub(crate) fn is_clean(&self, key: &[u8]) -> bool {
        self.cache.find(key).is_some_and(|row| self.cache[row].1.is_clean())
    }

    /// Replaces a [clean](Self::is_clean) entry with what a second read of the store has found.
    pub(crate) fn correct(&mut self, key: &Bytes, committed: Bytes) {
        let Some(row) = self.cache.find(key) else { return };
        let (_, cached) = &mut self.cache[row];
        self.len -= cached.len(key);
        cached.committed = committed;
        self.len += cached.len(key);
    }

    /// Stages a write to a [cached](Self::has) key for `commit`.
    pub(crate) fn stage(&mut self, key: &Bytes, entry: Bytes, commit: u64) {
        let found = self.cache.find(key);
        let row = found.unwrap_or_else(|| self.add(key, Bytes::new()));
        let (_, cached) = &mut self.cache[row];
        // `len` counts only clean entries, and has not counted one that was just added.
        if cached.is_clean() && found.is_some() {
            self.len -= cached.len(key);
            self.staged_replaced_len += cached.committed.len().saturating_sub(entry.len());
        }
        cached.commit = commit;
        cached.is_used = true;
        if cached.uncommitted.get_or_insert_default().staged.replace(entry).is_none() {
            self.staged.push(row);
        }
    }

    /// Temporarily adds an entry for a run, unless the key is cached. [`Cache::take_back`] must follow before the next
    /// await. This way a run evicts none of the clients' keys.
    pub(crate) fn lend(&mut self, key: &[u8], partition: Partition, committed: Bytes) -> Option<Row> {
        if self.cache.find(key).is_some() {
            return None;
        }
        let cached = CacheEntry { committed, partition: Some(partition), ..CacheEntry::default() };
        self.len += cached.len(key);
        Some(self.cache.add(key, cached))
    }

    /// Removes an entry that was lent. An entry that has been written is removed when its commit ends.
    pub(crate) fn take_back(&mut self, row: Row) {
        let (key, cached) = &mut self.cache[row];
        if cached.is_clean() {
            self.len -= cached.len(key);
            self.cache.remove(row);
        } else {
            cached.is_passing = true;
            cached.is_used = false;
        }
    }

    pub(crate) fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// Moves the staged entries into a commit. No other commit may be in flight.
    pub(crate) fn take_staged(&mut self) -> Vec<Change> {
        assert!(self.under_way.is_empty(), "one commit at a time");
        let next = Vec::with_capacity(self.staged.len());
        self.under_way = std::mem::replace(&mut self.staged, next);
        self.under_way_replaced_len = std::mem::take(&mut self.staged_replaced_len);
        let mut changes = Vec::with_capacity(self.under_way.len());
        for &row in &self.under_way {
            let (key, cached) = &mut self.cache[row];
            let uncommitted = cached.uncommitted.as_mut().expect("a staged row has a version");
            uncommitted.under_way = uncommitted.staged.take();
            let after = uncommitted.under_way.clone().unwrap_or_default();
            let partition = *cached.partition.get_or_insert_with(|| self.partitions.of(key));
            let before = cached.committed.clone();
            changes.push(Change { key: Key::from_slice(key), partition, before, after });
        }
        changes
    }

    /// Makes the finished commit visible to readers.
    pub(crate) fn finish_commit(&mut self) {
        self.under_way_replaced_len = 0;
        for row in std::mem::take(&mut self.under_way) {
            let (key, cached) = &mut self.cache[row];
            if std::mem::take(&mut cached.is_passing) && !cached.is_used && !self.pins.contains_key(&key[..])
            {
                self.is_complete = false;
                self.cache.remove(row);
                continue;
            }
            if let Some(entry) = cached.uncommitted.as_mut().and_then(|it| it.under_way.take()) {
                cached.committed = entry;
            }
            cached.uncommitted.take_if(|it| it.staged.is_none());
            self.enqueue_if_clean(row);
        }
        self.evict();
    }

    /// Rolls back all uncommitted versions after a failed commit.
    pub(crate) fn abandon_commit(&mut self) {
        self.staged_replaced_len = 0;
        self.under_way_replaced_len = 0;
        let under_way = std::mem::take(&mut self.under_way);
        let staged = std::mem::take(&mut self.staged);
        for row in under_way.into_iter().chain(staged) {
            let (_, cached) = &mut self.cache[row];
            if cached.uncommitted.take().is_some() {
                self.enqueue_if_clean(row);
            }
        }
        self.evict();
    }

    /// Counts and enqueues an entry if it is clean.
    fn enqueue_if_clean(&mut self, row: Row) {
        let (key, cached) = &mut self.cache[row];
        if cached.is_clean() {
            self.len += cached.len(key);
            if !std::mem::replace(&mut cached.is_queued, true) {
                self.queue.push_back(row);
            }
        }
    }

    /// Evicts clean entries until the rest fits.
    fn evict(&mut self) {
        let mut spared = 0;
        while (self.len > self.len_max || self.len as u64 > LEN_MAX)
            && let Some(row) = self.queue.pop_front()
        {
            let (key, cached) = &mut self.cache[row];
            if !cached.is_clean() || self.pins.contains_key(&key[..]) {
                cached.is_queued = false;
            } else if spared < SPARED_MAX && std::mem::take(&mut cached.is_used) {
                spared += 1;
                self.queue.push_back(row);
            } else {
                self.len -= cached.len(key);
                // An empty entry only says that its key is absent, so the cache stays complete without it.
                self.is_complete &= cached.committed.is_empty();
                self.cache.remove(row);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &str) -> Bytes {
        Bytes::copy_from_slice(text.as_bytes())
    }

    #[test]
    fn readers_see_committed_entries_and_changes_build_on_the_newest() {
        let mut cache = Cache::new(1 << 20, true, Partition::of_key);
        let key = bytes("k");
        let seen = |cache: &mut Cache| (cache.committed(&key), cache.newest(&key));
        cache.stage(&key, bytes("1"), 1);
        assert_eq!(seen(&mut cache), (bytes(""), bytes("1")));
        assert_eq!(cache.take_staged().len(), 1);
        cache.stage(&key, bytes("2"), 2);
        assert_eq!((seen(&mut cache), cache.commit_of(&key)), ((bytes(""), bytes("2")), 2));
        cache.finish_commit();
        assert_eq!(seen(&mut cache), (bytes("1"), bytes("2")));
        let changes = cache.take_staged();
        assert_eq!((&changes[0].before, &changes[0].after), (&bytes("1"), &bytes("2")));
        cache.stage(&key, bytes("3"), 3);
        cache.abandon_commit();
        assert_eq!(seen(&mut cache), (bytes("1"), bytes("1")));
        assert!(!cache.has_staged());
    }

    #[test]
    fn entries_leave_when_there_are_too_many_but_not_changed_ones_nor_those_in_use() {
        let capacity = 20 * (ENTRY_OVERHEAD + 4);
        let mut cache = Cache::new(capacity, false, Partition::of_key);
        let key = |number: usize| bytes(&format!("{number:04}"));
        cache.stage(&key(0), Bytes::new(), 1);
        for number in 1..1_000 {
            cache.hold(&key(number));
            cache.insert(&key(number), Bytes::new());
            assert!(cache.has(&key(1)) && cache.len() <= capacity);
            cache.release(&key(number));
            cache.committed(&key(1));
        }
        assert!(cache.has(&key(0)) && cache.has(&key(999)) && !cache.has(&key(2)));
        cache.take_staged();
        cache.finish_commit();
        (1_000..1_100).for_each(|number| cache.insert(&key(number), Bytes::new()));
        assert!(!cache.has(&key(0)));
        let left = cache.cache.iter().map(|(key, cached)| cached.len(key));
        assert_eq!((cache.queue.len(), cache.len), (left.clone().count(), left.sum()));
    }

    #[test]
    fn entries_that_requests_wait_for_stay_until_they_were_used_though_there_is_no_capacity() {
        let mut cache = Cache::new(0, false, Partition::of_key);
        let keys = ["a", "b", "c"].map(bytes);
        keys.iter().for_each(|key| cache.hold(key));
        keys.iter().for_each(|key| cache.insert(key, bytes("value")));
        assert!(keys.iter().all(|key| cache.has(key)) && cache.len() == 0);
        cache.release(&keys[0]);
        assert!(cache.has(&keys[0]), "it can be used now");
        cache.evict();
        assert_eq!(keys.each_ref().map(|key| cache.has(key)), [false, true, true]);
        keys[1..].iter().for_each(|key| cache.release(key));
        cache.evict();
        assert!(cache.queue.len() == 0 && cache.len == 0 && !cache.has(&keys[1]));
    }

    #[test]
    fn a_key_is_hashed_once_while_it_is_cached() {
        thread_local!(static HASHES: std::cell::Cell<usize> = const { std::cell::Cell::new(0) });
        let counted = |key: &[u8]| {
            HASHES.set(HASHES.get() + 1);
            Partition::of_key(key)
        };
        let mut cache = Cache::new(1 << 20, true, counted);
        let keys = ["a", "b"].map(bytes);
        for commit in 1..4 {
            for key in &keys {
                assert_eq!(cache.partition_of(key), Partition::of_key(key));
                cache.stage(key, bytes("value"), commit);
            }
            let partitions: Vec<_> = cache.take_staged().iter().map(|change| change.partition).collect();
            assert_eq!(partitions, keys.each_ref().map(|key| Partition::of_key(key)));
            cache.finish_commit();
        }
        assert_eq!(HASHES.get(), keys.len());
    }

    #[test]
    fn an_old_read_does_not_replace_a_newer_entry() {
        let (mut cache, key) = (Cache::new(1 << 20, false, Partition::of_key), bytes("k"));
        cache.insert(&key, bytes("old"));
        cache.stage(&key, bytes("new"), 1);
        cache.take_staged();
        cache.finish_commit();
        cache.insert(&key, bytes("old"));
        assert_eq!(cache.committed(&key), bytes("new"));
    }

    #[test]
    fn every_key_is_known_until_the_first_entry_leaves() {
        let mut cache = Cache::new(2 * ENTRY_OVERHEAD, true, Partition::of_key);
        assert!(cache.has(b"new"));
        (0..9).for_each(|number| cache.insert(&bytes(&number.to_string()), Bytes::new()));
        assert!(cache.has(b"new"), "those that left were nothing");
        (10..19).for_each(|number| cache.insert(&bytes(&number.to_string()), bytes("value")));
        assert!(!cache.has(b"new"));
    }
}
