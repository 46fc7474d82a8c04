//! The table of entries in memory: the committed ones, and newer ones.
//!
//! ```text
//!             committed         under way            staged
//!   key       readers see it    in the commit that   in the next commit;
//!                               is being written     changes build on it
//! ```
//! An entry is read from the store once, and then stays until the table needs its room. Changed entries stay
//! until they are committed. The others leave in the order of a queue. An entry that was used since its last
//! turn in the queue gets another round. An entry that a request waits for stays until the request has used
//! it, also where the table has room for nothing.
//!
//! If the store was empty at the start and no entry has left the table since, the table knows every key. A
//! key that it does not have is then new, and needs no read.

pub(super) mod queue;
pub(super) mod table;

use std::collections::HashMap;

use bytes::Bytes;

use super::cache::queue::Queue;
use super::cache::table::{Key, Row, Table};

/// Memory that an entry takes beside its key and its values, for the table, the queue and the counters of
/// shared bytes.
const CELL_LEN: usize = 240;

/// How many recently used entries get another round each time room is made.
const SPARED_MAX: usize = 16;

/// One key's entry. Empty bytes stand for nothing.
#[derive(Debug, Default)]
struct CacheEntry {
    committed: Bytes,
    under_way: Option<Bytes>,
    staged: Option<Bytes>,
    /// The commit of the newest one; 0 for one that was read from the store.
    commit: u64,
    is_used: bool,
    is_queued: bool,
}

impl CacheEntry {
    fn newest(&self) -> &Bytes {
        self.staged.as_ref().or(self.under_way.as_ref()).unwrap_or(&self.committed)
    }

    /// Whether the store has the same entry.
    fn is_settled(&self) -> bool {
        self.under_way.is_none() && self.staged.is_none()
    }

    fn len(&self, key: &[u8]) -> usize {
        CELL_LEN + key.len() + self.committed.len()
    }
}

/// An entry that a commit changes.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) key: Key,
    pub(crate) before: Bytes,
    pub(crate) after: Bytes,
}

/// The entries of one keyspace that are in memory.
#[derive(Debug)]
pub(crate) struct Cache {
    cache: Table<CacheEntry>,
    /// Keys in the order in which they may leave. One that is changed or awaited need not be here: it comes
    /// back when it is committed or released.
    queue: Queue<Row>,
    /// Bytes of the entries that the store has as well, and the most there may be. The others are counted as
    /// changes.
    len: usize,
    len_max: usize,
    /// Keys that requests wait for, and how many do. Their entries may exceed the limit, so that they can be
    /// used at all.
    awaited: HashMap<Bytes, usize>,
    /// Whether the store has no key that is not here.
    is_complete: bool,
    /// Keys with a staged entry, in the order in which they were changed first.
    staged: Vec<Row>,
    under_way: Vec<Row>,
}

impl Cache {
    /// A table for one keyspace. `is_empty` says that the store has nothing there.
    pub(crate) fn new(len_max: usize, is_empty: bool) -> Self {
        Self {
            cache: Table::new(),
            queue: Queue::new(),
            len: 0,
            len_max,
            awaited: HashMap::new(),
            is_complete: is_empty,
            staged: Vec::new(),
            under_way: Vec::new(),
        }
    }

    /// Bytes of the entries that could be read from the store again, without those that requests wait for.
    pub(crate) fn len(&self) -> usize {
        let awaited = self.awaited.keys().filter_map(|key| Some(&self.cache[self.cache.find(key)?]));
        let awaited = awaited.filter(|(_, cell)| cell.is_settled()).map(|(key, cell)| cell.len(key));
        self.len - awaited.sum::<usize>()
    }

