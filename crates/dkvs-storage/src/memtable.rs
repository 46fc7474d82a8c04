//! The writes of one WAL segment in memory, in the order of their keys.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::{Batch, Keyspace};

/// The last write to each key. `None` stands for a removal.
#[derive(Clone, Default)]
pub(crate) struct Memtable([BTreeMap<Key, Option<Bytes>>; Keyspace::ALL.len()]);

/// A key that sorts like its bytes. Most comparisons end at the head, and save the cache miss for the rest.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    /// The first eight bytes, filled up with zeros.
    head: u64,
    bytes: Bytes,
}

impl Key {
    fn new(bytes: Bytes) -> Self {
        let mut head = [0; 8];
        head.iter_mut().zip(&bytes).for_each(|(head, byte)| *head = *byte);
        Self { head: u64::from_be_bytes(head), bytes }
    }

    fn copied(bytes: &[u8]) -> Self {
        Self::new(Bytes::copy_from_slice(bytes))
    }
}

impl Memtable {
    pub(crate) fn apply(&mut self, batch: Batch) {
        for (keyspace, key, value) in batch {
            self.0[keyspace.index()].insert(Key::new(key), value);
        }
    }

    /// The writes after a key, in order.
    pub(crate) fn after(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = (&Bytes, &Option<Bytes>)> {
        let start = after.map(Key::copied).map_or(Bound::Unbounded, Bound::Excluded);
        self.0[keyspace.index()].range((start, Bound::Unbounded)).map(|(key, value)| (&key.bytes, value))
    }

    /// The last write to a key.
    pub(crate) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Option<&Option<Bytes>> {
        self.0[keyspace.index()].get(&Key::copied(key))
    }
}

impl FromIterator<Batch> for Memtable {
    fn from_iter<I: IntoIterator<Item = Batch>>(batches: I) -> Self {
        let mut memtable = Self::default();
        batches.into_iter().for_each(|batch| memtable.apply(batch));
        memtable
    }
}
