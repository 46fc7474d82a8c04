//! A durable, ordered map of bytes with atomic batches: a WAL in front of LSM trees.
//!
//! A server acknowledges a write only when it is durable (*durable before visible*). But a sync may take a second, and
//! the event loop must not block on it. So a [`Store`] is asynchronous, and its own threads wait for the disk.
//!
//! ```text
//!   event loop                          the store's threads
//!   commit(batch) ── WAL append ──────> sync thread, if the commit needs a sync
//!   the future completes <───────────── synced
//!   read(closure) ────────────────────> a read thread: closure(contents)
//!   the future completes <───────────── result
//! ```
//!
//! [`DiskStore`] is the real store, and [`MemoryStore`] serves simulations and tests. [`DataDir`] locks the data
//! directory, checks its owner, and detects an unclean shutdown.
//!
//! Invariants:
//!
//! - Readers see all of a [`Batch`] or nothing, in all [`Keyspace`]s, also after a crash.
//! - Readers see a batch only once it meets its [`Durability`], and never before its commit completes.
//! - Commits are applied in the order in which they were begun.
//! - After a failed write the store refuses all writes ([`StoreError::Poisoned`]) until it is reopened. Any part of the
//!   failed write may be on disk, and a later success would hide that. Reads continue.
//! - A disk store opens with everything that was synced, or not at all.
//!
//! Tests check these invariants on a simulated file system, with a power cut and a failure at each file operation.
//!
//! The store knows no versions, partitions or expiry: keys and values are bytes. A commit that finds the disk full
//! poisons the store like any failed write. So the server checks [`Store::free_bytes`] before it writes, and leaves
//! [`Usage::reserved_bytes`] free.

mod error;

mod batch;

mod key_range;

mod memory;

mod dyn_store;

mod usage;

mod data_dir;

mod disk_store;

mod creation;

mod workers;

mod writer;

mod unflushed;

mod wal;

mod follower;

mod read_pool;

mod memtable;

mod contents;

mod merge;

mod flush;

mod backpressure;

mod throttle;

mod engine;

mod table;

mod watchdog;

mod condition;

mod threads;

mod files;

mod file_system;

mod file_identity;

pub mod raw;

#[cfg(test)]
mod crash_tests;

#[cfg(any(test, fuzzing))]
pub mod fuzzing;

pub use batch::{Batch, KEY_LEN_MAX, VALUE_LEN_MAX};
pub use contents::DiskContents;
pub use data_dir::{DataDir, DataDirError, FORMAT_VERSION, Start, make_private};
pub use disk_store::{DiskConfig, DiskStore};
pub use dkvs_core::durability::Durability;
pub use dyn_store::DynStore;
pub use error::StoreError;
pub use files::{LOST_AND_FOUND, create_dir, sync_dir};
pub use key_range::KeyRange;
pub use memory::MemoryStore;
pub use usage::Usage;

use std::sync::Arc;

use bytes::Bytes;

/// A separate ordered map inside a store. One batch may write to several.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Keyspace {
    /// The records of clients' keys.
    Records,
    /// Server metadata: few keys.
    Meta,
    /// Hints for other servers.
    Hints,
    /// An index of the records that hold only tombstones.
    Tombstones,
    /// An index of the records with expiring values, by time.
    Expiries,
    /// The states of registers.
    Registers,
    /// An index of the registers that need attention: corrupt, expiring and deleted ones.
    RegistersDue,
    /// The pages of large collections.
    Pages,
}

impl Keyspace {
    /// Every keyspace, in order. A store opens all of them.
    pub const ALL: [Self; 8] = [
        Self::Records,
        Self::Meta,
        Self::Hints,
        Self::Tombstones,
        Self::Expiries,
        Self::Registers,
        Self::RegistersDue,
        Self::Pages,
    ];

    /// The keyspace's name on disk. A new name would orphan the data under the old one.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Records => "records",
            Self::Meta => "meta",
            Self::Hints => "hints",
            Self::Tombstones => "tombstones",
            Self::Expiries => "expiries",
            Self::Registers => "registers",
            Self::RegistersDue => "registers-due",
            Self::Pages => "pages",
        }
    }

    /// The keyspace's position in [`Keyspace::ALL`], for tables with one entry per keyspace.
    pub(crate) fn index(self) -> usize {
        self as usize
    }
}

/// Limits for one [`Contents::scan`]. The first entry may exceed `bytes_max`, so that a paged scan can pass a large
/// value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanLimit {
    /// At most this many entries.
    pub entries_max: usize,
    /// At most this many bytes of keys and values together.
    pub bytes_max: usize,
}

impl ScanLimit {
    /// Collects the first entries that fit the limit. `len` gives the bytes that a value is charged.
    ///
    /// # Errors
    /// The first error among the entries. An entry beyond `entries_max` is not read, as it may be corrupt.
    pub fn page<V>(
        self,
        entries: impl Iterator<Item = Result<(Bytes, V), StoreError>>,
        len: impl Fn(&V) -> usize,
    ) -> Result<Vec<(Bytes, V)>, StoreError> {
        /// Caps preallocation: a short range needs no second allocation, and a high limit wastes no memory.
        const RESERVED_MAX: usize = 64;
        let mut page = Vec::with_capacity(self.entries_max.min(RESERVED_MAX));
        let mut bytes = 0_usize;
        for entry in entries.take(self.entries_max) {
            let (key, value) = entry?;
            bytes = bytes.saturating_add(key.len() + len(&value));
            if bytes > self.bytes_max && !page.is_empty() {
                break;
            }
            page.push((key, value));
        }
        Ok(page)
    }
}

