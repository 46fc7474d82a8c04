//! An ordered map of bytes on a disk, written in atomic batches.
//!
//! A server must never take back an answer, so everything it promises is on the disk first (*durable before
//! visible*). But a disk may take a second, and a server is one thread that has others to serve meanwhile. So
//! a [`Store`] answers later: its own threads wait for the disk, its callers await a future.
//!
//! ```text
//!   server's thread                     the store's threads
//!   commit(batch) ── written ─────────> sync thread, if the commit has to be on the disk
//!   the future completes <───────────── synced
//!   read(closure) ────────────────────> read thread: closure(contents)
//!   the future completes <───────────── result
//! ```
//!
//! There are two stores: [`DiskStore`] on disk, and [`MemoryStore`] for simulations and tests. [`DataDir`]
//! guards the directory around a store: it knows whether another process uses the directory, whose data it
//! has, and whether the last stop was clean.
//!
//! Invariants:
//!
//! - Readers see all of a [`Batch`] or nothing, in all [`Keyspace`]s, also after a crash.
//! - Readers see a batch only after it is as durable as its [`Durability`] demands, and no earlier than its
//!   caller hears of it.
//! - Commits are applied in the order in which they were begun.
//! - After a failed write the store refuses all further writes ([`StoreError::Poisoned`]) until it is opened
//!   again. Any part of the failed write may be on the disk, and a later success would hide that.
//!   Reads go on.
//! - A store on disk opens with all that was synced, or not at all.
//!
//! It leaves out versions, partitions and expiry: keys and values are bytes. A commit that finds the disk full
//! poisons the store like any failed write. So the server checks [`Store::free_bytes`] before it writes, and leaves
//! [`Usage::reserved_bytes`] free.

mod error;

mod batch;

mod memory;

mod any;

mod usage;

mod data_dir;

mod disk_store;

mod writer;

mod wal;

mod reader;

mod memtable;

mod contents;

mod merge;

mod flush;

mod backpressure;

mod throttle;

mod engine;

mod watchdog;

mod condition;

mod files;

mod legacy;

pub use any::AnyStore;
pub use batch::{Batch, KEY_LEN_MAX, VALUE_LEN_MAX};
pub use contents::DiskContents;
pub use data_dir::{DataDir, DataDirError, FORMAT_VERSION, Start, make_private};
pub use disk_store::{DiskConfig, DiskStore};
pub use error::StoreError;
pub use files::{LOST_AND_FOUND, create_dir, sync_dir};
pub use legacy::{LegacyLayout, LegacyStore};
pub use memory::MemoryStore;
pub use usage::Usage;

use bytes::Bytes;
use std::{future::Future, sync::Arc};

/// A separate ordered map inside a store. One batch may write to several.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Keyspace {
    /// The records of clients' keys.
    Records,
    /// The server's notes about itself: few keys, rarely written.
    Meta,
    /// Writes that this server keeps for other servers until they have them.
    Hints,
    /// The places of records that hold only tombstones.
    Tombstones,
    /// The places of records with values that expire, in the order of their times.
    Expiries,
}

impl Keyspace {
    /// Every keyspace, in order. A store opens all of them.
    pub const ALL: [Self; 5] = [Self::Records, Self::Meta, Self::Hints, Self::Tombstones, Self::Expiries];

    /// The keyspace's name on disk. A new name would orphan the data under the old one.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Records => "records",
            Self::Meta => "meta",
            Self::Hints => "hints",
            Self::Tombstones => "tombstones",
            Self::Expiries => "expiries",
        }
    }

    /// The keyspace's position in [`Keyspace::ALL`], for tables with one entry per keyspace.
    pub(crate) fn index(self) -> usize {
        match self {
            Self::Records => 0,
            Self::Meta => 1,
            Self::Hints => 2,
            Self::Tombstones => 3,
            Self::Expiries => 4,
        }
    }
}

/// How safe a batch must be before its commit completes. A stronger level is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Durability {
    /// The operating system has the batch. A killed process loses nothing; a power cut may lose any amount.
    Memory,
    /// As `Memory`, and the store syncs the batch to the disk within its flush interval. A power cut loses at
    /// most the writes of that interval.
    Interval,
    /// The batch is on the disk, and so is every batch that was committed before it.
    Fsync,
}

/// How much one [`Contents::scan`] may return. Both limits hold, with one exception: the first entry is
/// always returned (unless `entries_max` is 0). Otherwise a scan in several steps could not get past a large
/// value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanLimit {
    /// At most this many entries.
    pub entries_max: usize,
    /// At most this many bytes of keys and values together.
    pub bytes_max: usize,
}

