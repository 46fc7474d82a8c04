//! A server's store for tests: in memory, with the failures of a disk.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dkvs_storage::{Batch, Contents, Durability, Keyspace, MemoryStore, ScanLimit, Store, StoreError};
use tokio::time::sleep;

/// How often a held read or commit looks whether it may go on.
const HELD_PAUSE: Duration = Duration::from_millis(10);

/// A [`MemoryStore`] that fails on request. After a failed commit it refuses all writes until it is opened
/// again, like a store on a disk.
#[derive(Debug, Default)]
pub struct TestDisk {
    memory: MemoryStore,
    state: Mutex<State>,
    /// All commits so far, for copies and power cuts.
    log: Mutex<Vec<(Batch, Durability)>>,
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
    held_reads: Option<Keyspace>,
    /// Whether the present read has looked at that keyspace.
    is_read_held: bool,
    are_commits_held: bool,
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

    /// Reads of this keyspace do not end until it is released with `None`.
    pub fn hold(&self, keyspace: Option<Keyspace>) {
        self.state().held_reads = keyspace;
    }

    /// Commits do not end while they are held.
    pub fn hold_commits(&self, are_held: bool) {
        self.state().are_commits_held = are_held;
    }

    /// Another disk with the same contents.
    pub async fn copy(&self) -> Self {
        self.up_to_last(Durability::Memory).await
    }

    /// Another disk with only what was synced.
    pub async fn after_power_cut(&self) -> Self {
        self.up_to_last(Durability::Fsync).await
    }

    async fn up_to_last(&self, least: Durability) -> Self {
        let (disk, mut log) =
            (Self::default(), self.log.lock().unwrap_or_else(PoisonError::into_inner).clone());
        while log.pop_if(|(_, durability)| *durability < least).is_some() {}
        for (batch, _) in log {
            disk.commit(batch, Durability::Fsync).await.expect("a store in memory");
        }
        disk
    }

    /// All entries of a keyspace. The store must not be closed.
    pub fn entries(&self, keyspace: Keyspace) -> Vec<(Bytes, Bytes)> {
        let all = ScanLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
        self.memory.scan(keyspace, None, all).expect("a store in memory")
    }

    fn touch(&self, keyspace: Keyspace) {
        let state = &mut *self.state();
        state.is_read_held |= state.held_reads == Some(keyspace);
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
        self.touch(keyspace);
        self.memory.get(keyspace, key)
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        self.touch(keyspace);
        self.memory.scan(keyspace, after, limit)
    }
}

impl Store for TestDisk {
    async fn read<A, F>(&self, reading: F) -> Result<A, StoreError>
    where
        A: Send + 'static,
        F: FnOnce(&dyn Contents) -> Result<A, StoreError> + Send + 'static,
    {
        let found = reading(self);
        let is_held = std::mem::take(&mut self.state().is_read_held);
        while is_held && self.state().held_reads.is_some() {
            sleep(HELD_PAUSE).await;
        }
        found
    }

    async fn commit(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        if self.is_hanging() {
            std::future::pending::<()>().await;
        }
        while self.state().are_commits_held {
            sleep(HELD_PAUSE).await;
        }
        self.try_to_write()?;
        self.log.lock().unwrap_or_else(PoisonError::into_inner).push((batch.clone(), durability));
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
