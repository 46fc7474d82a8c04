//! A server's store for tests: a fake disk that takes no time, and fails on request.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use dkvs_fake_disk::{Disk, DiskConditions, Entries, FakeStore, Script, Tree};
use dkvs_storage::{Batch, Contents, Durability, Head, KeyRange, Keyspace, ScanLimit, Store, StoreError};

/// A store in memory that fails on request. After a failed commit it refuses all writes until it is opened again, like
/// a store on a disk.
#[derive(Debug)]
pub struct TestDisk {
    disk: Disk,
    store: Mutex<Arc<FakeStore>>,
    free_bytes: Mutex<Option<u64>>,
}

impl Default for TestDisk {
    fn default() -> Self {
        Self::with(Tree::new())
    }
}

impl TestDisk {
    fn with(entries: Tree) -> Self {
        let disk = Disk::new(0);
        disk.set(|conditions| *conditions = DiskConditions::instant());
        disk.restore(entries);
        Self { store: Mutex::new(Arc::new(FakeStore::open(&disk).0)), disk, free_bytes: Mutex::default() }
    }

    /// Makes the next commit fail.
    pub fn fail(&self, reason: &str) {
        self.disk.lock().script.failing = Some(reason.into());
    }

    /// Lets this many more commits complete. The next commit hangs forever.
    pub fn hang_after(&self, commits: usize) {
        self.disk.lock().script.commits_left = Some(commits);
    }

    /// Makes the next read by key in this keyspace fail.
    pub fn fail_read(&self, keyspace: Keyspace) {
        self.disk.lock().script.unreadable = Some(keyspace);
    }

    /// Blocks reads of this keyspace until they are released by a call with `None`.
    pub fn hold(&self, keyspace: Option<Keyspace>) {
        self.disk.lock().script.held_reads = keyspace;
    }

    /// Blocks all commits, or releases them.
    pub fn hold_commits(&self, are_held: bool) {
        self.disk.lock().script.are_commits_held = are_held;
    }

    /// How many records have been read by their keys, and not in a scan.
    pub fn records_read(&self) -> usize {
        self.disk.lock().script.records_read
    }

    /// How many pages of collections have been read by their keys.
    pub fn page_reads(&self) -> usize {
        self.disk.lock().script.page_reads
    }

    /// Another disk with the same contents.
    pub async fn copy(&self) -> Self {
        Self::with(self.disk.lock().visible.clone())
    }

    /// Another disk with only what was synced.
    pub async fn after_power_cut(&self) -> Self {
        Self::with(self.disk.lock().synced.clone())
    }

    /// All entries of a keyspace.
    pub fn entries(&self, keyspace: Keyspace) -> Vec<(Bytes, Bytes)> {
        let all = ScanLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
        Entries(&self.disk.lock().visible).scan(keyspace, None, all).expect("a store in memory")
    }

    /// Sets the number of free bytes that the store reports. The store still accepts writes.
    pub fn set_free_bytes(&self, free_bytes: u64) {
        *self.free_bytes.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(free_bytes).filter(|free| *free < u64::MAX);
    }

    /// Opens the store again, with all that it held except the failed commit.
    pub fn reopen(&self) {
        self.disk.lock().script = Script::default();
        *self.store.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(FakeStore::open(&self.disk).0);
    }

    fn store(&self) -> Arc<FakeStore> {
        self.store.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Contents for TestDisk {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.store().get(keyspace, key)
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        self.store().scan(keyspace, after, limit)
    }

    fn scan_range(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Head)>, StoreError> {
        self.store().scan_range(keyspace, range, limit)
    }
}

impl Store for TestDisk {
    async fn read<A, F>(&self, reading: F) -> Result<A, StoreError>
    where
        A: Send + 'static,
        F: FnOnce(&dyn Contents) -> Result<A, StoreError> + Send + 'static,
    {
        self.store().read(reading).await
    }

    async fn commit(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        self.store().commit(batch, durability).await
    }

    fn poisoned(&self) -> Option<Arc<str>> {
        self.store().poisoned()
    }

    fn free_bytes(&self) -> Option<u64> {
        *self.free_bytes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn close(&self) -> Result<(), StoreError> {
        self.store().close().await
    }
}