/// A [`Head`] has at least this many bytes of its value.
pub const HEAD_LEN: usize = 256;

/// The *head* of a value: a prefix that a store can read cheaply, because the rest of a long value is in another file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    /// The first [`HEAD_LEN`] bytes or more, or the whole value. Empty if corruption has left only the key.
    pub bytes: Bytes,
    /// The length of the whole value.
    pub len: usize,
}

impl Head {
    fn whole(bytes: Bytes) -> Self {
        Self { len: bytes.len(), bytes }
    }

    /// Whether the head is the whole value.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.bytes.len() == self.len
    }
}

/// A snapshot of a store. Reads may block on the disk.
pub trait Contents {
    /// The value of `key`, or `None`.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the value is corrupt, [`StoreError::Io`] for other failures.
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Like [`get`](Self::get), but a value above `len_max` need not be read. Its [`Head`] is then not whole.
    ///
    /// # Errors
    /// The same as for [`get`](Self::get).
    fn get_up_to(&self, keyspace: Keyspace, key: &[u8], _len_max: usize) -> Result<Option<Head>, StoreError> {
        Ok(self.get(keyspace, key)?.map(Head::whole))
    }

    /// Entries in key order, from the first key strictly greater than `after` (`None`: from the first key).
    /// To read on, pass the last key that was returned.
    ///
    /// # Errors
    /// The same as for [`get`](Self::get).
    fn scan(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError>;

    /// Like [`scan`](Self::scan), but returns only the [`Head`] of each value, which saves reading long ones. The limit
    /// counts only the bytes that are returned.
    ///
    /// # Errors
    /// The same as for [`get`](Self::get). Corruption beyond the head is not detected. A corrupt entry whose key is
    /// known is no error: its head is empty, and not whole.
    fn scan_heads(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Head)>, StoreError> {
        let page = self.scan(keyspace, after, limit)?;
        Ok(page.into_iter().map(|(key, bytes)| (key, Head::whole(bytes))).collect())
    }

    /// Like [`scan_heads`](Self::scan_heads), but within a range and in its direction. The entries may share their
    /// memory with many others, so do not keep them for long.
    ///
    /// # Errors
    /// The same as for [`scan_heads`](Self::scan_heads).
    fn scan_range(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Head)>, StoreError>;
}

/// An ordered, durable map per [`Keyspace`], written in atomic batches.
///
/// Only the store's own threads wait for the disk. After [`Store::close`], reads and commits return
/// [`StoreError::Closed`].
pub trait Store: Send + Sync + 'static {
    /// Runs `reading` on a thread that may block, against a snapshot taken at the first poll. Reads run concurrently,
    /// and may end in any order.
    ///
    /// The snapshot holds exactly the commits whose futures have completed, and nothing of a commit in flight. A commit
    /// whose future was dropped becomes visible with a later one.
    ///
    /// If the future is dropped, `reading` may still run. `reading` must not panic: a store on disk would abort the
    /// process.
    fn read<A, F>(&self, reading: F) -> impl Future<Output = Result<A, StoreError>> + Send
    where
        Self: Sized,
        A: Send + 'static,
        F: FnOnce(&dyn Contents) -> Result<A, StoreError> + Send + 'static;

    /// What [`Contents::get`] would find, if the store can answer without waiting for the disk or for another thread.
    /// `None`, which is also the result of any error, means that the caller must use [`Store::read`].
    fn get_now(&self, _keyspace: Keyspace, _key: &[u8]) -> Option<Option<Bytes>> {
        None
    }

    /// Applies all of the batch or nothing.
    ///
    /// On `Ok` the batch is as durable as requested, and later reads see it. An `Fsync` commit also syncs all earlier
    /// commits, even if its batch is empty.
    ///
    /// If the future is dropped, the batch is applied whole or not at all.
    fn commit(
        &self,
        batch: Batch,
        durability: Durability,
    ) -> impl Future<Output = Result<(), StoreError>> + Send
    where
        Self: Sized;

    /// The first failure, if there was one. The store has refused all writes since.
    fn poisoned(&self) -> Option<Arc<str>>;

    /// The error that keeps the WAL from being flushed, once the backlog is so large that commits would soon stop.
    /// Callers should refuse writes meanwhile. The store keeps retrying, so the error may be temporary.
    fn stalled_by(&self) -> Option<StoreError> {
        None
    }

    /// Free bytes on the store's file system; `None` if unlimited or unknown. Each call is a system call.
    fn free_bytes(&self) -> Option<u64>;

    /// The size of the store's file system; `None` if unlimited or unknown. Each call is a system call.
    fn capacity_bytes(&self) -> Option<u64> {
        None
    }

    /// About how many recent gets there were for each one that waited for the disk. The closure of one [`Store::read`]
    /// should run no more gets than this, so that waits for the disk happen on different threads.
    fn gets_per_disk_read(&self) -> usize {
        usize::MAX
    }

    /// Disk metrics, if the store has a disk.
    fn usage(&self) -> Option<&Arc<Usage>> {
        None
    }

    /// Finishes the reads and commits in flight, syncs everything, and stops the store's threads.
    ///
    /// Closing is idempotent. After an error, accepted writes may not be on disk: the shutdown was unclean.
    fn close(&self) -> impl Future<Output = Result<(), StoreError>> + Send
    where
        Self: Sized;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keyspaces_index_is_its_place_in_all() {
        for (index, keyspace) in Keyspace::ALL.into_iter().enumerate() {
            assert_eq!(keyspace.index(), index);
        }
    }

    #[test]
    fn a_stronger_durability_is_greater() {
        assert!(Durability::Memory < Durability::Interval && Durability::Interval < Durability::Fsync);
    }
}
