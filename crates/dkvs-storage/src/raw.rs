//! The parts of a store that `dkvs-migrate` needs to convert files of earlier formats. A server uses none of them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use crate::StoreError;
pub use crate::engine::BLOBS_DIR;
pub use crate::engine::manifest::{BlobFile, decode_blobs, read_with as read_manifest_with};
use crate::engine::manifest::{ListedTable, ListedTree, Manifest};
use crate::engine::tables::Tables;
pub use crate::engine::tree::{keyspace_of, trees_of};
pub use crate::files::{Dir, remove_dir, unreadable};
pub use crate::memtable::Memtable;
pub use crate::merge::{Layer, merge};
use crate::table::Table;
pub use crate::table::block::{BlockEntry, EntryKind};
pub use crate::table::writer::TableWriter;
pub use crate::wal::frame::{decode as decode_frame, decode_all as decode_frames};
pub use crate::wal::{DIR as WAL_DIR, segments};

/// Writes one table for each tree of a store, and then its manifest. Without a commit, the tables are deleted.
pub struct EngineBuilder {
    dir: Dir,
    tables: Tables,
    manifest: Manifest,
    written: Vec<Arc<Table>>,
}

impl EngineBuilder {
    /// Removes all tables of the store in `dir`. The new ones will have the commits before `next_commit`, and may point
    /// into `blobs`.
    pub fn begin(dir: &Path, next_commit: u64, blobs: BTreeMap<u64, BlobFile>) -> Result<Self, StoreError> {
        let dir = Dir::os(dir);
        let manifest = Manifest { blobs, ..Manifest::new(next_commit) };
        let tables = Tables::new(&dir, 0);
        tables.remove_unlisted(&manifest)?;
        Ok(Self { dir, tables, manifest, written: Vec::new() })
    }

    /// Writes the table of a tree, with the entries that `fill` adds.
    pub fn add_tree(
        &mut self,
        tree: usize,
        fill: impl FnOnce(&mut TableWriter) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut writer = self.tables.create(tree)?;
        fill(&mut writer)?;
        if let Some(table) = writer.finish()? {
            self.manifest.trees[tree] =
                ListedTree { live: table.weight(), tables: vec![ListedTable::of(&table)] };
            self.written.push(table);
        }
        Ok(())
    }

    /// Makes the tables durable, and then replaces the manifest.
    pub fn commit(self) -> Result<(), StoreError> {
        self.tables.sync()?;
        for table in &self.written {
            table.file.keep(true);
        }
        self.manifest.write(&self.dir)
    }
}

/// Fails unless the store in `dir` has an intact manifest of the current format.
pub fn check_manifest(dir: &Path) -> Result<(), StoreError> {
    Manifest::read(&Dir::os(dir)).map(drop)
}
