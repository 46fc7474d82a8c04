//! The file of a table: verified reads of its parts, its descriptor, and its removal.
//!
//! A *part* is a block, an index, a key list or the footer. Each ends with its XXH3 hash, mixed with the table's number
//! and the part's offset. So an intact part in a wrong place counts as corrupt too.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quick_cache::UnitWeighter;
use quick_cache::sync::{Cache, DefaultLifecycle};
use rustc_hash::FxBuildHasher;
use xxhash_rust::xxh3::xxh3_64;

use super::index_cache::IndexCache;
use crate::StoreError;
use crate::file_system::{Access, File, FileSystem};

/// The most table files that stay open.
const OPEN_TABLES_MAX: u64 = 128;

/// What all tables of a store share.
pub(crate) struct Caches {
    fs: Arc<dyn FileSystem>,
    pub(super) indexes: IndexCache,
    descriptors: Cache<u64, Arc<dyn File>, UnitWeighter, FxBuildHasher>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    ForDisk,
    /// The read fails unless the file is open, and the page cache has the bytes.
    Never,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Extent {
    pub(super) offset: u64,
    pub(super) len: usize,
}

/// A table's file. Dropping this removes the file, unless it is [kept](TableFile::keep).
pub(crate) struct TableFile {
    pub(crate) id: u64,
    pub(super) path: PathBuf,
    pub(super) caches: Arc<Caches>,
    is_kept: AtomicBool,
}

impl Caches {
    pub(crate) fn new(fs: Arc<dyn FileSystem>, index_bytes_max: u64) -> Arc<Self> {
        Arc::new(Self {
            fs,
            indexes: IndexCache::new(index_bytes_max),
            // With an estimate of one entry the cache has one shard, so no table is closed before all descriptors are
            // in use.
            descriptors: Cache::with(
                1,
                OPEN_TABLES_MAX,
                UnitWeighter,
                FxBuildHasher,
                DefaultLifecycle::default(),
            ),
        })
    }
}

impl TableFile {
    pub(crate) fn new(id: u64, path: PathBuf, caches: Arc<Caches>) -> Self {
        Self { id, path, caches, is_kept: AtomicBool::new(false) }
    }

    /// A file is kept for as long as the manifest on disk may list it.
    pub(crate) fn keep(&self, is_kept: bool) {
        self.is_kept.store(is_kept, Ordering::Relaxed);
    }

    pub(super) fn fs(&self) -> &dyn FileSystem {
        &*self.caches.fs
    }

    pub(super) fn read_part(&self, extent: Extent, wait: Wait) -> Result<Vec<u8>, StoreError> {
        self.read_parts(extent, [extent.len].into_iter(), wait)
    }

    /// Reads neighbouring parts of these lengths, and joins them without their checksums.
    pub(super) fn read_parts(
        &self,
        extent: Extent,
        lens: impl Iterator<Item = usize>,
        wait: Wait,
    ) -> Result<Vec<u8>, StoreError> {
        let mut bytes = vec![0; extent.len];
        self.read_at(extent.offset, &mut bytes, wait)?;
        let mut start = 0;
        let mut joined = 0;
        for len in lens {
            let offset = extent.offset + start as u64;
            let part = bytes.get(start..start + len).and_then(<[u8]>::split_last_chunk);
            let Some((part, _)) = part.filter(|(part, sum)| checksum(self.id, offset, part) == **sum) else {
                // The page cache may hold wrong bytes, so the next attempt must reach the disk.
                if wait == Wait::ForDisk {
                    self.uncache(extent);
                }
                let detail = format!("the block at byte {offset} has a wrong checksum");
                return Err(StoreError::corrupt("reading", &self.path, detail));
            };
            let part_len = part.len();
            if start > 0 {
                bytes.copy_within(start..start + part_len, joined);
            }
            joined += part_len;
            start += len;
        }
        bytes.truncate(joined);
        Ok(bytes)
    }

    pub(super) fn read_at(&self, offset: u64, into: &mut [u8], wait: Wait) -> Result<(), StoreError> {
        let descriptors = &self.caches.descriptors;
        let read = match (descriptors.get(&self.id), wait) {
            (Some(file), Wait::ForDisk) => file.read_exact_at(into, offset),
            (Some(file), Wait::Never) => file.read_cached_at(into, offset),
            (None, Wait::ForDisk) => self.fs().open(&self.path, Access::ReadCached).and_then(|file| {
                let file: Arc<dyn File> = file.into();
                descriptors.insert(self.id, Arc::clone(&file));
                file.read_exact_at(into, offset)
            }),
            (None, Wait::Never) => Err(ErrorKind::NotConnected.into()),
        };
        read.map_err(|error| StoreError::of_read(&self.path, error))
    }

    /// Makes the next read of these bytes reach the disk.
    pub(super) fn uncache(&self, extent: Extent) {
        if let Ok(file) = self.fs().open(&self.path, Access::Read) {
            file.uncache(extent.offset, extent.len);
        }
    }

    pub(crate) fn malformed(&self) -> StoreError {
        StoreError::corrupt("reading", &self.path, "it is not what was written")
    }
}

/// The checksum of a part at `offset` in the table with the number `id`.
pub(crate) fn checksum(id: u64, offset: u64, part: &[u8]) -> [u8; 8] {
    (xxh3_64(part) ^ id.rotate_left(40) ^ offset).to_le_bytes()
}

impl Drop for TableFile {
    fn drop(&mut self) {
        self.caches.descriptors.remove(&self.id);
        if !*self.is_kept.get_mut() {
            // Errors are ignored, because the next start removes unlisted files.
            let _ = self.fs().remove_file(&self.path);
        }
    }
}
