//! A disk in memory. A story can hold back its reads and commits, and cut its power.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use dkvs_storage::{Batch, Contents, Durability, Keyspace, MemoryStore, ScanLimit, Store, StoreError};
use tokio::time::sleep;

#[derive(Default)]
pub(crate) struct Disk {
    memory: MemoryStore,
    commits: Mutex<Vec<(Batch, Durability)>>,
    held: Mutex<Option<Keyspace>>,
    are_commits_held: Mutex<bool>,
    /// The keyspaces that the present read has looked at.
    touched: Mutex<Vec<Keyspace>>,
}

impl Disk {
    /// Reads of this keyspace do not end until it is released with `None`.
    pub(crate) fn hold(&self, keyspace: Option<Keyspace>) {
        *self.held.lock().unwrap() = keyspace;
    }

    /// Commits do not end while they are held.
    pub(crate) fn hold_commits(&self, are_held: bool) {
        *self.are_commits_held.lock().unwrap() = are_held;
    }

    /// Another disk with the same contents.
    pub(crate) async fn copy(&self) -> Self {
        self.up_to_last(Durability::Memory).await
    }

    pub(crate) async fn after_power_cut(&self) -> Self {
        self.up_to_last(Durability::Fsync).await
    }

    async fn up_to_last(&self, least: Durability) -> Self {
        let (disk, mut commits) = (Self::default(), self.commits.lock().unwrap().clone());
        while commits.pop_if(|(_, durability)| *durability < least).is_some() {}
        for (batch, _) in commits {
            disk.commit(batch, Durability::Fsync).await.unwrap();
        }
        disk
    }

    pub(crate) fn entries(&self, keyspace: Keyspace) -> usize {
        let all = ScanLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
        self.memory.scan(keyspace, None, all).unwrap().len()
    }
}

impl Contents for Disk {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.touched.lock().unwrap().push(keyspace);
        self.memory.get(keyspace, key)
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        self.touched.lock().unwrap().push(keyspace);
        self.memory.scan(keyspace, after, limit)
    }
}

impl Store for Disk {
    async fn read<A, F>(&self, reading: F) -> Result<A, StoreError>
    where
        A: Send + 'static,
        F: FnOnce(&dyn Contents) -> Result<A, StoreError> + Send + 'static,
    {
        let found = reading(self);
        let touched = std::mem::take(&mut *self.touched.lock().unwrap());
        while self.held.lock().unwrap().is_some_and(|held| touched.contains(&held)) {
            sleep(Duration::from_millis(10)).await;
        }
        found
    }

    async fn commit(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        while *self.are_commits_held.lock().unwrap() {
            sleep(Duration::from_millis(10)).await;
        }
        self.commits.lock().unwrap().push((batch.clone(), durability));
        self.memory.commit(batch, durability).await
    }

    fn poisoned(&self) -> Option<Arc<str>> {
        None
    }

    fn free_bytes(&self) -> Option<u64> {
        None
    }

    async fn close(&self) -> Result<(), StoreError> {
        Ok(())
    }
}
