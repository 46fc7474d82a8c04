//! One LSM tree of the engine, over the crate `lsm-tree`.
//!
//! Each keyspace has a tree, and the records have [`SHARDS`] of them, by the first bits of their keys. A major
//! compaction rewrites a whole tree. With shards it needs only that share of the data as free space.
//!
//! Nobody reads an older state of a tree. So the library may drop replaced entries and the inputs of a compaction at
//! once, and their space comes back.

use std::fs;
use std::ops::{Bound, Range};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};

use bytes::Bytes;
use lsm_tree::compaction::Leveled;
use lsm_tree::config::PinningPolicy;
use lsm_tree::{AbstractTree, AnyTree, Cache, Config, DescriptorTable, Guard, SeqNo, SequenceNumberCounter};

use super::check::check_tree;
use super::value::Value;
use crate::{Keyspace, StoreError, files};

const SHARDS: usize = 8;

/// The trees of format 2, which had no registers.
pub(crate) const TREES_BEFORE_REGISTERS: usize = SHARDS + 4;
pub(crate) const TREES: usize = TREES_BEFORE_REGISTERS + SHARDS + 1;

/// As the sequence number of a read, the newest state. As that of a compaction, no older state is needed.
const NEWEST: SeqNo = SeqNo::MAX;

/// What a table needs for an entry beside its key and value: lengths, sequence number, filter and index.
const ENTRY_OVERHEAD: usize = 10;

/// Level 0 is merged into level 1 when it has this many tables.
const L0_TABLES: u8 = 8;

/// A merge writes tables as long as this many flushes.
const INGESTIONS_PER_TABLE: u64 = 4;

const TABLE_LEN_MIN: u64 = 512 << 10;
const TABLE_LEN_MAX: u64 = 64 << 20;

/// Tables grow with their tree, so that it has about this many at most.
const TABLES: u64 = 512;

/// The trees of a keyspace, in the order of their keys.
pub(crate) fn trees_of(keyspace: Keyspace) -> Range<usize> {
    match keyspace {
        Keyspace::Records => 0..SHARDS,
        Keyspace::Meta | Keyspace::Hints | Keyspace::Tombstones | Keyspace::Expiries => {
            SHARDS + keyspace.index() - 1..SHARDS + keyspace.index()
        }
        Keyspace::Registers => TREES_BEFORE_REGISTERS..TREES - 1,
        Keyspace::RegistersDue => TREES - 1..TREES,
    }
}

pub(crate) fn tree_of(keyspace: Keyspace, key: &[u8]) -> usize {
    let trees = trees_of(keyspace);
    trees.start + usize::from(key.first().copied().unwrap_or(0)) * trees.len() / 256
}

/// The bytes that an entry takes in its tree.
pub(crate) fn share(key: &[u8], value: Option<&Value>) -> u64 {
    (key.len() + value.map_or(0, Value::encoded_len) + ENTRY_OVERHEAD) as u64
}

/// What all trees of a store share.
#[derive(Clone)]
pub(crate) struct Caches {
    pub(crate) blocks: Arc<Cache>,
    pub(crate) descriptors: Arc<DescriptorTable>,
}

pub(crate) struct Tree {
    dir: PathBuf,
    caches: Caches,
    /// `None` until the tree gets its first key. Only [`Tree::create`] and [`Tree::clean_up`] lock it for writing.
    lsm: RwLock<Option<AnyTree>>,
    /// Counts the changes of the list of tables, and numbers the entries.
    changes: SequenceNumberCounter,
    sizes: Mutex<Sizes>,
    /// A write has failed, and may have left files.
    has_leftovers: AtomicBool,
    /// Held during a compaction.
    pub(crate) compacting: Mutex<()>,
}

#[derive(Clone, Copy, Default)]
struct Sizes {
    live: u64,
    /// Of all writes since the start.
    ingested: u64,
    /// A moving average.
    per_ingestion: u64,
}

impl Tree {
    /// Opens a tree with this many live bytes. With `None` it does not exist yet.
    pub(crate) fn open(dir: PathBuf, caches: Caches, live: Option<u64>) -> Result<Self, StoreError> {
        let tree = Self {
            dir,
            caches,
            lsm: RwLock::new(None),
            changes: SequenceNumberCounter::new(1),
            sizes: Mutex::new(Sizes { live: live.unwrap_or(0), ..Sizes::default() }),
            has_leftovers: AtomicBool::new(false),
            compacting: Mutex::new(()),
        };
        let lsm = live.map(|_| check_tree(&tree.dir).and_then(|()| tree.open_lsm())).transpose()?;
        // Short tables after a start would add a level, and outnumber the descriptors.
        let mean_len = lsm.as_ref().and_then(|lsm| lsm.disk_space().checked_div(lsm.table_count() as u64));
        tree.sizes().per_ingestion = mean_len.unwrap_or(0) / INGESTIONS_PER_TABLE;
        Ok(Self { lsm: RwLock::new(lsm), ..tree })
    }

