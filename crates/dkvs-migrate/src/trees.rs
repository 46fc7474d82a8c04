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

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use bytes::Buf;
use dkvs_storage::raw::{
    BLOBS_DIR, BlobFile, BlockEntry, Dir, EngineBuilder, EntryKind, TableWriter, WAL_DIR, check_manifest,
    decode_blobs, keyspace_of, read_manifest_with, remove_dir, trees_of,
};
use dkvs_storage::{StoreError, create_dir, sync_dir};
use lsm_tree::{AbstractTree, Config, DescriptorTable, Guard, SeqNo, SequenceNumberCounter};

use crate::tree_check::{check_tree, read_error};

const DIR: &str = "trees";

/// The magic of each format's manifest, and the number of trees that it lists.
const FORMATS: [(&[u8], usize); 2] = [(b"DKVSMAN\x02", 12), (b"DKVSMAN\x03", 21)];

const OPEN_TABLES_MAX: usize = 64;

pub(crate) struct OldStore<'a> {
    dir: &'a Path,
    /// The first commit that is only in the WAL.
    next_commit: u64,
    blobs: BTreeMap<u64, BlobFile>,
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
    remove_old(dir)
}

/// Removes the old trees of a migrated store, if they are still there.
pub(crate) fn remove_old(dir: &Path) -> Result<(), StoreError> {
    let trees = dir.join(DIR);
    if trees.exists() {
        // The old trees are removed only once the new manifest is readable and durable.
        check_manifest(dir)?;
        // The removal must be durable too, because no start looks for them in a directory of the current format.
        let removed = sync_dir(dir).and_then(|()| remove_dir(&trees)).and_then(|()| sync_dir(dir));
        removed.map_err(|e| StoreError::io("remove", trees, e))?;
    }
    Ok(())
}

impl<'a> OldStore<'a> {
    /// Reads the manifest of a store of format 2 or 3. `None` if the store has another format.
    pub(crate) fn find(dir: &'a Path) -> Result<Option<Self>, StoreError> {
        read_manifest_with(&Dir::os(dir), |bytes| {
            let format =
                FORMATS.into_iter().find_map(|(magic, trees)| Some((bytes.strip_prefix(magic)?, trees)));
            let Some((mut bytes, count)) = format else { return Some(None) };
            let next_commit = bytes.try_get_u64_le().ok()?;
            let rows = bytes.split_off(..count * 9)?.chunks(9);
            let trees = rows.enumerate().filter(|(_, row)| row[0] == 1).map(|(tree, _)| tree).collect();
            let blobs = decode_blobs(bytes)?;
            Some(Some(Self { dir, next_commit, blobs, trees }))
        })
    }

    /// Makes a migrated copy in the empty directory `to`. Blob files never change, so it links to them.
    pub(crate) fn copy_into(self, to: &Path) -> Result<(), StoreError> {
        for folder in [WAL_DIR, BLOBS_DIR].into_iter().filter(|folder| self.dir.join(folder).exists()) {
            create_dir(&to.join(folder)).map_err(|e| StoreError::io("create", to.join(folder), e))?;
            for name in Dir::os(&self.dir.join(folder)).names()? {
                let [original, copy] = [self.dir, to].map(|dir| dir.join(folder).join(&name));
                if folder != BLOBS_DIR || fs::hard_link(&original, &copy).is_err() {
                    fs::copy(&original, copy).map_err(|e| StoreError::io("copy", original, e))?;
                }
            }
        }
        self.convert_into(to)
    }

    fn convert_into(self, to: &Path) -> Result<(), StoreError> {
        let mut engine = EngineBuilder::begin(to, self.next_commit, self.blobs)?;
        for &tree in &self.trees {
            let keyspace = keyspace_of(tree);
            let shard = if trees_of(keyspace).len() > 1 { format!("-{tree}") } else { String::new() };
            let dir = self.dir.join(DIR).join(format!("{}{shard}", keyspace.name()));
            engine.add_tree(tree, |table| convert(&dir, table))?;
        }
        engine.commit()
    }
}

fn convert(dir: &Path, table: &mut TableWriter) -> Result<(), StoreError> {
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
    Ok(())
}
