//! A sharded hash table that grows without long pauses.
//!
//! ```text
//!   hash of the key ──> one of many small maps ──> row ──> page: key and value
//! ```
//! Rehashing a single map of a million entries would block the event loop for half a second, so there are many maps.
//!
//! A map with high churn is two thirds empty. So the maps hold only row numbers, and values are packed in fixed-size
//! arrays, the *pages*. A value never moves, so a caller that knows its row needs no lookup.

use std::cell::Cell;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::ops::{Index, IndexMut};

use hashbrown::HashTable;
use smallvec::SmallVec;

const MAPS: u64 = 1_024;

const PAGE_LEN: usize = 512;

/// Short keys are inline, which saves a CPU cache miss per lookup.
pub(crate) type Key = SmallVec<[u8; 24]>;

/// A handle to a key and its value, valid until they are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Row(u32);

/// The half of a key's hash that its map keeps, so that growing reads no keys.
#[derive(Clone, Copy, Debug)]
struct ShortHash(u32);

impl ShortHash {
    /// Repeats the 32 bits, because a map uses both ends of a 64-bit hash.
    fn doubled(self) -> u64 {
        u64::from(self.0) << 32 | u64::from(self.0)
    }
}

#[derive(Debug)]
pub(crate) struct Table<V> {
    /// Rows with the hashes of their keys.
    maps: Vec<HashTable<(ShortHash, Row)>>,
    hasher: RandomState,
    pages: Vec<Vec<(Key, V)>>,
    free: Vec<Row>,
    /// The row that was found last. A write looks up its key several times in a row.
    last: Cell<Option<Row>>,
}

impl<V: Default> Table<V> {
    pub(crate) fn new() -> Self {
        let maps = (0..MAPS).map(|_| HashTable::new()).collect();
        Self { maps, hasher: RandomState::new(), pages: Vec::new(), free: Vec::new(), last: Cell::new(None) }
    }

    /// The hash of a key, and the number of its map.
    fn hash(&self, key: &[u8]) -> (ShortHash, usize) {
        // `hash_one` would hash the length first, which doubles the cost of a short key.
        let mut hasher = self.hasher.build_hasher();
        hasher.write(key);
        let hash = hasher.finish();
        let map = usize::try_from(hash % MAPS).expect("it is less than the number of maps");
        (ShortHash((hash >> 32) as u32), map)
    }

    pub(crate) fn find(&self, key: &[u8]) -> Option<Row> {
        let has_key = |row: &Row| self[*row].0[..] == *key;
        self.last.get().filter(has_key).or_else(|| {
            let (hash, map) = self.hash(key);
            self.last.set(self.maps[map].find(hash.doubled(), |(_, row)| has_key(row)).map(|&(_, row)| row));
            self.last.get()
        })
    }

    /// [`Table::find`] for many keys. A lookup is a chain of CPU cache misses. So each stage of the lookup runs for all
    /// keys before the next stage, and their misses overlap.
    pub(crate) fn find_all(&self, keys: &[impl AsRef<[u8]>]) -> SmallVec<[Option<Row>; 64]> {
        let hashes: SmallVec<[_; 64]> = keys.iter().map(|key| self.hash(key.as_ref())).collect();
        let by_hash = |&(hash, map): &(ShortHash, usize)| {
            self.maps[map].find(hash.doubled(), |_| true).map(|&(_, row)| row)
        };
        let mut rows: SmallVec<[_; 64]> = hashes.iter().map(by_hash).collect();
        // Prefetch the rows into the CPU's cache.
        std::hint::black_box(rows.iter().flatten().map(|&row| self[row].0.len()).sum::<usize>());
        for (row, key) in rows.iter_mut().zip(keys) {
            // The rows were matched by hash alone, so a collision needs a full lookup.
            if row.is_some_and(|row| self[row].0[..] != *key.as_ref()) {
                *row = self.find(key.as_ref());
            }
        }
        rows
    }

    /// Adds a key that the table does not have.
    pub(crate) fn add(&mut self, key: &[u8], value: V) -> Row {
        let row = self.free.pop().unwrap_or_else(|| self.new_row());
        self[row] = (Key::from_slice(key), value);
        let (hash, map) = self.hash(key);
        self.maps[map].insert_unique(hash.doubled(), (hash, row), |(hash, _)| hash.doubled());
        row
    }

    fn new_row(&mut self) -> Row {
        if self.pages.last().is_none_or(|page| page.len() == PAGE_LEN) {
            self.pages.push(Vec::with_capacity(PAGE_LEN));
        }
        let last = self.pages.len() - 1;
        let number = last * PAGE_LEN + self.pages[last].len();
        self.pages[last].push(Default::default());
        Row(u32::try_from(number).expect("no cache is large enough for more rows"))
    }

    pub(crate) fn remove(&mut self, row: Row) {
        self.last.set(None);
        let (key, _) = std::mem::take(&mut self[row]);
        let (hash, map) = self.hash(&key);
        if let Ok(entry) = self.maps[map].find_entry(hash.doubled(), |&(_, other)| other == row) {
            entry.remove();
            self.free.push(row);
        }
    }

    #[cfg(test)]
    pub(crate) fn iter(&self) -> impl Iterator<Item = &(Key, V)> + Clone {
        self.maps.iter().flatten().map(|&(_, row)| &self[row])
    }
}

impl<V> Index<Row> for Table<V> {
    type Output = (Key, V);

    fn index(&self, Row(row): Row) -> &(Key, V) {
        &self.pages[row as usize / PAGE_LEN][row as usize % PAGE_LEN]
    }
}

impl<V> IndexMut<Row> for Table<V> {
    fn index_mut(&mut self, Row(row): Row) -> &mut (Key, V) {
        &mut self.pages[row as usize / PAGE_LEN][row as usize % PAGE_LEN]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    #[test]
    fn keys_that_come_and_go_keep_their_rows_and_need_no_more_pages() {
        let (mut table, mut rows) = (Table::new(), VecDeque::new());
        for number in 0..20 * PAGE_LEN {
            if rows.len() == 3 * PAGE_LEN {
                let (oldest, row): (usize, Row) = rows.pop_front().unwrap();
                assert_eq!((table.find(&oldest.to_le_bytes()), table[row].1), (Some(row), oldest));
                table.remove(row);
                assert_eq!(table.find(&oldest.to_le_bytes()), None);
            }
            rows.push_back((number, table.add(&number.to_le_bytes(), number)));
        }
        assert_eq!((table.pages.len(), table.iter().count()), (3, rows.len()));
    }
}
