//! The store on disk: a WAL for commits, and behind it the *engine*, LSM trees and blob files, for everything else. The
//! WAL is a series of files, its *segments*.
//!
//! ```text
//!   THREAD         WORK                                                                            MODULE
//!   caller         commit ──> WAL ─────────────────────────────────> done, if it needs no sync     [writer]
//!   sync thread                └──> fdatasync ─────────────────────> done                          [wal::sync]
//!   follower thread            └──> memtable                                                       [follower]
//!   read threads                      ├──> snapshots, for the closures of Store::read              [read_pool]
//!   flush thread                      └──> tables and blob files; then the segment is deleted      [flush]
//!   compaction thread                        └──> fewer tables, less garbage                       [engine]
//!   throttle thread   delays "done" while flushes are behind                                      [throttle]
//!   watchdog       once a second                                                                   [watchdog]
//! ```
//! The caller of a commit appends it to the WAL, and continues once the kernel has the bytes. The follower reads them
//! back into the memtable: in chunks, and before each snapshot. So commits take no memory while that thread is behind.
//! Within a budget, two kinds of commits are handed to the follower directly instead: those with long values, which
//! reading back would copy, and those between frequent reads.
//!
//! Callers touch the engine only in `get_now`, which never waits for the disk. If the engine lags behind, commits are
//! slowed by [backpressure](crate::backpressure).
//!
//! [`workers`](crate::workers) recovers the store and connects these threads. All of them reach the disk through a
//! [`FileSystem`](crate::file_system::FileSystem).

use std::fs::TryLockError;
use std::io;
use std::path::Path;
use std::sync::{Arc, Weak, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{oneshot, watch};

use crate::condition::Condition;
use crate::contents::DiskContents;
use crate::engine::{Engine, manifest};
use crate::file_system::{Access, File};
use crate::files::Dir;
use crate::follower::SnapshotRead;
use crate::threads::spawn;
use crate::workers::Workers;
use crate::writer::SharedWriter;
use crate::{Batch, Contents, Durability, Keyspace, Store, StoreError, Usage, creation};

/// An operator's choices about a [`DiskStore`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskConfig {
    /// Memory for the filters and indexes of tables. They take about 2.5 bytes for a short record. Default 64 MiB.
    pub cache_bytes_max: u64,
    /// `Interval` commits are on the disk after at most this time. Default 100 ms: ten syncs a second do not
    /// wear out a disk.
    pub flush_interval: Duration,
    /// The length of a full WAL segment. Longer ones take more memory, and more time to open. Shorter ones
    /// make the engine merge its tables more often. Default 16 MiB.
    pub log_bytes_max: u64,
    /// A segment that is not full is flushed after this time, so that its deletions free space. Default 15 s.
    pub log_age_max: Duration,
    /// The free space below which the caller writes no new data. The store keeps less garbage as free space approaches
    /// it.
    pub free_bytes_min: u64,
}

impl Default for DiskConfig {
    fn default() -> Self {
        Self {
            cache_bytes_max: 64 << 20,
            flush_interval: Duration::from_millis(100),
            log_bytes_max: 16 << 20,
            log_age_max: Duration::from_secs(15),
            free_bytes_min: 0,
        }
    }
}

/// An ordered map of bytes in a directory; see [`Store`].
pub struct DiskStore {
    dir: Dir,
    writer: Arc<SharedWriter>,
    condition: Arc<Condition>,
    /// The reference is weak, so that a closed store holds no files.
    engine: Weak<Engine>,
    /// The result of closing, once all threads have ended.
    end: watch::Receiver<Option<Result<(), StoreError>>>,
    /// The thread that waits for all others.
    last: Option<JoinHandle<()>>,
}

