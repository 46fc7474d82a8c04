//! The engine: sorted, immutable files with everything that has left the WAL.
//!
//! ```text
//!   MANIFEST            which trees and blob files there are, and where the WAL begins       [manifest]
//!   trees/records-0/    an LSM tree: keys, short values, and the heads of long ones          [tree, value]
//!   trees/hints/ ...
//!   blobs/17.blob       the rest of long values                                              [blob]
//! ```
//! One thread changes what the engine holds, by [`edit`]s: flushes of the WAL, and steps of [`blob_gc`]. Each edit
//! looks up the entries that it replaces, or a sample of them. So the engine knows its garbage at once, and [`budget`] says when there is
//! too much. [`compaction`] has threads of its own.
//!
//! Any call may wait for the disk. Only the store's threads make them.

pub(crate) mod manifest;

pub(crate) mod tree;

pub(crate) mod value;

mod blob;

pub(crate) mod edit;

pub(crate) mod budget;

pub(crate) mod blob_gc;

pub(crate) mod compaction;

pub(crate) mod check;

pub(crate) mod hit_rate;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use bytes::Bytes;
use lsm_tree::{Cache, DescriptorTable};

use self::blob::Blobs;
use self::hit_rate::HitRate;
use self::manifest::Manifest;
use self::tree::{Caches, Tree, tree_of, trees_of};
use self::value::Value;
use crate::{Keyspace, StoreError, files};

const TREES_DIR: &str = "trees";
const BLOBS_DIR: &str = "blobs";

/// Table files that stay open.
const OPEN_TABLES_MAX: usize = 64;

pub(crate) struct Engine {
    pub(crate) dir: PathBuf,
    pub(crate) trees: Vec<Tree>,
    blobs: Blobs,
    /// Bytes of all blob files.
    blob_bytes: AtomicU64,
    /// Readers hold it from finding a pointer to reading its value. A blob file is deleted only in between.
    pointers: RwLock<()>,
    pub(crate) hit_rate: Arc<HitRate>,
}

impl Engine {
    /// Creates an empty engine. Its manifest comes last.
    pub(crate) fn create(dir: &Path, next_commit: u64) -> Result<(), StoreError> {
        for name in [TREES_DIR, BLOBS_DIR] {
            files::create_dir(&dir.join(name)).map_err(|e| StoreError::io("create", dir.join(name), e))?;
        }
        Manifest::new(next_commit).write(dir)
    }

    /// Opens everything that the manifest lists.
    pub(crate) fn open(dir: &Path, manifest: &Manifest, cache_bytes_max: u64) -> Result<Self, StoreError> {
        let caches = Caches {
            blocks: Arc::new(Cache::with_capacity_bytes(cache_bytes_max)),
            descriptors: Arc::new(DescriptorTable::new(OPEN_TABLES_MAX)),
        };
        let blobs = Blobs::open(dir.join(BLOBS_DIR), &manifest.blobs)?;
        let mut trees = Vec::new();
        for keyspace in Keyspace::ALL {
            for tree in trees_of(keyspace) {
                let is_shard = trees_of(keyspace).len() > 1;
                let name =
                    if is_shard { format!("{}-{tree}", keyspace.name()) } else { keyspace.name().into() };
                trees.push(Tree::open(dir.join(TREES_DIR).join(name), caches.clone(), manifest.trees[tree])?);
            }
        }
        // Some tools for copies leave out empty directories.
        let blobs_dir = dir.join(BLOBS_DIR);
        files::create_dir(&blobs_dir).map_err(|e| StoreError::io("create", blobs_dir, e))?;
        blobs.remove_unlisted(&manifest.blobs)?;
        let blob_bytes = AtomicU64::new(manifest.blobs.values().map(|file| file.len).sum());
        Ok(Self {
            dir: dir.into(),
            trees,
            blobs,
            blob_bytes,
            pointers: RwLock::new(()),
            hit_rate: Arc::default(),
        })
    }

    /// Begins to read the newest state.
    pub(crate) fn reader(&self) -> Reader<'_> {
        Reader { engine: self, _pointers: self.pointers.read().unwrap_or_else(PoisonError::into_inner) }
    }

    /// Bytes of all tables and blob files.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.trees.iter().map(Tree::disk_bytes).sum::<u64>() + self.blob_bytes.load(Ordering::Relaxed)
    }

    /// The free space that the largest compaction needs, less what running compactions have already taken.
    pub(crate) fn reserved_bytes(&self) -> u64 {
        let largest = self.trees.iter().map(Tree::disk_bytes).max().unwrap_or(0);
        largest.saturating_sub(self.trees.iter().map(Tree::unfinished_bytes).sum())
    }
}

/// Reads the engine. The pointers that it finds stay valid for as long as it lives.
pub(crate) struct Reader<'a> {
    engine: &'a Engine,
    _pointers: RwLockReadGuard<'a, ()>,
}

impl Reader<'_> {
    pub(crate) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Value>, StoreError> {
        self.engine.trees[tree_of(keyspace, key)].get(key)
    }

    /// The entries after a key, in order.
    pub(crate) fn after(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = Result<(Bytes, Value), StoreError>> {
        let trees = tree_of(keyspace, after.unwrap_or_default())..trees_of(keyspace).end;
        self.engine.trees[trees].iter().flat_map(move |tree| tree.after(after))
    }

    /// The whole of a value.
    pub(crate) fn load(&self, Value { head, rest }: Value) -> Result<Bytes, StoreError> {
        match rest {
            Some(rest) => self.engine.blobs.read(&head, rest),
            None => Ok(head),
        }
    }
}
