//! The engine: sorted, immutable files with everything that has left the WAL.
//!
//! ```text
//!   FILE                HOLDS                                                                  MODULE
//!   MANIFEST            which tables and blob files there are, and where the WAL begins        [manifest]
//!   tables/9.records    part of an LSM tree: keys, short values, and the heads of long ones    [tables, tree, value]
//!   blobs/17.blob       the rest of long values                                                [blob]
//! ```
//! One thread changes what the engine holds, by [`edit`]s: flushes of the WAL, and slices of [`blob_gc`]. Each edit
//! looks up the entries that it replaces, or a sample of them. So the engine knows its garbage at once, and [`budget`]
//! says when there is too much. Another thread merges tables: see [`tiers`] and [`compaction`].
//!
//! Both threads sync their new files, change the state in memory, and then [save](Engine::save) the manifest. Replaced
//! files stay until that has succeeded. So a crash finds all of a change or nothing, and a failed save may be repeated.
//!
//! The *head* of a long value is its first bytes. Such a value is *separated*: the rest is in a blob file.

pub(crate) mod manifest;

pub(crate) mod tables;

pub(crate) mod tree;

pub(crate) mod value;

mod blob;

pub(crate) mod edit;

pub(crate) mod budget;

pub(crate) mod blob_gc;

mod tiers;

pub(crate) mod compaction;

mod postponed;

pub(crate) mod second_read;

pub(crate) mod hit_rate;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use self::blob::Blobs;
use self::compaction::Debt;
use self::hit_rate::HitRate;
use self::manifest::{BlobFile, Manifest};
use self::tables::Tables;
use self::tree::{Tree, TreeVersion, tree_of, trees_of};
use self::value::Value;
use crate::files::Dir;
use crate::table::Table;
use crate::table::file::Wait;
use crate::{KeyRange, Keyspace, StoreError};

/// The directory of blob files within the store's.
pub const BLOBS_DIR: &str = "blobs";

pub(crate) struct Engine {
    pub(crate) dir: Dir,
    trees: Vec<Tree>,
    tables: Tables,
    blobs: Blobs,
    /// Held for each change of the trees, and during a save.
    catalog: Mutex<Catalog>,
    /// The trees have all commits before this one.
    pub(crate) next_commit: AtomicU64,
    /// Bytes of all blob files.
    blob_bytes: AtomicU64,
    /// Bytes that running compactions have written.
    unfinished_bytes: AtomicU64,
    /// Set once the file system has refused a non-blocking read, as tmpfs and overlayfs do.
    lacks_cached_reads: AtomicBool,
    /// Readers hold this lock from finding a blob pointer to reading its value. A blob file is deleted only after the
    /// readers that may point into it have ended.
    pointers: RwLock<()>,
    pub(crate) debt: Debt,
    pub(crate) hit_rate: HitRate,
}

/// The state that saving the manifest needs, beside the trees.
#[derive(Default)]
struct Catalog {
    blobs: BTreeMap<u64, BlobFile>,
    has_changed: bool,
    /// Files that only the manifest on disk still lists.
    replaced_tables: Vec<Arc<Table>>,
    replaced_blobs: Vec<u64>,
}

impl Engine {
    /// Creates an empty engine. The manifest is written last.
    pub(crate) fn create(dir: &Dir, next_commit: u64) -> Result<(), StoreError> {
        for name in [tables::DIR, BLOBS_DIR] {
            dir.subdir(name).create()?;
        }
        Manifest::new(next_commit).write(dir)
    }

    /// Opens everything that the manifest lists.
    pub(crate) fn open(dir: &Dir, manifest: Manifest, cache_bytes_max: u64) -> Result<Self, StoreError> {
        let blobs = Blobs::open(dir.subdir(BLOBS_DIR), &manifest.blobs)?;
        let tables = Tables::new(dir, cache_bytes_max);
        let mut trees = Vec::new();
        for (tree, listed) in manifest.trees.iter().enumerate() {
            let tables =
                listed.tables.iter().map(|table| tables.open(tree, *table)).collect::<Result<_, _>>()?;
            trees.push(Tree::new(TreeVersion { tables, live: listed.live }));
        }
        blobs.remove_unlisted(&manifest.blobs)?;
        tables.remove_unlisted(&manifest)?;
        Ok(Self {
            dir: dir.clone(),
            trees,
            tables,
            blobs,
            next_commit: AtomicU64::new(manifest.next_commit),
            blob_bytes: AtomicU64::new(manifest.blobs.values().map(|file| file.len).sum()),
            catalog: Mutex::new(Catalog { blobs: manifest.blobs, ..Catalog::default() }),
            unfinished_bytes: AtomicU64::new(0),
            pointers: RwLock::new(()),
            debt: Debt::default(),
            hit_rate: HitRate::new(),
            lacks_cached_reads: AtomicBool::new(false),
        })
    }