impl DiskStore {
    /// Opens the store in `dir`, and recovers its WAL. In a missing or empty directory it creates one, and
    /// it finishes an interrupted creation.
    ///
    /// This blocks. The store needs `dir` for itself; [`DataDir`](crate::DataDir) makes sure that it is the
    /// right directory.
    ///
    /// # Errors
    /// [`StoreError::InUse`], [`StoreError::Corrupt`] or [`StoreError::Io`].
    pub fn open(dir: &Path, config: &DiskConfig) -> Result<Self, StoreError> {
        let dir = Dir::os(dir);
        let lock = claim(&dir)?;
        Self::start(&dir, lock, config)
    }

    /// Recovers a [locked](claim) store, and starts its threads.
    pub(crate) fn start(dir: &Dir, lock: Box<dyn File>, config: &DiskConfig) -> Result<Self, StoreError> {
        let workers = Workers::recover(dir, &*lock, config)?;
        let (ended, end) = watch::channel(None);
        let mut store = Self {
            dir: dir.clone(),
            writer: Arc::clone(&workers.shared.writer),
            condition: Arc::clone(&workers.shared.condition),
            engine: Arc::downgrade(&workers.shared.engine),
            end,
            last: None,
        };
        let failed = |e| StoreError::io("start the threads of", &dir.path, e);
        let threads = workers.spawn().map_err(failed)?;
        let condition = Arc::clone(&store.condition);
        let wait = move || {
            for thread in threads {
                drop(thread.join());
            }
            // The lock is released explicitly, because a child process that is being started shares the descriptor.
            let _ = lock.unlock();
            ended.send_replace(Some(condition.check()));
        };
        store.last = Some(spawn("dkvs-close", wait).map_err(failed)?);
        Ok(store)
    }

    /// A copy of the contents that [`Store::read`] would use now, for tools and tests. This blocks.
    ///
    /// Use the copy before the next commit and before the store closes: later it may show a mix of states.
    ///
    /// # Errors
    /// [`StoreError::Closed`].
    pub fn contents(&self) -> Result<DiskContents, StoreError> {
        let (answer, copied) = mpsc::channel();
        self.begin_reading(Box::new(move |contents| _ = answer.send(contents.clone())))?;
        copied.recv().map_err(|_| StoreError::Closed)
    }

    fn begin_reading(&self, reading: SnapshotRead) -> Result<(), StoreError> {
        self.writer.lock().as_mut().ok_or(StoreError::Closed)?.read(reading)
    }

    fn begin_closing(&self) {
        self.writer.lock().take();
        self.condition.close();
    }
}

/// Locks `dir`, and creates a store in it if there is none. Returns the open directory, which holds the lock.
pub(crate) fn claim(dir: &Dir) -> Result<Box<dyn File>, StoreError> {
    dir.create()?;
    let lock = lock(dir)?;
    if creation::is_blank(dir)? {
        creation::create(dir)?;
    }
    Ok(lock)
}

/// Whether `dir` has a manifest, and so a store of this format, complete or not.
pub(crate) fn has_manifest(dir: &Path) -> io::Result<bool> {
    dir.join(manifest::NAME).try_exists()
}

fn lock(dir: &Dir) -> Result<Box<dyn File>, StoreError> {
    let Dir { fs, path } = dir;
    let file = fs.open(path, Access::Read).map_err(|e| StoreError::io("open", path, e))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(StoreError::InUse { path: path.clone() }),
        Err(TryLockError::Error(e)) => Err(StoreError::io("lock", path, e)),
    }
}

fn thread_is_gone() -> StoreError {
    StoreError::Poisoned { reason: "a thread of the store ended unexpectedly".into() }
}

impl std::fmt::Debug for DiskStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DiskStore").field("dir", &self.dir.path).finish_non_exhaustive()
    }
}

impl Store for DiskStore {
    async fn read<A, F>(&self, reading: F) -> Result<A, StoreError>
    where
        A: Send + 'static,
        F: FnOnce(&dyn Contents) -> Result<A, StoreError> + Send + 'static,
    {
        let (answer, answered) = oneshot::channel();
        // A caller that has left needs no answer.
        self.begin_reading(Box::new(move |contents| _ = answer.send(reading(contents))))?;
        answered.await.map_err(|_| StoreError::Closed)?
    }

