//! One LSM tree of the engine: a stack of tables, in which the newest table that has a key wins.
//!
//! Each keyspace has a tree. Records, registers and pages have [`SHARDS`] of them, by the first bits of their keys. A
//! major compaction rewrites a whole tree. With shards it needs only that share of the data as free space.
//!
//! A tree counts its live data in *weight*, an estimate of an entry's bytes on disk.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;

use super::value::Value;
use crate::table::Table;
use crate::table::block::{BlockEntry, EntryKind};
use crate::table::cursor::{MergeCursor, Seek};
use crate::table::file::Wait;
use crate::table::filter::KeyHash;
use crate::{KeyRange, Keyspace, StoreError};

const SHARDS: usize = 8;

const TREES_BEFORE_REGISTERS: usize = SHARDS + 4;
const REGISTERS_DUE_TREE: usize = TREES_BEFORE_REGISTERS + SHARDS;
/// The trees that a manifest lists while the store has no pages.
pub(crate) const TREES_BEFORE_PAGES: usize = REGISTERS_DUE_TREE + 1;
pub(crate) const TREES: usize = TREES_BEFORE_PAGES + SHARDS;

/// The trees of a keyspace, in the order of their keys.
pub fn trees_of(keyspace: Keyspace) -> Range<usize> {
    match keyspace {
        Keyspace::Records => 0..SHARDS,
        Keyspace::Meta | Keyspace::Hints | Keyspace::Tombstones | Keyspace::Expiries => {
            SHARDS + keyspace.index() - 1..SHARDS + keyspace.index()
        }
        Keyspace::Registers => TREES_BEFORE_REGISTERS..REGISTERS_DUE_TREE,
        Keyspace::RegistersDue => REGISTERS_DUE_TREE..REGISTERS_DUE_TREE + 1,
        Keyspace::Pages => TREES_BEFORE_PAGES..TREES,
    }
}

pub(crate) fn tree_of(keyspace: Keyspace, key: &[u8]) -> usize {
    let trees = trees_of(keyspace);
    trees.start + usize::from(key.first().copied().unwrap_or(0)) * trees.len() / 256
}

/// The keyspace that a tree belongs to.
pub fn keyspace_of(tree: usize) -> Keyspace {
    let found = Keyspace::ALL.into_iter().find(|keyspace| trees_of(*keyspace).contains(&tree));
    found.expect("each tree has a keyspace")
}

pub(crate) struct Tree {
    /// The current version. This lock is never held during a wait for the disk.
    version: RwLock<Arc<TreeVersion>>,
    skipped: AtomicU64,
    /// Whether the last flush has added a table to this tree.
    pub(super) is_growing: AtomicBool,
}

/// A tree at one moment.
#[derive(Clone)]
pub(crate) struct TreeVersion {
    /// The tables, newest first.
    pub(crate) tables: Vec<Arc<Table>>,
    /// An estimate of the weight of the entries that are neither replaced nor removals.
    pub(crate) live: u64,
}

impl Tree {
    pub(crate) fn new(version: TreeVersion) -> Self {
        Self {
            version: RwLock::new(Arc::new(version)),
            skipped: AtomicU64::new(0),
            is_growing: AtomicBool::new(false),
        }
    }

    pub(crate) fn version(&self) -> Arc<TreeVersion> {
        Arc::clone(&self.version.read())
    }

    pub(crate) fn get(&self, key: &[u8], wait: Wait) -> Result<Option<Value>, StoreError> {
        match wait {
            Wait::ForDisk => self.version().get(key, wait),
            // The last holder of a version deletes its files, which may block. Borrowing under the lock ensures that
            // this thread is not that holder.
            Wait::Never => self.version.read().get(key, wait),
        }
    }

    /// The entries after a key, in order. They share their buffers with other entries. The iterator ends after an
    /// error.
    pub(crate) fn after(&self, after: &[u8]) -> impl Iterator<Item = Result<(Bytes, Value), StoreError>> {
        self.entries(Seek::After(after), |_| true)
    }

