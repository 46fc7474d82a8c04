//! The directory of tables. A file's name has its number and its keyspace, as in `tables/17.records`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::manifest::{ListedTable, Manifest};
use super::tree::keyspace_of;
use crate::StoreError;
use crate::files::Dir;
use crate::table::Table;
use crate::table::file::{Caches, TableFile};
use crate::table::writer::TableWriter;

pub(crate) const DIR: &str = "tables";

pub(crate) struct Tables {
    dir: Dir,
    caches: Arc<Caches>,
    next_id: AtomicU64,
}

impl Tables {
    /// Call [`Tables::remove_unlisted`] before the first table is created.
    pub(crate) fn new(store: &Dir, cache_bytes_max: u64) -> Self {
        let caches = Caches::new(Arc::clone(&store.fs), cache_bytes_max);
        Self { dir: store.subdir(DIR), caches, next_id: AtomicU64::new(1) }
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
        // Some copying tools leave out empty directories.
        self.dir.create()?;
        let listed: BTreeSet<u64> =
            manifest.trees.iter().flat_map(|tree| &tree.tables).map(|table| table.id).collect();
        for name in self.dir.names()? {
            let Some(id) = name.split_once('.').and_then(|(id, _)| id.parse::<u64>().ok()) else { continue };
            self.next_id.fetch_max(id.saturating_add(1), Ordering::Relaxed);
            if !listed.contains(&id) {
                let path = self.dir.join(&name);
                self.dir.fs.remove_file(&path).map_err(|e| StoreError::io("delete", path, e))?;
            }
        }
        Ok(())
    }

    pub(crate) fn create(&self, tree: usize) -> Result<TableWriter, StoreError> {
        TableWriter::create(self.file(tree, self.next_id.fetch_add(1, Ordering::Relaxed)))
    }

    /// Makes the names of new tables durable.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        self.dir.sync().map_err(|e| StoreError::io("sync", &self.dir.path, e))
    }

    fn file(&self, tree: usize, id: u64) -> TableFile {
        let path = self.dir.join(&format!("{id}.{}", keyspace_of(tree).name()));
        TableFile::new(id, path, Arc::clone(&self.caches))
    }
}
