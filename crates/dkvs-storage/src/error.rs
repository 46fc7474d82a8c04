//! Store errors, by what the caller can do about them.
//!
//! Errors are cheap to clone, because the store keeps some of them: every `close` returns the same result.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::io::Errno;

/// Why a [`Store`](crate::Store) failed or refused.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// The batch exceeds a limit of all stores. Nothing changed; the same batch will be refused again.
    #[error("batch refused: {reason}")]
    Refused {
        /// The entry at fault, and the limit it breaks.
        reason: String,
    },

    /// An earlier commit or sync failed. Nothing was written, and all writes fail until a reopen. Reads continue.
    #[error("the store takes no more writes until a restart, because one has failed: {reason}")]
    Poisoned {
        /// The first failure.
        reason: Arc<str>,
    },

    /// The store failed during this commit. Readers do not see the batch now, but after a restart the whole
    /// batch may be there. The store is poisoned.
    #[error("the store failed during this write, so its outcome is unknown: {reason}")]
    Unknown {
        /// The failure.
        reason: Arc<str>,
    },

    /// The store was closed. Nothing changed.
    #[error("the store is closed")]
    Closed,

    /// Another open store, most likely in another process, uses the directory. Nothing changed.
    #[error("{} is in use by another open store", path.display())]
    InUse {
        /// The store's directory.
        path: PathBuf,
    },

    /// The data is corrupt, or unreadable on a disk that otherwise works. Nothing changed. If this prevents opening,
    /// keep the directory for inspection, start with an empty one, and let the other replicas fill it.
    #[error("{} is corrupt, {what}: {detail}", path.display())]
    Corrupt {
        /// The attempted action.
        what: &'static str,
        /// The corrupt file or directory.
        path: PathBuf,
        /// What is wrong with it.
        detail: Arc<str>,
    },

    /// The operating system refused to read or write. Only reads and the opening of a store return this
    /// error; nothing changed.
    #[error("{what} {}: {source}", path.display())]
    Io {
        /// The attempted action, as the start of a sentence that `path` ends.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The kernel's error.
        source: Arc<io::Error>,
    },
}

impl StoreError {
    /// The kernel has refused to do `what` with `path`.
    pub fn io(what: &'static str, path: impl Into<PathBuf>, source: io::Error) -> Self {
        Self::Io { what, path: path.into(), source: Arc::new(source) }
    }

    /// `path` was found corrupt during `what`.
    pub fn corrupt(what: &'static str, path: impl Into<PathBuf>, detail: impl ToString) -> Self {
        Self::Corrupt { what, path: path.into(), detail: detail.to_string().into() }
    }

    /// Classifies a read error. Missing data and `EIO` may be corruption, which a second read has to confirm.
    pub fn of_read(path: &Path, source: io::Error) -> Self {
        let is_missing = matches!(source.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof);
        if is_missing || Errno::from_io_error(&source) == Some(Errno::IO) {
            return Self::corrupt("reading", path, source);
        }
        Self::io("read", path, source)
    }

    /// The file whose read has failed, if that is the error. Nothing has changed then, so the work may be tried again.
    pub(crate) fn unreadable_file(&self) -> Option<&Path> {
        if let Self::Corrupt { path, .. } | Self::Io { what: "read", path, .. } = self {
            Some(path)
        } else {
            None
        }
    }

    /// The error for all later writes, after a commit has failed with `self`.
    #[must_use]
    pub fn for_later_writes(&self) -> Self {
        if let Self::Poisoned { .. } = self {
            return self.clone();
        }
        Self::Poisoned { reason: self.to_string().into() }
    }

    /// Converts `Poisoned` to `Unknown` for a commit that is already in the WAL. `Poisoned` would claim that nothing
    /// was written.
    pub(crate) fn for_begun_write(self) -> Self {
        if let Self::Poisoned { reason } = self { Self::Unknown { reason } } else { self }
    }

    /// Whether space or descriptors have run out.
    #[must_use]
    pub fn is_shortage(&self) -> bool {
        let Self::Io { source, .. } = self else { return false };
        matches!(
            Errno::from_io_error(source),
            Some(Errno::NOSPC | Errno::DQUOT | Errno::MFILE | Errno::NFILE)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_not_wrapped_in_another() {
        let poisoned = StoreError::Poisoned { reason: "a sync failed".into() };
        assert_eq!(poisoned.for_later_writes().to_string(), poisoned.to_string());
    }

    #[test]
    fn what_the_disk_does_not_give_back_is_corrupt_and_a_lack_of_descriptors_is_not() {
        let of_read = |errno: Errno| StoreError::of_read(Path::new("data"), errno.into());
        for errno in [Errno::IO, Errno::NOENT] {
            assert!(matches!(of_read(errno), StoreError::Corrupt { .. }), "{errno}");
        }
        assert!(of_read(Errno::MFILE).is_shortage());
        assert!(!StoreError::io("write to", "data", Errno::IO.into()).is_shortage());
    }
}