impl ScanLimit {
    /// Whether a scan that has found `entries` entries of `bytes` bytes may add one of `entry_len` bytes.
    pub(crate) fn admits(self, entries: usize, bytes: usize, entry_len: usize) -> bool {
        entries < self.entries_max && (entries == 0 || bytes.saturating_add(entry_len) <= self.bytes_max)
    }
}

/// A [`Head`] has at least this many bytes of its value.
pub const HEAD_LEN: usize = 256;

/// The beginning of a value. A store reads it without the rest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    /// The first [`HEAD_LEN`] bytes or more, or the whole value.
    pub bytes: Bytes,
    /// The length of the whole value.
    pub len: usize,
}

impl Head {
    /// Whether it is the whole value.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.bytes.len() == self.len
    }
}

/// Everything a store holds at one moment. Reading may wait for the disk.
pub trait Contents {
    /// The value of `key`, or `None`.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the value is damaged on the disk, [`StoreError::Io`] for other failures.
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Entries in key order, from the first key strictly greater than `after` (`None`: from the first key).
    /// To read on, pass the last key that was returned.
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    fn scan(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError>;

    /// As [`scan`](Self::scan), without the cost of long values. The limit counts only the bytes that are returned.
    ///
    /// # Errors
    /// As for [`get`](Self::get). Damage in the rest of a value is not noticed.
    fn scan_heads(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<Vec<(Bytes, Head)>, StoreError> {
        let page = self.scan(keyspace, after, limit)?;
        Ok(page.into_iter().map(|(key, bytes)| (key, Head { len: bytes.len(), bytes })).collect())
    }
}

/// An ordered, durable map per [`Keyspace`], written in atomic batches.
///
/// The store answers later: only its own threads wait for the disk. After [`Store::close`], reads and commits
/// return [`StoreError::Closed`].
pub trait Store: Send + Sync + 'static {
    /// Runs `reading` where it may wait for the disk, on the contents at the moment of the first poll.
    ///
    /// These contents hold every commit whose future has completed, and nothing of a commit that is under
    /// way. So a caller can add up the commits it has seen complete, and the sum is exactly what it reads. (A
    /// commit whose future was dropped shows up together with a later one.)
    ///
    /// If the future is dropped, `reading` may still run. If `reading` panics, so does the future.
    fn read<A, F>(&self, reading: F) -> impl Future<Output = Result<A, StoreError>> + Send
    where
        A: Send + 'static,
        F: FnOnce(&dyn Contents) -> Result<A, StoreError> + Send + 'static;

    /// Applies all of the batch or nothing.
    ///
    /// On `Ok` the batch is as durable as demanded, and later reads see it. An `Fsync` commit also brings
    /// every earlier commit to the disk. With an empty batch it is just that, a sync.
    ///
    /// If the future is dropped, the batch is applied whole or not at all.
    fn commit(
        &self,
        batch: Batch,
        durability: Durability,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// The first failure, if there was one. The store refuses all writes since then.
    fn poisoned(&self) -> Option<Arc<str>>;

    /// Free bytes on the store's file system; `None` if there is no limit or the system does not tell. This is a short
    /// call into the system: not for every request.
    fn free_bytes(&self) -> Option<u64>;

    /// The numbers of a store that has a disk.
    fn usage(&self) -> Option<&Arc<Usage>> {
        None
    }

    /// Finishes the reads and commits under way, syncs everything to the disk, and stops the store's threads.
    ///
    /// Closing twice is fine. After an error some accepted writes may not be on the disk: the stop was not
    /// clean.
    fn close(&self) -> impl Future<Output = Result<(), StoreError>> + Send;
}

impl<S: Store> Store for Arc<S> {
    fn read<A, F>(&self, reading: F) -> impl Future<Output = Result<A, StoreError>> + Send
    where
        A: Send + 'static,
        F: FnOnce(&dyn Contents) -> Result<A, StoreError> + Send + 'static,
    {
        S::read(self, reading)
    }

    fn commit(
        &self,
        batch: Batch,
        durability: Durability,
    ) -> impl Future<Output = Result<(), StoreError>> + Send {
        S::commit(self, batch, durability)
    }

    fn poisoned(&self) -> Option<Arc<str>> {
        S::poisoned(self)
    }

    fn free_bytes(&self) -> Option<u64> {
        S::free_bytes(self)
    }

    fn usage(&self) -> Option<&Arc<Usage>> {
        S::usage(self)
    }

    fn close(&self) -> impl Future<Output = Result<(), StoreError>> + Send {
        S::close(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keyspaces_index_is_its_place_in_all() {
        for (place, keyspace) in Keyspace::ALL.into_iter().enumerate() {
            assert_eq!(keyspace.index(), place);
        }
    }

    #[test]
    fn a_stronger_durability_is_greater() {
        assert!(Durability::Memory < Durability::Interval && Durability::Interval < Durability::Fsync);
    }
}