    fn get_now(&self, keyspace: Keyspace, key: &[u8]) -> Option<Option<Bytes>> {
        if self.writer.lock().as_ref()?.unflushed.may_have(key) {
            return None;
        }
        self.engine.upgrade()?.get_now(keyspace, key)
    }

    async fn commit(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        batch.check()?;
        let (commit, answered) =
            self.writer.lock().as_mut().ok_or(StoreError::Closed)?.begin(batch, durability)?;
        if let Some(answered) = answered {
            let is_gone = |_| StoreError::Unknown { reason: "the sync thread ended unexpectedly".into() };
            answered.await.map_err(is_gone)??;
        }
        if let Some(writer) = &mut *self.writer.lock() {
            writer.end(commit);
        }
        Ok(())
    }

    fn poisoned(&self) -> Option<Arc<str>> {
        self.condition.poison.get().cloned()
    }

    fn stalled_by(&self) -> Option<StoreError> {
        self.condition.stalled_by()
    }

    fn free_bytes(&self) -> Option<u64> {
        self.dir.free_bytes()
    }

    fn capacity_bytes(&self) -> Option<u64> {
        self.dir.capacity_bytes()
    }

    fn gets_per_disk_read(&self) -> usize {
        self.engine.upgrade().map_or(usize::MAX, |engine| engine.hit_rate.gets_per_miss())
    }

    fn usage(&self) -> Option<&Arc<Usage>> {
        Some(&self.condition.usage)
    }

    async fn close(&self) -> Result<(), StoreError> {
        self.begin_closing();
        match self.end.clone().wait_for(Option::is_some).await {
            Ok(result) => result.clone().unwrap_or(Ok(())),
            Err(_) => Err(thread_is_gone()),
        }
    }
}