    /// Begins to read the newest state.
    pub(crate) fn reader(&self) -> Reader<'_> {
        Reader { engine: self, _pointers: self.pointers.read() }
    }

    /// Reads a short value from the page cache. While most gets need the disk, it does not try: each attempt would
    /// search the tables in vain, and start the disk's read on the caller's thread.
    pub(crate) fn get_now(&self, keyspace: Keyspace, key: &[u8]) -> Option<Option<Bytes>> {
        if !self.hit_rate.mostly_hits() || self.lacks_cached_reads.load(Ordering::Relaxed) {
            return None;
        }
        let found = match self.trees[tree_of(keyspace, key)].get(key, Wait::Never) {
            Ok(None) => None,
            Ok(Some(Value::Inline(value))) => Some(value),
            Err(StoreError::Io { source, .. }) if source.kind() == ErrorKind::WouldBlock => {
                self.hit_rate.expect_miss();
                return None;
            }
            Err(StoreError::Io { source, .. }) if source.kind() == ErrorKind::Unsupported => {
                self.lacks_cached_reads.store(true, Ordering::Relaxed);
                return None;
            }
            Ok(Some(Value::Separated { .. } | Value::Lost)) | Err(_) => return None,
        };
        self.hit_rate.saw_hit();
        Some(found)
    }

    /// Bytes of all tables and blob files.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.tree_bytes().sum::<u64>() + self.blob_bytes.load(Ordering::Relaxed)
    }

    /// The free space that the largest compaction needs, less what running compactions have already taken.
    pub(crate) fn reserved_bytes(&self) -> u64 {
        self.tree_bytes().max().unwrap_or(0).saturating_sub(self.unfinished_bytes.load(Ordering::Relaxed))
    }

    /// Writes the manifest if anything has changed, and deletes the files that it no longer lists.
    fn save(&self) -> Result<(), StoreError> {
        let mut catalog = self.catalog.lock();
        if !catalog.has_changed {
            return Ok(());
        }
        let manifest = Manifest {
            next_commit: self.next_commit.load(Ordering::Relaxed),
            trees: std::array::from_fn(|tree| manifest::ListedTree::of(&self.trees[tree].version())),
            blobs: catalog.blobs.clone(),
        };
        self.tables.sync()?;
        manifest.write(&self.dir)?;
        self.blob_bytes.store(manifest.blobs.values().map(|file| file.len).sum(), Ordering::Relaxed);
        catalog.has_changed = false;
        let tables = take(&mut catalog.replaced_tables);
        let blobs = take(&mut catalog.replaced_blobs);
        drop(catalog);

        for table in tables {
            table.file.keep(false);
        }
        // Taking the write lock waits for all current readers. Later readers find no pointer into these files.
        if !blobs.is_empty() {
            drop(self.pointers.write());
        }
        blobs.into_iter().try_for_each(|id| self.blobs.remove(id))
    }

    fn tree_bytes(&self) -> impl Iterator<Item = u64> {
        self.trees.iter().map(|tree| tree.version().disk_bytes())
    }
}

/// A reader of the engine. The blob pointers that it finds stay valid for as long as it lives.
pub(crate) struct Reader<'a> {
    engine: &'a Engine,
    _pointers: RwLockReadGuard<'a, ()>,
}

impl Reader<'_> {
    pub(crate) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Value>, StoreError> {
        self.engine.trees[tree_of(keyspace, key)].get(key, Wait::ForDisk)
    }

    /// The entries after a key, in order.
    pub(crate) fn after(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = Result<(Bytes, Value), StoreError>> {
        let after = after.unwrap_or_default();
        let trees = tree_of(keyspace, after)..trees_of(keyspace).end;
        self.engine.trees[trees].iter().flat_map(move |tree| tree.after(after))
    }

    /// The entries of a range, in its direction. The range must not be empty.
    pub(crate) fn range(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
    ) -> impl Iterator<Item = Result<(Bytes, Value), StoreError>> {
        let trees = tree_of(keyspace, &range.start)..=tree_of(keyspace, &range.end);
        range.in_order(self.engine.trees[trees].iter()).flat_map(move |tree| tree.range(range))
    }

    /// Loads a whole value, from its blob file if it is separated.
    pub(crate) fn load(&self, value: Value) -> Result<Bytes, StoreError> {
        match value {
            Value::Inline(value) => Ok(value),
            Value::Separated { head, rest } => self.engine.blobs.read(&head, rest),
            Value::Lost => Err(Value::lost_in(&self.engine.dir.join(tables::DIR))),
        }
    }
}
