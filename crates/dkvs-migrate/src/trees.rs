//! Migrates a store of format 2 or 3, whose trees are those of the crate `lsm-tree`. Each becomes one table.
//!
//! ```text
//!   FILE          HOLDS
//!   MANIFEST      magic | u64 first commit that is only in the WAL
//!                 for each tree: u8 whether it exists | u64 live bytes
//!                 blob files and checksum, as today
//!   trees/NAME/   a tree. Its values begin with 0 if they are inline, and with 1 if they are separated
//! ```
//! The WAL and the blob files stay as they are. The new manifest is the commit point: until then, the earlier release
//! can still open the store.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use bytes::Buf;
use lsm_tree::{AbstractTree, Config, DescriptorTable, Guard, SeqNo, SequenceNumberCounter};

use super::check::{check_tree, read_error};
use crate::engine::BLOBS_DIR;
use crate::engine::manifest::{self, ListedTable, ListedTree, Manifest};
use crate::engine::tables::Tables;
use crate::engine::tree::{TREES_BEFORE_PAGES, TREES_BEFORE_REGISTERS, keyspace_of, trees_of};
use crate::files::{self, Dir};
use crate::table::Table;
use crate::table::block::{BlockEntry, EntryKind};
use crate::table::writer::TableWriter;
use crate::{StoreError, wal};

const DIR: &str = "trees";

/// The magic of each format's manifest, and the trees that it lists.
const FORMATS: [(&[u8], usize); 2] =
    [(b"DKVSMAN\x02", TREES_BEFORE_REGISTERS), (b"DKVSMAN\x03", TREES_BEFORE_PAGES)];

const OPEN_TABLES_MAX: usize = 64;

pub(crate) struct OldStore<'a> {
    dir: &'a Path,
    /// The new manifest, without tables.
    manifest: Manifest,
    /// The trees that exist.
    trees: Vec<usize>,
}

/// Migrates the store in `dir` if it needs that, or finishes an interrupted migration.
pub(crate) fn migrate(dir: &Path) -> Result<(), StoreError> {
    if let Some(old) = OldStore::find(dir)? {
        tracing::warn!(path = %dir.display(), "migrating the store's tables; it is safe to interrupt this");
        old.convert_into(dir)?;
        tracing::warn!(path = %dir.display(), "migrated; older releases cannot open it any more");
    }
    let trees = dir.join(DIR);
    if trees.exists() {
        // The old trees are removed only once the new manifest is readable and durable.
        Manifest::read(&Dir::os(dir))?;
        let removed = files::sync_dir(dir).and_then(|()| files::remove_dir(&trees));
        removed.map_err(|e| StoreError::io("remove", trees, e))?;
    }
    Ok(())
}

impl<'a> OldStore<'a> {
    /// Reads the manifest of a store of format 2 or 3. `None` if the store has another format.
    pub(crate) fn find(dir: &'a Path) -> Result<Option<Self>, StoreError> {
        manifest::read_with(&Dir::os(dir), |bytes| {
            let format =
                FORMATS.into_iter().find_map(|(magic, trees)| Some((bytes.strip_prefix(magic)?, trees)));
            let Some((mut bytes, count)) = format else { return Some(None) };
            let mut manifest = Manifest::new(bytes.try_get_u64_le().ok()?);
            let rows = bytes.split_off(..count * 9)?.chunks(9);
            let trees = rows.enumerate().filter(|(_, row)| row[0] == 1).map(|(tree, _)| tree).collect();
            manifest.blobs = manifest::decode_blobs(bytes)?;
            Some(Some(Self { dir, manifest, trees }))
        })
    }

    /// Makes a migrated copy in the empty directory `to`. Blob files never change, so it links to them.
    pub(crate) fn copy_into(self, to: &Path) -> Result<(), StoreError> {
        for folder in [wal::DIR, BLOBS_DIR].into_iter().filter(|folder| self.dir.join(folder).exists()) {
            files::create_dir(&to.join(folder)).map_err(|e| StoreError::io("create", to.join(folder), e))?;
            for name in Dir::os(&self.dir.join(folder)).names()? {
                let [original, copy] = [self.dir, to].map(|dir| dir.join(folder).join(&name));
                if folder != BLOBS_DIR || fs::hard_link(&original, &copy).is_err() {
                    fs::copy(&original, copy).map_err(|e| StoreError::io("copy", original, e))?;
                }
            }
        }
        self.convert_into(to)
    }

    fn convert_into(mut self, to: &Path) -> Result<(), StoreError> {
        let to = Dir::os(to);
        let tables = Tables::new(&to, 0);
        tables.remove_unlisted(&self.manifest)?;
        let mut written = Vec::new();
        for &tree in &self.trees {
            let keyspace = keyspace_of(tree);
            let shard = if trees_of(keyspace).len() > 1 { format!("-{tree}") } else { String::new() };
            let dir = self.dir.join(DIR).join(format!("{}{shard}", keyspace.name()));
            if let Some(table) = convert(&dir, tables.create(tree)?)? {
                self.manifest.trees[tree] =
                    ListedTree { live: table.weight(), tables: vec![ListedTable::of(&table)] };
                written.push(table);
            }
        }
        tables.sync()?;
        for table in &written {
            table.file.keep(true);
        }
        self.manifest.write(&to)
    }
}

fn convert(dir: &Path, mut table: TableWriter) -> Result<Option<Arc<Table>>, StoreError> {
    // The library would panic on some kinds of corruption.
    check_tree(dir)?;
    let config = Config::new(dir, SequenceNumberCounter::default(), SequenceNumberCounter::default())
        .use_descriptor_table(Some(Arc::new(DescriptorTable::new(OPEN_TABLES_MAX))));
    let tree = config.open().map_err(|error| read_error(dir, error))?;
    for entry in tree.iter(SeqNo::MAX, None) {
        let (key, bytes) = entry.into_inner().map_err(|error| read_error(dir, error))?;
        let (kind, value) = match &bytes[..] {
            [0, value @ ..] => (EntryKind::Inline, value),
            [1, value @ ..] => (EntryKind::Separated, value),
            _ => return Err(StoreError::corrupt("reading", dir, "a value has an unknown form")),
        };
        table.add(BlockEntry { key: &key, kind, value })?;
    }
    table.finish()
}
