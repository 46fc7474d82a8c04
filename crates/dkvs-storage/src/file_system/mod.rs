//! The file operations of the store on disk, as traits, so that tests can fail them and cut the power between them.
//!
//! The store relies on no more than this:
//!
//! - A write is durable after a sync of its file. Until then a power cut may keep any of its sectors.
//! - A new, renamed or removed name is durable after a sync of its directory. Until then a power cut may undo it,
//!   whatever becomes of other names.
//! - A rename is atomic, and so is a write within a sector.
//!
//! [`DataDir`](crate::DataDir) and migrations always use the real file system.

mod os;

mod page_cache;

#[cfg(any(test, fuzzing))]
#[cfg_attr(not(test), expect(dead_code, reason = "fuzz targets inject no failures"))]
pub(crate) mod simulated;

use std::fmt::Debug;
use std::fs::TryLockError;
use std::io::{self, IoSlice, Write};
use std::path::Path;

pub(crate) use self::os::OsFileSystem;

/// Operations on names. None of them syncs anything.
pub(crate) trait FileSystem: Debug + Send + Sync {
    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn File>>;

    /// All bytes of a file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    fn metadata(&self, path: &Path) -> io::Result<Metadata>;

    /// The names in a directory, in any order.
    fn names(&self, dir: &Path) -> io::Result<Vec<String>>;

    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Renames a file. Both paths must be in the same directory.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// The bytes that a process without privileges may still write below `dir`.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;

    /// The size of the file system that contains `dir`, if it is known.
    fn capacity_bytes(&self, _dir: &Path) -> Option<u64> {
        None
    }
}

/// An open file or directory. After a failed write, part of the bytes may be in the file.
pub(crate) trait File: Write + Debug + Send + Sync {
    fn read_exact_at(&self, into: &mut [u8], offset: u64) -> io::Result<()>;

    /// Reads from the page cache, and fails rather than wait for the disk.
    fn read_cached_at(&self, into: &mut [u8], offset: u64) -> io::Result<()>;

    /// Evicts these bytes from the page cache, so that the next read of them reaches the disk.
    fn uncache(&self, offset: u64, len: usize);

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Writes the pieces consecutively. This may move the file's position, so only one thread may call it.
    fn write_pieces_at(&self, pieces: &mut [IoSlice<'_>], offset: u64) -> io::Result<()>;

    /// Makes the bytes and the length durable. After a failure, no later sync makes the same writes durable.
    fn sync_data(&self) -> io::Result<()>;

    /// Like [`File::sync_data`], but with all metadata. For a directory it makes the names durable.
    fn sync_all(&self) -> io::Result<()>;

    fn metadata(&self) -> io::Result<Metadata>;

    fn try_lock(&self) -> Result<(), TryLockError>;

    fn unlock(&self) -> io::Result<()>;
}

/// What a file is opened for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Reading a file, or opening a directory.
    Read,
    /// Reading, also by [`File::read_cached_at`].
    ReadCached,
    ReadWrite,
    /// Reading and writing a file that must not exist yet.
    CreateNew,
    /// Writing a new, empty file that replaces any existing one.
    Overwrite,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Metadata {
    pub(crate) len: u64,
    pub(crate) is_dir: bool,
    /// The device and the inode.
    pub(crate) identity: (u64, u64),
}
