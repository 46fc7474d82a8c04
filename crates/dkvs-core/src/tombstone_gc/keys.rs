//! The hashing of keys for [`Watches`](super::Watches). Clients choose the keys, so each hash is a SipHash with a
//! random seed.

use std::hash::{BuildHasher, Hasher, RandomState};

use bytes::Bytes;
use hashbrown::HashTable;

/// Hash tables per cycle. Sharding bounds the pause when a table grows and rehashes.
pub(super) const SHARDS: usize = 256;

/// Identifies a key in a watch. Two keys with the same digest would share a watch, so the digest has 128 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyDigest([[u8; 8]; 2]);

/// Computes key digests, which are comparable only within one process.
#[derive(Clone, Debug, Default)]
pub(super) struct Digester([RandomState; 2]);

/// The number of operations that are under way on each key.
#[derive(Clone, Debug, Default)]
pub(super) struct Operations {
    counts: HashTable<(Bytes, u64)>,
    hasher: RandomState,
}

impl KeyDigest {
    pub(super) fn shard(self) -> usize {
        usize::from(self.0[1][0]) % SHARDS
    }

    pub(super) fn hash(self) -> u64 {
        u64::from_ne_bytes(self.0[0])
    }
}

impl Digester {
    pub(super) fn digest(&self, key: &[u8]) -> KeyDigest {
        KeyDigest(self.0.each_ref().map(|hasher| hash(hasher, key).to_ne_bytes()))
    }
}

impl Operations {
    pub(super) fn count(&self, key: &[u8]) -> u64 {
        self.counts.find(hash(&self.hasher, key), |(other, _)| other == key).map_or(0, |(_, count)| *count)
    }

    pub(super) fn begin(&mut self, key: &Bytes) {
        let rehash = |(other, _): &(Bytes, u64)| hash(&self.hasher, other);
        let entry = self.counts.entry(hash(&self.hasher, key), |(other, _)| other == key, rehash);
        let (_, count) = entry.or_insert_with(|| (key.clone(), 0)).into_mut();
        *count += 1;
    }

    pub(super) fn end(&mut self, key: &[u8]) {
        let Ok(mut entry) = self.counts.find_entry(hash(&self.hasher, key), |(other, _)| other == key) else {
            return;
        };
        let (_, count) = entry.get_mut();
        *count -= 1;
        if *count == 0 {
            entry.remove();
        }
    }
}

/// Hashes a key's bytes. Unlike `hash_one`, it does not hash the length first.
fn hash(state: &RandomState, key: &[u8]) -> u64 {
    let mut hasher = state.build_hasher();
    hasher.write(key);
    hasher.finish()
}
