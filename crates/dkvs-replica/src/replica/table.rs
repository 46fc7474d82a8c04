//! Entries by their keys, in many small maps.
//!
//! A map that grows moves all that it has. With one map for a million entries, all requests would wait for
//! half a second.
//!
//! A request looks at the table several times. So a key is hashed once, and travels with its hash.

use std::hash::{BuildHasher, RandomState};

use hashbrown::HashTable;
use smallvec::SmallVec;

/// How many maps the table has.
const MAPS: u64 = 1_024;

/// A short key lies in the table itself. Elsewhere it would cost a cache miss for each lookup.
pub(crate) type Key = SmallVec<[u8; 24]>;

/// A key and its hash.
#[derive(Clone, Debug)]
pub(crate) struct Hashed {
    pub(crate) key: Key,
    hash: u64,
}

#[derive(Debug)]
pub(crate) struct Table<V> {
    maps: Vec<HashTable<(Hashed, V)>>,
    hasher: RandomState,
}

impl<V> Table<V> {
    pub(crate) fn new() -> Self {
        Self { maps: (0..MAPS).map(|_| HashTable::new()).collect(), hasher: RandomState::new() }
    }

    pub(crate) fn hashed(&self, key: &[u8]) -> Hashed {
        Hashed { key: Key::from_slice(key), hash: self.hasher.hash_one(key) }
    }

    /// The map of a hash. The maps themselves use its other end.
    fn map_of(hash: u64) -> usize {
        usize::try_from(hash >> 32 & (MAPS - 1)).expect("it is less than the number of maps")
    }

    /// Looks for a key without its hash.
    pub(crate) fn find(&self, key: &[u8]) -> Option<&V> {
        let hash = self.hasher.hash_one(key);
        self.maps[Self::map_of(hash)]
            .find(hash, |(hashed, _)| hashed.key[..] == key[..])
            .map(|(_, value)| value)
    }

    /// [`Table::find`], for a change.
    pub(crate) fn find_mut(&mut self, key: &[u8]) -> Option<&mut V> {
        let hash = self.hasher.hash_one(key);
        self.get_mut(hash, key)
    }

    fn get_mut(&mut self, hash: u64, key: &[u8]) -> Option<&mut V> {
        let map = &mut self.maps[Self::map_of(hash)];
        map.find_mut(hash, |(hashed, _)| hashed.key[..] == key[..]).map(|(_, value)| value)
    }

    pub(crate) fn at(&mut self, Hashed { key, hash }: &Hashed) -> Option<&mut V> {
        self.get_mut(*hash, key)
    }

    /// The key's value. A missing one is added.
    pub(crate) fn at_or_insert(&mut self, hashed: &Hashed, new: impl FnOnce() -> V) -> &mut V {
        let map = &mut self.maps[Self::map_of(hashed.hash)];
        let entry = map.entry(hashed.hash, |(other, _)| other.key == hashed.key, |(other, _)| other.hash);
        let (_, value) = entry.or_insert_with(|| (hashed.clone(), new())).into_mut();
        value
    }

    pub(crate) fn remove(&mut self, Hashed { key, hash }: &Hashed) {
        let map = &mut self.maps[Self::map_of(*hash)];
        if let Ok(entry) = map.find_entry(*hash, |(hashed, _)| hashed.key[..] == key[..]) {
            entry.remove();
        }
    }

    #[cfg(test)]
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Key, &V)> + Clone {
        self.maps.iter().flatten().map(|(hashed, value)| (&hashed.key, value))
    }
}
