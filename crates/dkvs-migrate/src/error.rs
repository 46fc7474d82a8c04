//! Why a data directory was not migrated.

use std::path::PathBuf;

use bytes::Bytes;
use dkvs_storage::{DataDirError, StoreError};

/// Why a data directory was not migrated. The directory has lost no data, and the migration may be tried again.
#[derive(Debug, thiserror::Error)]
pub enum MigrationError {
    /// The directory is refused, or one of its own files cannot be written.
    #[error(transparent)]
    DataDir(#[from] DataDirError),

    /// The store cannot be read or converted.
    #[error(transparent)]
    Store(#[from] StoreError),

    /// The directory's format number is lower than that of any release.
    #[error(
        "data directory {} has format {found} (see its file FORMAT), which is too old for this dkvs-server: \
         the oldest format it can read is {known}. Start with an empty directory, and the other servers fill it",
        path.display()
    )]
    TooOld {
        /// The data directory.
        path: PathBuf,
        /// The directory's version.
        found: u32,
        /// The oldest version this program knows.
        known: u32,
    },

    /// The copy of a store of format 1 has failed, and was removed.
    #[error("cannot migrate {}, so it stays as the earlier release wrote it: {error}", path.display())]
    NotCopied {
        /// The data directory.
        path: PathBuf,
        /// The failure.
        error: CopyError,
    },

    /// A key begins with the prefix that marks items, so the current format would hide it. The directory is left in
    /// format 4.
    #[error(
        "cannot start on {}: the key {key:?} begins with the 16 bytes that now mark an item. Start release 0.2.0 \
         again, move the value to another key, delete this one, and wait until its tombstone is collected",
        path.display()
    )]
    MarkedKey {
        /// The data directory.
        path: PathBuf,
        /// The first such key.
        key: Bytes,
    },
}

/// Why a store of format 1 was not copied.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// The old store cannot be read, or the new one cannot be written.
    #[error(transparent)]
    Store(#[from] StoreError),

    /// There is no space for the copy.
    #[error("the disk has no space for a second copy of the data: it was full after {} MiB", copied >> 20)]
    DiskFull {
        /// Bytes that were copied so far.
        copied: u64,
    },
}