    /// Creates the tree unless it exists.
    pub(crate) fn create(&self) -> Result<(), StoreError> {
        if self.lsm().is_none() {
            let emptied = files::remove_dir(&self.dir).and_then(|()| files::create_dir(&self.dir));
            emptied.map_err(|e| StoreError::io("create", &self.dir, e))?;
            let lsm = self.open_lsm()?;
            *self.lsm.write().unwrap_or_else(PoisonError::into_inner) = Some(lsm);
        }
        Ok(())
    }

    /// Removes the files that a failed write has left, unless the tree is in use. The library does so when it opens.
    pub(crate) fn clean_up(&self) -> Result<(), StoreError> {
        if self.has_leftovers.load(Ordering::Relaxed)
            && let Ok(mut lsm) = self.lsm.try_write()
        {
            check_tree(&self.dir)?;
            *lsm = Some(self.open_lsm()?);
            self.has_leftovers.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    fn open_lsm(&self) -> Result<AnyTree, StoreError> {
        // With whole indexes and filters, a read that misses the cache would load hundreds of kilobytes.
        let config = Config::new(&self.dir, self.changes.clone(), SequenceNumberCounter::default())
            .use_cache(Arc::clone(&self.caches.blocks))
            .use_descriptor_table(Some(Arc::clone(&self.caches.descriptors)))
            .index_block_partitioning_policy(PinningPolicy::all(true))
            .filter_block_partitioning_policy(PinningPolicy::all(true));
        // The library would panic on some kinds of corruption, which `check_tree` has ruled out.
        let lsm = config.open().map_err(|error| read_error(&self.dir, error))?;
        // The library replaces `current` through a file with a random name, and never removes what a crash leaves.
        for name in files::names(&self.dir)?.iter().filter(|name| name.starts_with(files::TEMPORARY)) {
            let path = self.dir.join(name);
            std::fs::remove_file(&path).map_err(|e| StoreError::io("remove", &path, e))?;
        }
        self.changes.fetch_max(lsm.get_highest_persisted_seqno().map_or(0, |highest| highest + 1));
        Ok(lsm)
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Value>, StoreError> {
        let Some(lsm) = &*self.lsm() else { return Ok(None) };
        let found = lsm.get(key, NEWEST).map_err(|error| read_error(&self.dir, error))?;
        found.map(|bytes| self.decode(&bytes)).transpose()
    }

    /// The entries after a key, in order.
    pub(crate) fn after(
        &self,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = Result<(Bytes, Value), StoreError>> {
        let lsm = self.lsm();
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let entries = lsm.as_ref().map(|lsm| lsm.range::<&[u8], _>(range, NEWEST, None));
        entries.into_iter().flatten().map(move |entry| {
            // No clean-up may remove tables under the iterator.
            let _in_use = &lsm;
            let (key, bytes) = entry.into_inner().map_err(|error| read_error(&self.dir, error))?;
            Ok((Bytes::copy_from_slice(&key), self.decode(&bytes)?))
        })
    }

    /// Adds sorted writes on top of everything else, all or none. They are durable on return. They replace entries
    /// of `replaced` bytes.
    pub(crate) fn ingest(&self, writes: &[(Bytes, Option<Value>)], replaced: u64) -> Result<(), StoreError> {
        self.write(|lsm| {
            let (mut tables, mut bytes) = (lsm.ingestion()?, Vec::new());
            for (key, value) in writes {
                match value {
                    Some(value) => {
                        value.encode(&mut bytes);
                        tables.write(&key[..], &bytes[..])?;
                    }
                    None => tables.write_tombstone(&key[..])?,
                }
            }
            tables.finish()
        })?;
        let shares = writes.iter().map(|(key, value)| (share(key, value.as_ref()), value.is_some()));
        let (all, live) =
            shares.fold((0, 0), |(all, live), (len, is_live)| (all + len, live + len * u64::from(is_live)));
        let mut sizes = self.sizes();
        sizes.live = sizes.live.saturating_sub(replaced) + live;
        sizes.ingested += all;
        sizes.per_ingestion = (3 * sizes.per_ingestion + all) / 4;
        Ok(())
    }

    /// Takes one step of levelled compaction. Returns whether the tree has changed meanwhile.
    pub(crate) fn compact_level(&self) -> Result<bool, StoreError> {
        let strategy =
            Leveled::default().with_l0_threshold(L0_TABLES).with_table_target_size(self.table_len());
        let before = self.changes.get();
        self.write(|lsm| lsm.compact(Arc::new(strategy), NEWEST))?;
        Ok(self.changes.get() != before)
    }

    /// Rewrites the tree without its garbage. The result is the measure of its live bytes from then on.
    pub(crate) fn compact_all(&self) -> Result<(), StoreError> {
        let table_len = self.table_len();
        let before = *self.sizes();
        self.write(|lsm| lsm.major_compact(table_len, NEWEST))?;
        let disk_bytes = self.disk_bytes();
        let mut sizes = self.sizes();
        let output = disk_bytes.saturating_sub(sizes.ingested - before.ingested);
        sizes.live = (sizes.live + output).saturating_sub(before.live);
        Ok(())
    }

    /// The length of new tables. Level 1 holds [`L0_TABLES`] of them and is rewritten by each merge of level 0, so
    /// it must not be much larger than that. Flushes of long values bring only little for the trees.
    fn table_len(&self) -> u64 {
        let per_ingestion = self.sizes().per_ingestion;
        (INGESTIONS_PER_TABLE * per_ingestion)
            .max(self.disk_bytes() / TABLES)
            .clamp(TABLE_LEN_MIN, TABLE_LEN_MAX)
    }

    /// The live bytes; `None` if the tree does not exist.
    pub(crate) fn live_bytes(&self) -> Option<u64> {
        self.lsm().as_ref().map(|_| self.sizes().live)
    }

    pub(crate) fn disk_bytes(&self) -> u64 {
        self.lsm().as_ref().map_or(0, AbstractTree::disk_space)
    }

    /// The bytes that the running compaction has written so far.
    pub(crate) fn unfinished_bytes(&self) -> u64 {
        if self.compacting.try_lock().is_ok() {
            return 0;
        }
        let tables = fs::read_dir(self.dir.join("tables")).into_iter().flatten().flatten();
        let all: u64 = tables.filter_map(|table| Some(table.metadata().ok()?.len())).sum();
        all.saturating_sub(self.disk_bytes())
    }

    /// The sorted runs in level 0. A read has to look into each.
    pub(crate) fn l0_runs(&self) -> usize {
        self.lsm().as_ref().map_or(0, AbstractTree::l0_run_count)
    }

    fn write(&self, write: impl FnOnce(&AnyTree) -> lsm_tree::Result<()>) -> Result<(), StoreError> {
        self.lsm().as_ref().map_or(Ok(()), write).map_err(|error| {
            self.has_leftovers.store(true, Ordering::Relaxed);
            if let lsm_tree::Error::Io(error) = error {
                return StoreError::io("write tables in", &self.dir, error);
            }
            StoreError::corrupt("merging tables", &self.dir, error)
        })
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, StoreError> {
        Value::decode(bytes)
            .ok_or_else(|| StoreError::corrupt("reading", &self.dir, "a value has an unknown form"))
    }

    fn lsm(&self) -> RwLockReadGuard<'_, Option<AnyTree>> {
        self.lsm.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn sizes(&self) -> MutexGuard<'_, Sizes> {
        self.sizes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// All errors of the library but those of the kernel mean corruption.
pub(crate) fn read_error(dir: &Path, error: lsm_tree::Error) -> StoreError {
    if let lsm_tree::Error::Io(error) = error {
        return StoreError::of_read(dir, error);
    }
    StoreError::corrupt("reading", dir, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_keep_their_length_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let blocks = Arc::new(Cache::with_capacity_bytes(0));
        let caches = Caches { blocks, descriptors: Arc::new(DescriptorTable::new(8)) };
        let tree = Tree::open(dir.path().join("tree"), caches.clone(), None).unwrap();
        tree.create().unwrap();
        let entry =
            |number: u32| (number.to_be_bytes().to_vec().into(), Some(Value::inline(vec![0; 512].into())));
        tree.ingest(&(0..4_096).map(entry).collect::<Vec<_>>(), 0).unwrap();
        let live = tree.live_bytes();
        drop(tree);
        assert!(Tree::open(dir.path().join("tree"), caches, live).unwrap().table_len() >= 2 << 20);
    }
}