impl Drop for DiskStore {
    /// Closes the store if its owner did not, and waits for that.
    fn drop(&mut self) {
        self.begin_closing();
        if let Some(thread) = self.last.take() {
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;
    use std::thread;
    use std::time::Instant;

    use super::*;
    use crate::wal::Segment;
    use crate::wal::sync::Sync;

    const PATIENCE: Duration = Duration::from_secs(20);

    fn batch() -> Batch {
        let mut batch = Batch::new();
        batch.put(Keyspace::Records, "key", "value");
        batch
    }

    fn open(dir: &tempfile::TempDir, flush_interval: Duration) -> DiskStore {
        DiskStore::open(dir.path(), &DiskConfig { flush_interval, ..DiskConfig::default() }).unwrap()
    }

    /// Makes all WAL writes fail, and syncs too if `with_syncs`.
    fn break_log(store: &DiskStore, with_syncs: bool) {
        let mut writer = store.writer.lock();
        let writer = writer.as_mut().unwrap();
        // Nobody can write to the reading end of a pipe, and no pipe can be synced.
        let (pipe, _) = io::pipe().unwrap();
        let (pipe, active) = (std::fs::File::from(std::os::fd::OwnedFd::from(pipe)), &writer.segment);
        let broken = Segment::new(Box::new(pipe), active.path.clone(), active.next(), active.len());
        if with_syncs {
            writer.syncs.send(Sync::Next(broken)).unwrap();
        } else {
            writer.segment = broken;
        }
    }

    #[tokio::test]
    async fn a_get_without_a_wait_never_shows_what_the_wal_has_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let config = DiskConfig {
            log_bytes_max: 2_000,
            log_age_max: Duration::from_millis(1),
            ..DiskConfig::default()
        };
        let mut model = vec![None; 100];
        let mut answered = [0, 0];
        for life in 0..4 {
            let store = DiskStore::open(dir.path(), &config).unwrap();
            for commit in life * 70..(life + 1) * 70 {
                (0..200).for_each(|_| store.engine.upgrade().unwrap().hit_rate.saw_hit());
                for (key, expected) in (0_u8..).zip(&model) {
                    let Some(found) = store.get_now(Keyspace::Records, &[key]) else { continue };
                    assert_eq!(found, *expected, "key {key} at commit {commit}");
                    answered[usize::from(found.is_some())] += 1;
                }
                let key = u8::try_from(commit * 7 % 100).unwrap();
                let value = (commit % 9 > 0).then(|| Bytes::from(format!("{commit:100}")));
                let mut batch = Batch::new();
                match value.clone() {
                    Some(value) => batch.put(Keyspace::Records, vec![key], value),
                    None => batch.delete(Keyspace::Records, vec![key]),
                }
                store.commit(batch, Durability::Memory).await.unwrap();
                model[usize::from(key)] = value;
            }
        }
        let manifest = std::fs::File::open(dir.path().join(manifest::NAME)).unwrap();
        let has_support = manifest.read_cached_at(&mut [0], 0).is_ok();
        assert!(answered[0] > 0 && (answered[1] > 0) == has_support, "{answered:?}");
    }

    #[tokio::test]
    async fn an_interval_commit_is_synced_without_any_further_call() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir, Duration::from_millis(5));
        store.commit(batch(), Durability::Interval).await.unwrap();
        let start = Instant::now();
        while store.condition.is_unsynced.load(Ordering::SeqCst) {
            assert!(start.elapsed() < PATIENCE);
            thread::yield_now();
        }
    }

    #[tokio::test]
    async fn a_commit_waits_while_flushes_are_far_behind_and_never_for_a_sync_that_it_does_not_need() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir, Duration::from_millis(5));
        // The sync thread hears nothing any more, as if it were in a long sync.
        let (syncs, _unheard) = mpsc::channel();
        store.writer.lock().as_mut().unwrap().syncs = syncs;
        let backpressure = &store.condition.backpressure;
        (0..4).for_each(|_| backpressure.segment_is_full());
        let mut commit = std::pin::pin!(store.commit(batch(), Durability::Interval));
        assert!(tokio::time::timeout(Duration::from_millis(50), &mut commit).await.is_err());
        backpressure.flush_has_ended();
        tokio::time::timeout(PATIENCE, commit).await.expect("a stall").unwrap();
        assert_eq!(store.usage().unwrap().stalls.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn a_failed_write_is_unknown_and_every_later_commit_is_poisoned() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir, Duration::from_secs(3_600));
        store.commit(batch(), Durability::Memory).await.unwrap();
        break_log(&store, false);
        let error = store.commit(batch(), Durability::Memory).await.unwrap_err();
        assert!(matches!(error, StoreError::Unknown { .. }), "{error}");
        for durability in [Durability::Memory, Durability::Fsync] {
            let error = store.commit(Batch::new(), durability).await.unwrap_err();
            assert!(error.to_string().contains("takes no more writes until a restart"), "{error}");
        }
        assert!(store.poisoned().is_some());
        assert!(store.read(|_| Ok(())).await.is_ok(), "reads go on");
        assert!(store.close().await.is_err(), "such a stop is not clean");
        assert!(store.close().await.is_err(), "every caller hears the same");
    }

    #[tokio::test]
    async fn a_failed_sync_fails_the_commits_that_wait_for_it_and_poisons_the_store() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir, Duration::from_secs(3_600));
        break_log(&store, true);
        let (first, second) =
            tokio::join!(store.commit(batch(), Durability::Fsync), store.commit(batch(), Durability::Fsync));
        for error in [first.unwrap_err(), second.unwrap_err()] {
            assert!(error.to_string().contains("a sync failed"), "{error}");
        }
        assert!(matches!(store.commit(batch(), Durability::Memory).await, Err(StoreError::Poisoned { .. })));
        assert!(store.close().await.is_err());
    }
}
