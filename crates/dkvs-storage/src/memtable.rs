//! The writes of one WAL segment in memory, in the order of their keys.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use crate::table::sort_prefix;
use crate::{Batch, KeyRange, Keyspace};

/// The last write to each key. `None` stands for a removal.
#[derive(Clone, Default)]
pub struct Memtable([BTreeMap<Key, Option<Bytes>>; Keyspace::ALL.len()]);

/// The memtable of the active segment. Its clones are cheap snapshots.
///
/// A layer that a snapshot shares is immutable, so later writes go to a new layer on top. Layers are merged once no
/// snapshot shares them. Shared layers are merged too, by copying, unless the upper one is less than half as large as
/// the one below. That bounds their number.
#[derive(Clone, Default)]
pub(crate) struct LayeredMemtable {
    /// The layers, oldest first.
    layers: Vec<Arc<Memtable>>,
}

/// A key that sorts like its bytes. `head` holds the first eight bytes, which decide most comparisons without a cache
/// miss for the rest.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    head: u64,
    bytes: Bytes,
}

impl Key {
    fn new(bytes: Bytes) -> Self {
        Self { head: sort_prefix(&bytes), bytes }
    }

    fn copied(bytes: &[u8]) -> Self {
        Self::new(Bytes::copy_from_slice(bytes))
    }
}

impl Memtable {
    /// Adds the writes of a batch.
    pub fn apply(&mut self, batch: Batch) {
        for (keyspace, key, value) in batch {
            self.0[keyspace.index()].insert(Key::new(key), value);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(BTreeMap::len).sum()
    }

    /// The writes after a key, in order.
    pub fn after(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = (&Bytes, &Option<Bytes>)> {
        let start = after.map(Key::copied).map_or(Bound::Unbounded, Bound::Excluded);
        self.0[keyspace.index()].range((start, Bound::Unbounded)).map(|(key, value)| (&key.bytes, value))
    }

    /// The writes in a range, in the order of their keys. The range must not be empty.
    pub(crate) fn range(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
    ) -> impl DoubleEndedIterator<Item = (&Bytes, &Option<Bytes>)> {
        let keys = Key::new(range.start.clone())..Key::new(range.end.clone());
        self.0[keyspace.index()].range(keys).map(|(key, value)| (&key.bytes, value))
    }

    /// The last write to a key.
    pub(crate) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Option<&Option<Bytes>> {
        self.0[keyspace.index()].get(&Key::copied(key))
    }
}

impl LayeredMemtable {
    pub(crate) fn new(memtable: Memtable) -> Self {
        Self { layers: vec![Arc::new(memtable)] }
    }

    pub(crate) fn apply(&mut self, batch: Batch) {
        while let [.., below, top] = &self.layers[..]
            && (Arc::strong_count(below) == 1 || below.len() <= 2 * top.len())
        {
            self.merge_top();
        }
        match self.layers.last_mut().and_then(Arc::get_mut) {
            Some(top) => top.apply(batch),
            None => self.layers.push(Arc::new(Memtable::from_iter([batch]))),
        }
    }

    pub(crate) fn newest_first(&self) -> impl Iterator<Item = &Memtable> {
        self.layers.iter().rev().map(|layer| &**layer)
    }

    pub(crate) fn into_memtable(mut self) -> Arc<Memtable> {
        while self.layers.len() > 1 {
            self.merge_top();
        }
        self.layers.pop().unwrap_or_default()
    }

    fn merge_top(&mut self) {
        let (Some(top), Some(below)) = (self.layers.pop(), self.layers.last_mut()) else {
            unreachable!("a merge has two layers");
        };
        for (older, newer) in Arc::make_mut(below).0.iter_mut().zip(Arc::unwrap_or_clone(top).0) {
            older.extend(newer);
        }
    }
}

impl FromIterator<Batch> for Memtable {
    fn from_iter<I: IntoIterator<Item = Batch>>(batches: I) -> Self {
        let mut memtable = Self::default();
        for batch in batches {
            memtable.apply(batch);
        }
        memtable
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_keep_their_contents_and_need_few_layers() {
        let last = |memtable: &LayeredMemtable| {
            memtable.newest_first().find_map(|layer| layer.get(Keyspace::Meta, b"last")).cloned().flatten()
        };
        let mut memtable = LayeredMemtable::default();
        let mut snapshots = Vec::new();
        for number in 0..1_000 {
            let mut batch = Batch::new();
            batch.put(Keyspace::Records, number.to_string(), "");
            batch.put(Keyspace::Meta, "last", number.to_string());
            memtable.apply(batch);
            assert!(memtable.layers.len() <= 11, "{} layers", memtable.layers.len());
            snapshots.push(memtable.clone());
        }
        for (number, snapshot) in snapshots.into_iter().enumerate() {
            assert_eq!(last(&snapshot), Some(number.to_string().into()));
        }
        memtable.apply(Batch::new());
        assert_eq!((memtable.layers.len(), last(&memtable)), (1, Some("999".into())));
        assert_eq!(memtable.into_memtable().len(), 1_001);
    }
}