    /// Whether the key's entry is known without a look into the store.
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        self.is_complete || self.cache.find(key).is_some()
    }

    /// The newest entry of a key that is [here](Self::has). Changes build on it.
    pub(crate) fn newest(&mut self, key: &[u8]) -> Bytes {
        self.used(key).map(|cell| cell.newest().clone()).unwrap_or_default()
    }

    /// The entry that readers see, of a key that is [here](Self::has).
    pub(crate) fn committed(&mut self, key: &[u8]) -> Bytes {
        self.used(key).map(|cell| cell.committed.clone()).unwrap_or_default()
    }

    /// The entry that readers see, if it is [here](Self::has).
    pub(crate) fn committed_if_here(&mut self, key: &[u8]) -> Option<Bytes> {
        let committed = self.used(key).map(|cell| cell.committed.clone());
        committed.or_else(|| self.is_complete.then(Bytes::new))
    }

    /// The commit that has, or will have, the newest entry of a key; 0 for one that the store had before.
    pub(crate) fn commit_of(&self, key: &[u8]) -> u64 {
        self.cache.find(key).map_or(0, |row| self.cache[row].1.commit)
    }

    fn used(&mut self, key: &[u8]) -> Option<&mut CacheEntry> {
        let row = self.cache.find(key)?;
        let (_, cell) = &mut self.cache[row];
        cell.is_used = true;
        Some(cell)
    }

    /// Keeps the key's entry here, once it has arrived, until [`Cache::release`] is called as often.
    pub(crate) fn hold(&mut self, key: &Bytes) {
        *self.awaited.entry(key.clone()).or_default() += 1;
    }

    /// Lets the key's entry leave the next time that room is made, not before.
    pub(crate) fn release(&mut self, key: &Bytes) {
        let Some(waiting) = self.awaited.get_mut(key) else { return };
        *waiting -= 1;
        if *waiting > 0 {
            return;
        }
        self.awaited.remove(key);
        let Some(row) = self.cache.find(key) else { return };
        let (_, cell) = &mut self.cache[row];
        if cell.is_settled() && !std::mem::replace(&mut cell.is_queued, true) {
            self.queue.push_back(row);
        }
    }

    /// Takes an entry that was read from the store. One that is here already is as new or newer.
    pub(crate) fn insert(&mut self, key: &Bytes, committed: Bytes) {
        if self.cache.find(key).is_none() {
            self.evict();
            let row = self.cache.add(key, CacheEntry { committed, ..CacheEntry::default() });
            self.settled(row);
        }
    }

    /// Changes a key that is [here](Self::has), in the commit of this number.
    pub(crate) fn stage(&mut self, key: &Bytes, entry: Bytes, commit: u64) {
        let found = self.cache.find(key);
        let row = found.unwrap_or_else(|| self.cache.add(key, CacheEntry::default()));
        let (_, cell) = &mut self.cache[row];
        if cell.is_settled() && found.is_some() {
            self.len -= cell.len(key);
        }
        (cell.commit, cell.is_used) = (commit, true);
        if cell.staged.replace(entry).is_none() {
            self.staged.push(row);
        }
    }

    /// Whether something waits for a commit.
    pub(crate) fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// Hands the staged entries to a commit. None may be under way.
    pub(crate) fn take_staged(&mut self) -> Vec<Change> {
        debug_assert!(self.under_way.is_empty(), "one commit at a time");
        let next = Vec::with_capacity(self.staged.len());
        self.under_way = std::mem::replace(&mut self.staged, next);
        let mut changes = Vec::with_capacity(self.under_way.len());
        for &row in &self.under_way {
            let (key, cell) = &mut self.cache[row];
            cell.under_way = cell.staged.take();
            let after = cell.under_way.clone().unwrap_or_default();
            changes.push(Change { key: Key::from_slice(key), before: cell.committed.clone(), after });
        }
        changes
    }

    /// The commit is done: readers see its entries.
    pub(crate) fn committed_all(&mut self) {
        for row in std::mem::take(&mut self.under_way) {
            let (_, cell) = &mut self.cache[row];
            if let Some(entry) = cell.under_way.take() {
                cell.committed = entry;
            }
            self.settled(row);
        }
        self.evict();
    }

    /// The commit has failed: only committed entries are left.
    pub(crate) fn forget_newer(&mut self) {
        let (under_way, staged) = (std::mem::take(&mut self.under_way), std::mem::take(&mut self.staged));
        for row in under_way.into_iter().chain(staged) {
            let (_, cell) = &mut self.cache[row];
            if !cell.is_settled() {
                (cell.under_way, cell.staged) = (None, None);
                self.settled(row);
            }
        }
        self.evict();
    }

    /// Counts an entry that may leave from now on, unless there is something newer.
    fn settled(&mut self, row: Row) {
        let (key, cell) = &mut self.cache[row];
        if cell.is_settled() {
            self.len += cell.len(key);
            if !std::mem::replace(&mut cell.is_queued, true) {
                self.queue.push_back(row);
            }
        }
    }

    /// Removes unchanged entries until the rest fits.
    fn evict(&mut self) {
        let mut spared = 0;
        while self.len > self.len_max
            && let Some(row) = self.queue.pop_front()
        {
            let (key, cell) = &mut self.cache[row];
            if !cell.is_settled() || self.awaited.contains_key(&key[..]) {
                cell.is_queued = false;
            } else if spared < SPARED_MAX && std::mem::take(&mut cell.is_used) {
                spared += 1;
                self.queue.push_back(row);
            } else {
                self.len -= cell.len(key);
                self.is_complete &= cell.committed.is_empty();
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
        let mut cache = Cache::new(1 << 20, true);
        let key = bytes("k");
        let seen = |cache: &mut Cache| (cache.committed(&key), cache.newest(&key));
        cache.stage(&key, bytes("1"), 1);
        assert_eq!(seen(&mut cache), (bytes(""), bytes("1")));
        assert_eq!(cache.take_staged().len(), 1);
        cache.stage(&key, bytes("2"), 2);
        assert_eq!((seen(&mut cache), cache.commit_of(&key)), ((bytes(""), bytes("2")), 2));
        cache.committed_all();
        assert_eq!(seen(&mut cache), (bytes("1"), bytes("2")));
        let changes = cache.take_staged();
        assert_eq!((&changes[0].before, &changes[0].after), (&bytes("1"), &bytes("2")));
        cache.stage(&key, bytes("3"), 3);
        cache.forget_newer();
        assert_eq!(seen(&mut cache), (bytes("1"), bytes("1")));
        assert!(!cache.has_staged());
    }

    #[test]
    fn entries_leave_when_there_are_too_many_but_not_changed_ones_nor_those_in_use() {
        let capacity = 20 * (CELL_LEN + 4);
        let mut cache = Cache::new(capacity, false);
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
        cache.committed_all();
        (1_000..1_100).for_each(|number| cache.insert(&key(number), Bytes::new()));
        assert!(!cache.has(&key(0)));
        let left = cache.cache.iter().map(|(key, cell)| cell.len(key));
        assert_eq!((cache.queue.len(), cache.len), (left.clone().count(), left.sum()));
    }

    #[test]
    fn entries_that_requests_wait_for_stay_until_they_were_used_though_there_is_no_capacity() {
        let mut cache = Cache::new(0, false);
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
    fn an_old_read_does_not_replace_a_newer_entry() {
        let (mut cache, key) = (Cache::new(1 << 20, false), bytes("k"));
        cache.insert(&key, bytes("old"));
        cache.stage(&key, bytes("new"), 1);
        cache.take_staged();
        cache.committed_all();
        cache.insert(&key, bytes("old"));
        assert_eq!(cache.committed(&key), bytes("new"));
    }

    #[test]
    fn every_key_is_known_until_the_first_entry_leaves() {
        let mut cache = Cache::new(2 * CELL_LEN, true);
        assert!(cache.has(b"new"));
        (0..9).for_each(|number| cache.insert(&bytes(&number.to_string()), Bytes::new()));
        assert!(cache.has(b"new"), "those that left were nothing");
        (10..19).for_each(|number| cache.insert(&bytes(&number.to_string()), bytes("value")));
        assert!(!cache.has(b"new"));
    }
}
