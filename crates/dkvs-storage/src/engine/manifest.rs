//! The manifest: the list of everything that the store needs, so that the loss of a file never goes unnoticed.
//!
//! ```text
//!   FILE       FIELDS
//!   MANIFEST   MAGIC | u64 first commit that is only in the WAL
//!              for each tree: u64 live weight | u64 tables | for each, newest first: u64 number | u64 length
//!              for each blob file: u64 number | u64 length | u64 live bytes
//!              u64 checksum
//! ```
//! A tree's *live weight* estimates the bytes of its entries that are not garbage. Live weights and live bytes only
//! steer garbage collection. They never cause data to be removed.

use std::collections::BTreeMap;

use bytes::Buf;

use super::tree::{TREES, TREES_BEFORE_PAGES, TreeVersion};
use crate::StoreError;
use crate::files::{self, Dir};
use crate::table::Table;

pub(crate) const NAME: &str = "MANIFEST";

const MAGIC: &[u8; 8] = b"DKVSMAN\x06";

/// The magic of a manifest without the trees of pages, which is written as long as a store has no pages. So a server
/// that refuses to raise the format of a directory leaves it readable for the release that wrote it.
const MAGIC_WITHOUT_PAGES: &[u8; 8] = b"DKVSMAN\x04";

/// Bounds the numbers in a manifest. No real store reaches it, and later commit and file numbers cannot overflow.
const NUMBER_MAX: u64 = 1 << 62;

#[derive(Debug)]
pub(crate) struct Manifest {
    /// The engine has all commits before this one.
    pub(crate) next_commit: u64,
    pub(crate) trees: [ListedTree; TREES],
    pub(crate) blobs: BTreeMap<u64, BlobFile>,
}

#[derive(Debug, Default)]
pub(crate) struct ListedTree {
    pub(crate) live: u64,
    pub(crate) tables: Vec<ListedTable>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ListedTable {
    pub(crate) id: u64,
    pub(crate) len: u64,
}

/// What the manifest knows of a blob file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BlobFile {
    pub(crate) len: u64,
    /// Bytes of the values that a tree still points to.
    pub(crate) live: u64,
}

impl ListedTree {
    pub(super) fn of(version: &TreeVersion) -> Self {
        Self {
            live: version.live,
            tables: version.tables.iter().map(|table| ListedTable::of(table)).collect(),
        }
    }
}

impl ListedTable {
    pub(crate) fn of(table: &Table) -> Self {
        Self { id: table.file.id, len: table.len }
    }
}

impl Manifest {
    pub(crate) fn new(next_commit: u64) -> Self {
        Self { next_commit, trees: Default::default(), blobs: BTreeMap::new() }
    }

    pub(crate) fn read(dir: &Dir) -> Result<Self, StoreError> {
        read_with(dir, Self::decode)
    }

    pub(crate) fn write(&self, dir: &Dir) -> Result<(), StoreError> {
        let has_pages = self.trees[TREES_BEFORE_PAGES..].iter().any(|tree| !tree.tables.is_empty());
        let (magic, trees) =
            if has_pages { (MAGIC, TREES) } else { (MAGIC_WITHOUT_PAGES, TREES_BEFORE_PAGES) };
        let mut numbers = vec![self.next_commit];
        for ListedTree { live, tables } in &self.trees[..trees] {
            numbers.extend([*live, tables.len() as u64]);
            numbers.extend(tables.iter().flat_map(|table| [table.id, table.len]));
        }
        numbers.extend(self.blobs.iter().flat_map(|(&id, file)| [id, file.len, file.live]));
        let bytes = magic.iter().copied().chain(numbers.into_iter().flat_map(u64::to_le_bytes)).collect();
        let path = dir.join(NAME);
        files::replace(&*dir.fs, &path, &files::with_checksum(bytes))
            .map_err(|e| StoreError::io("write", path, e))
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (magic, mut bytes) = bytes.split_first_chunk()?;
        let trees = match magic {
            MAGIC => TREES,
            MAGIC_WITHOUT_PAGES => TREES_BEFORE_PAGES,
            _ => return None,
        };
        let mut number = || bytes.try_get_u64_le().ok();
        let mut manifest = Self::new(number().filter(|commit| *commit <= NUMBER_MAX)?);
        for tree in &mut manifest.trees[..trees] {
            tree.live = number()?;
            for _ in 0..number()? {
                tree.tables.push(ListedTable { id: number()?, len: number()? });
            }
        }
        Some(Self { blobs: decode_blobs(bytes)?, ..manifest })
    }
}

/// Reads the manifest, verifies its checksum, and passes the bytes before that to `decode`.
pub fn read_with<A>(dir: &Dir, decode: impl FnOnce(&[u8]) -> Option<A>) -> Result<A, StoreError> {
    let path = dir.join(NAME);
    let bytes = dir.fs.read(&path).map_err(files::unreadable(&path))?;
    let manifest = files::checked(&bytes).and_then(decode);
    manifest.ok_or_else(|| StoreError::corrupt("opening", path, "it is not what was written"))
}

/// Decodes the list of blob files that ends a manifest.
pub fn decode_blobs(mut bytes: &[u8]) -> Option<BTreeMap<u64, BlobFile>> {
    let mut blobs = BTreeMap::new();
    while let Ok(id) = bytes.try_get_u64_le() {
        if id > NUMBER_MAX {
            return None;
        }
        let len = bytes.try_get_u64_le().ok()?;
        // `live` is capped at `len`, which is later checked against the real file. So no sum of live bytes can
        // overflow.
        let live = bytes.try_get_u64_le().ok()?.min(len);
        blobs.insert(id, BlobFile { len, live });
    }
    Some(blobs)
}
