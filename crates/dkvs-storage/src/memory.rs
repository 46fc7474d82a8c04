//! An in-memory store for simulations and tests.
//!
//! Reads and commits complete at their first poll, so a simulation that orders its tasks also orders the commits.
//!
//! The store ignores durability levels. A simulation of crashes that lose unsynced writes needs a store of its own.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{Batch, Contents, Durability, Head, KeyRange, Keyspace, ScanLimit, Store, StoreError};

type Trees = [BTreeMap<Bytes, Bytes>; Keyspace::ALL.len()];

/// A [`Store`] in memory, for simulations and tests.
#[derive(Debug, Default)]
pub struct MemoryStore {
    state: Mutex<MemoryState>,
    /// Held by each read and commit, so that a read sees a snapshot.
    isolation: Mutex<()>,
    free_bytes: Mutex<Option<u64>>,
}

#[derive(Debug, Default)]
struct MemoryState {
    trees: Trees,
    is_closed: bool,
}

impl MemoryState {
    fn open(&mut self) -> Result<&mut Trees, StoreError> {
        if self.is_closed { Err(StoreError::Closed) } else { Ok(&mut self.trees) }
    }
}

impl MemoryStore {
    /// An empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the number of free bytes that the store reports. The store accepts writes regardless.
    pub fn set_free_bytes(&self, free_bytes: u64) {
        *self.free_bytes.lock() = Some(free_bytes);
    }

    /// Opens a closed store again, with everything it held.
    pub fn reopen(&self) {
        self.state.lock().is_closed = false;
    }
}

impl Contents for MemoryStore {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let mut state = self.state.lock();
        let trees = state.open()?;
        Ok(trees[keyspace.index()].get(key).cloned())
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let mut state = self.state.lock();
        let trees = state.open()?;
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let entries = trees[keyspace.index()].range::<[u8], _>((start, Bound::Unbounded));
        limit.page(entries.map(|(key, value)| Ok((key.clone(), value.clone()))), Bytes::len)
    }

    fn scan_range(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Head)>, StoreError> {
        let mut state = self.state.lock();
        let trees = state.open()?;
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let entries = range.in_order(trees[keyspace.index()].range::<Bytes, _>(&range.start..&range.end));
        let heads = entries.map(|(key, value)| Ok((key.clone(), Head::whole(value.clone()))));
        limit.page(heads, |head| head.len)
    }
}

impl Store for MemoryStore {
    async fn read<A, F>(&self, reading: F) -> Result<A, StoreError>
    where
        A: Send + 'static,
        F: FnOnce(&dyn Contents) -> Result<A, StoreError> + Send + 'static,
    {
        let _guard = self.isolation.lock();
        self.state.lock().open()?;
        reading(self)
    }

    async fn commit(&self, batch: Batch, _durability: Durability) -> Result<(), StoreError> {
        batch.check()?;
        let _guard = self.isolation.lock();
        let mut state = self.state.lock();
        let trees = state.open()?;
        for (keyspace, key, value) in batch {
            let tree = &mut trees[keyspace.index()];
            match value {
                Some(value) => tree.insert(key, value),
                None => tree.remove(&key),
            };
        }
        Ok(())
    }

    fn poisoned(&self) -> Option<Arc<str>> {
        None
    }

    fn free_bytes(&self) -> Option<u64> {
        *self.free_bytes.lock()
    }

    async fn close(&self) -> Result<(), StoreError> {
        self.state.lock().is_closed = true;
        Ok(())
    }
}
