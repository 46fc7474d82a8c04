//! The manifest: the list of everything that the store needs, so that the loss of a file never goes unnoticed.
//!
//! ```text
//!   MANIFEST   MAGIC | u64 first commit that is only in the WAL
//!              for each tree: u8 whether it exists | u64 live bytes
//!              for each blob file: u64 number | u64 length | u64 live bytes
//!              u64 checksum
//! ```
//! Live bytes only steer garbage collection. After a crash they may be too low, which causes a collection that
//! counts them anew. They never cause data to be removed.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use bytes::{Buf, BufMut};

use super::tree::{TREES, TREES_BEFORE_REGISTERS};
use crate::{StoreError, files};

pub(crate) const NAME: &str = "MANIFEST";

const MAGIC: &[u8; 8] = b"DKVSMAN\x03";

/// Format 2 lists fewer trees.
const MAGIC_BEFORE_REGISTERS: &[u8; 8] = b"DKVSMAN\x02";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Manifest {
    /// The engine has all commits before this one.
    pub(crate) next_commit: u64,
    /// The live bytes of each tree; `None` if it has never had a key.
    pub(crate) trees: [Option<u64>; TREES],
    pub(crate) blobs: BTreeMap<u64, BlobFile>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BlobFile {
    pub(crate) len: u64,
    /// Bytes of the values that a tree still points to.
    pub(crate) live: u64,
}

impl Manifest {
    pub(crate) fn new(next_commit: u64) -> Self {
        Self { next_commit, trees: [None; TREES], blobs: BTreeMap::new() }
    }

    pub(crate) fn read(dir: &Path) -> Result<Self, StoreError> {
        let path = dir.join(NAME);
        let bytes = fs::read(&path).map_err(files::unreadable(&path))?;
        let manifest = files::checked(&bytes).and_then(Self::decode);
        manifest.ok_or_else(|| StoreError::corrupt("opening", path, "it is not what was written"))
    }

    pub(crate) fn write(&self, dir: &Path) -> Result<(), StoreError> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u64_le(self.next_commit);
        for live in self.trees {
            bytes.put_u8(live.is_some().into());
            bytes.put_u64_le(live.unwrap_or(0));
        }
        for (&id, file) in &self.blobs {
            [id, file.len, file.live].into_iter().for_each(|number| bytes.put_u64_le(number));
        }
        let path = dir.join(NAME);
        files::replace(&path, &files::with_checksum(bytes)).map_err(|e| StoreError::io("write", path, e))
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut bytes, trees) = match bytes.strip_prefix(MAGIC) {
            Some(bytes) => (bytes, TREES),
            None => (bytes.strip_prefix(MAGIC_BEFORE_REGISTERS)?, TREES_BEFORE_REGISTERS),
        };
        let mut manifest = Self::new(bytes.try_get_u64_le().ok()?);
        for tree in &mut manifest.trees[..trees] {
            let (exists, live) = (bytes.try_get_u8().ok()?, bytes.try_get_u64_le().ok()?);
            *tree = (exists == 1).then_some(live);
        }
        while let Ok(id) = bytes.try_get_u64_le() {
            let file = BlobFile { len: bytes.try_get_u64_le().ok()?, live: bytes.try_get_u64_le().ok()? };
            manifest.blobs.insert(id, file);
        }
        Some(manifest)
    }
}
