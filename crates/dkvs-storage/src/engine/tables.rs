//! The directory of tables. A file's name has its number and its keyspace, as in `tables/17.records`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::manifest::{ListedTable, Manifest};
use super::tree::keyspace_of;
use crate::table::Table;
use crate::table::file::{Caches, TableFile};
use crate::table::writer::TableWriter;
use crate::{StoreError, files};

pub(crate) const DIR: &str = "tables";

pub(crate) struct Tables {
    dir: PathBuf,
    caches: Arc<Caches>,
    next_id: AtomicU64,
}

impl Tables {
    /// Call [`Tables::remove_unlisted`] before the first table is created.
    pub(crate) fn new(store: &Path, cache_bytes_max: u64) -> Self {
        Self { dir: store.join(DIR), caches: Caches::new(cache_bytes_max), next_id: AtomicU64::new(1) }
    }

    pub(crate) fn open(
        &self,
        tree: usize,
        ListedTable { id, len }: ListedTable,
    ) -> Result<Arc<Table>, StoreError> {
        Table::open(self.file(tree, id), len)
    }

    /// Removes the files that a crash has left.
    pub(crate) fn remove_unlisted(&self, manifest: &Manifest) -> Result<(), StoreError> {
        // Some tools for copies leave out empty directories.
        files::create_dir(&self.dir).map_err(|e| StoreError::io("create", &self.dir, e))?;
        let listed: BTreeSet<u64> =
            manifest.trees.iter().flat_map(|tree| &tree.tables).map(|table| table.id).collect();
        for name in files::names(&self.dir)? {
            let Some(id) = name.split_once('.').and_then(|(id, _)| id.parse::<u64>().ok()) else { continue };
            self.next_id.fetch_max(id.saturating_add(1), Ordering::Relaxed);
            if !listed.contains(&id) {
                let path = self.dir.join(name);
                fs::remove_file(&path).map_err(|e| StoreError::io("delete", path, e))?;
            }
        }
        Ok(())
    }

    pub(crate) fn create(&self, tree: usize) -> Result<TableWriter, StoreError> {
        TableWriter::create(self.file(tree, self.next_id.fetch_add(1, Ordering::Relaxed)))
    }

    /// Makes the names of new tables durable.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        files::sync_dir(&self.dir).map_err(|e| StoreError::io("sync", &self.dir, e))
    }

    fn file(&self, tree: usize, id: u64) -> TableFile {
        let path = self.dir.join(format!("{id}.{}", keyspace_of(tree).name()));
        TableFile::new(id, path, Arc::clone(&self.caches))
    }
}
