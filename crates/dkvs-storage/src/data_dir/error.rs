//! Why a data directory is refused.

use std::io;
use std::path::PathBuf;

use crate::StoreError;

/// The reason why a data directory cannot be used. Nothing in it was changed.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process holds the lock. Stop that process, or choose another directory.
    #[error("data directory {} is in use: another dkvs-server process holds its lock", path.display())]
    InUse {
        /// The data directory.
        path: PathBuf,
    },

    /// Two servers must not share an identity or a directory: correct the configuration of one.
    #[error(
        "data directory {} belongs to server {owner:?} (see its file OWNER), not to {asked:?}: \
         give each server its own directory",
        path.display()
    )]
    OwnedByOther {
        /// The data directory.
        path: PathBuf,
        /// The server that owns it.
        owner: String,
        /// The server that tried to open it.
        asked: String,
    },

    /// Most likely a mistyped path: choose an empty or missing directory.
    #[error(
        "{} is not a DKVS data directory, and not empty (it holds {found:?}): \
         choose an empty or a missing one",
        path.display()
    )]
    NotADataDir {
        /// The directory.
        path: PathBuf,
        /// An entry that no data directory has.
        found: String,
    },

    /// There is no data here: check the path.
    #[error("{} is not a DKVS data directory: it has no file FORMAT", path.display())]
    NoDataDir {
        /// The directory.
        path: PathBuf,
    },

    /// An earlier release wrote the directory. `dkvs-migrate` converts it.
    #[error("data directory {} has format {found} (see its file FORMAT), and must be migrated first", path.display())]
    OlderFormat {
        /// The data directory.
        path: PathBuf,
        /// The directory's version.
        found: u32,
    },

    /// A newer program wrote the directory. Run that program instead.
    #[error(
        "data directory {} has format {found} (see its file FORMAT), which is too new for this dkvs-server: \
         the newest format it can read is {known}. Use a newer dkvs-server",
        path.display()
    )]
    NewerFormat {
        /// The data directory.
        path: PathBuf,
        /// The directory's version.
        found: u32,
        /// The newest version this program knows.
        known: u32,
    },

    /// A file was edited or is corrupt. Restore it, or start with an empty directory for the other servers to fill.
    #[error("{} is unreadable: expected {expected}", path.display())]
    Garbage {
        /// The file.
        path: PathBuf,
        /// The contents that it should have.
        expected: &'static str,
    },

    /// The store is gone, or a new one cannot be made.
    #[error(transparent)]
    Store(#[from] StoreError),

    /// The operating system refused.
    #[error("cannot {what} {}: {source}", path.display())]
    Io {
        /// The attempted action.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The kernel's error.
        source: io::Error,
    },
}