    /// Like [`Tree::after`], but for a range, in its direction.
    pub(crate) fn range(&self, range: &KeyRange) -> impl Iterator<Item = Result<(Bytes, Value), StoreError>> {
        let KeyRange { start, end, is_reverse } = range;
        let seek = if *is_reverse { Seek::BackFrom(end) } else { Seek::At { start, end } };
        self.entries(seek, move |entry| {
            let is_in_range = range.contains(entry.key);
            if is_in_range && entry.kind == EntryKind::Removal {
                self.skipped.fetch_add(BlockEntry::weight(entry.key.len(), 0), Ordering::Relaxed);
            }
            is_in_range
        })
    }

    /// The entries from a position, for as long as `goes_on` returns true. `goes_on` also sees removals.
    fn entries(
        &self,
        seek: Seek<'_>,
        goes_on: impl Fn(&BlockEntry<'_>) -> bool,
    ) -> impl Iterator<Item = Result<(Bytes, Value), StoreError>> {
        let mut cursor = Some(MergeCursor::seek(&self.version().tables, seek));
        let mut next = move || {
            let Some(mut open) = cursor.take().transpose()? else { return Ok(None) };
            while let Some((entry, buffer)) = open.next()?.filter(|(entry, _)| goes_on(entry)) {
                if let Some(value) = Value::decode(entry.kind, buffer.slice_ref(entry.value)) {
                    let key = buffer.slice_ref(entry.key);
                    cursor = Some(Ok(open));
                    return Ok(Some((key, value)));
                }
            }
            Ok(None)
        };
        std::iter::from_fn(move || next().transpose())
    }

    /// The weight of the removals that range reads have skipped since the last major compaction.
    pub(super) fn skipped(&self) -> u64 {
        self.skipped.load(Ordering::Relaxed)
    }

    /// Puts a table on top. It has live entries of the weight `added`, and replaces others of the weight `replaced`.
    pub(super) fn push(&self, table: Arc<Table>, added: u64, replaced: u64) {
        self.change(|version| {
            version.tables.insert(0, table);
            version.live = version.live.saturating_sub(replaced).saturating_add(added);
        });
    }

    /// Puts `output` in the place of the tables `inputs` of an `earlier` version. Only newer tables have changed since.
    pub(super) fn replace(&self, earlier: &TreeVersion, inputs: Range<usize>, output: Option<Arc<Table>>) {
        self.change(|version| {
            if inputs.len() == earlier.tables.len() {
                // A major compaction has counted the live weight exactly, which corrects the estimate.
                let counted = output.as_ref().map_or(0, |table| table.weight());
                version.live = version.live.saturating_add(counted).saturating_sub(earlier.live);
                self.skipped.store(0, Ordering::Relaxed);
            }
            // The number of newer tables may have changed, so the inputs are located from the oldest end.
            let end = version.tables.len() - (earlier.tables.len() - inputs.end);
            version.tables.splice(end - inputs.len()..end, output);
        });
    }

    fn change(&self, change: impl FnOnce(&mut TreeVersion)) {
        change(Arc::make_mut(&mut self.version.write()));
    }
}

impl TreeVersion {
    pub(crate) fn get(&self, key: &[u8], wait: Wait) -> Result<Option<Value>, StoreError> {
        let hash = KeyHash::of(key);
        for table in &self.tables {
            match table.get(key, hash, wait, |entry| (entry.kind, Bytes::copy_from_slice(entry.value)))? {
                Some((EntryKind::Lost, _)) => return Err(Value::lost_in(table.path())),
                Some((kind, bytes)) => return Ok(Value::decode(kind, bytes)),
                None => {}
            }
        }
        Ok(None)
    }

    /// Whether the Bloom filters allow the key. A filter that cannot be read allows every key.
    pub(crate) fn may_have(&self, key: &[u8], hash: KeyHash) -> bool {
        self.tables.iter().any(|table| table.may_have(key, hash).unwrap_or(true))
    }

    pub(crate) fn disk_bytes(&self) -> u64 {
        self.tables.iter().map(|table| table.len).sum()
    }

    /// The bytes that a major compaction would leave.
    pub(crate) fn live_bytes(&self) -> u64 {
        let weight: u64 = self.tables.iter().map(|table| table.weight()).sum();
        let bytes =
            u128::from(self.disk_bytes()) * u128::from(self.live.min(weight)) / u128::from(weight.max(1));
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }
}
