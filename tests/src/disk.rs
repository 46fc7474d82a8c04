//! A server's store for tests: in memory, with the failures of a disk.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use dkvs_storage::{Batch, Contents, Durability, Keyspace, MemoryStore, ScanLimit, Store, StoreError};

/// A [`MemoryStore`] that fails on request. After a failed commit it refuses all writes until it is opened
/// again, like a store on a disk.
#[derive(Debug, Default)]
pub struct TestDisk {
    memory: MemoryStore,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The reason with which the next commit fails; `None` if it does not fail.
    failing: Option<Arc<str>>,
    poisoned: Option<Arc<str>>,
    /// The number of commits that still end; `None` if all do.
    commits_left: Option<usize>,
    /// The keyspace in which the next read by key fails, if any.
    unreadable: Option<Keyspace>,
}

impl TestDisk {
    /// Makes the next commit fail.
    pub fn fail(&self, reason: &str) {
        self.state().failing = Some(reason.into());
    }

    /// Lets this number of commits end. The one after them never ends.
    pub fn hang_after(&self, commits: usize) {
        self.state().commits_left = Some(commits);
    }

    /// Makes the next read by key in this keyspace fail.
    pub fn fail_read(&self, keyspace: Keyspace) {
        self.state().unreadable = Some(keyspace);
    }

    /// Sets the number of free bytes that the store reports.
    pub fn set_free_bytes(&self, free_bytes: u64) {
        self.memory.set_free_bytes(free_bytes);
    }

    /// Opens the store again, with all that it held except the failed commit.
    pub fn reopen(&self) {
        *self.state() = State::default();
        self.memory.reopen();
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        // No code under this lock can panic, so a poisoned lock guards a consistent state.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the commit that begins now will never end.
    fn is_hanging(&self) -> bool {
        match &mut self.state().commits_left {
            None => false,
            Some(0) => true,
            Some(commits_left) => {
                *commits_left -= 1;
                false
            }
        }
    }

    fn try_to_write(&self) -> Result<(), StoreError> {
        let mut state = self.state();
        if let Some(reason) = state.poisoned.clone() {
            return Err(StoreError::Poisoned { reason });
        }
        let Some(reason) = state.failing.take() else { return Ok(()) };
        state.poisoned = Some(reason.clone());
        Err(StoreError::Unknown { reason })
    }
}

impl Contents for TestDisk {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if self.state().unreadable.take_if(|unreadable| *unreadable == keyspace).is_some() {
            let source = Arc::new(io::Error::other("told to fail"));
            return Err(StoreError::Io { what: "cannot read", path: "memory".into(), source });
        }
        self.memory.get(keyspace, key)
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        self.memory.scan(keyspace, after, limit)
    }
}

impl Store for TestDisk {
    async fn read<A, F>(&self, reading: F) -> Result<A, StoreError>
    where
        A: Send + 'static,
        F: FnOnce(&dyn Contents) -> Result<A, StoreError> + Send + 'static,
    {
        reading(self)
    }

    async fn commit(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        if self.is_hanging() {
            std::future::pending::<()>().await;
        }
        self.try_to_write()?;
        self.memory.commit(batch, durability).await
    }

    fn poisoned(&self) -> Option<Arc<str>> {
        self.state().poisoned.clone()
    }

    fn free_bytes(&self) -> Option<u64> {
        self.memory.free_bytes()
    }

    async fn close(&self) -> Result<(), StoreError> {
        self.memory.close().await
    }
}
