//! Small operations on files and directories, done so that they survive a power cut.

use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use crate::StoreError;
use crate::file_system::{Access, FileSystem, OsFileSystem};

/// A file is written under its name with this ending, and then renamed.
pub(crate) const TEMPORARY: &str = ".tmp";

/// The directory that `mkfs` leaves in the root of a file system.
pub const LOST_AND_FOUND: &str = "lost+found";

/// A directory, and the file system that it is in.
#[derive(Clone, Debug)]
pub struct Dir {
    pub(crate) fs: Arc<dyn FileSystem>,
    pub(crate) path: PathBuf,
}

/// Creates the directory `path`, with all missing parents. They are durable when this returns.
pub fn create_dir(path: &Path) -> io::Result<()> {
    create_dir_in(&OsFileSystem, path)
}

/// Makes the entries of a directory durable, so that created, renamed and removed files survive a power cut.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    sync_dir_in(&OsFileSystem, path)
}

impl Dir {
    /// A directory of the real file system.
    pub fn os(path: &Path) -> Self {
        Self { fs: Arc::new(OsFileSystem), path: path.into() }
    }

    pub(crate) fn subdir(&self, name: &str) -> Self {
        Self { fs: Arc::clone(&self.fs), path: self.join(name) }
    }

    pub(crate) fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// See [`create_dir`].
    pub(crate) fn create(&self) -> Result<(), StoreError> {
        create_dir_in(&*self.fs, &self.path).map_err(|e| StoreError::io("create", &self.path, e))
    }

    /// See [`sync_dir`].
    pub(crate) fn sync(&self) -> io::Result<()> {
        sync_dir_in(&*self.fs, &self.path)
    }

    pub(crate) fn free_bytes(&self) -> Option<u64> {
        self.fs.free_bytes(&self.path).ok()
    }

    pub(crate) fn capacity_bytes(&self) -> Option<u64> {
        self.fs.capacity_bytes(&self.path)
    }

    /// The names in the directory, sorted. The directory must exist.
    pub fn names(&self) -> Result<Vec<String>, StoreError> {
        let mut names = self.fs.names(&self.path).map_err(unreadable(&self.path))?;
        names.sort();
        Ok(names)
    }

    /// The entries whose names are a number followed by `ending`, in the order of their numbers.
    pub fn numbered(&self, ending: &str) -> Result<Vec<(u64, PathBuf)>, StoreError> {
        let number = |name: &String| Some((name.strip_suffix(ending)?.parse().ok()?, self.join(name)));
        let mut found: Vec<_> = self.names()?.iter().filter_map(number).collect();
        found.sort();
        Ok(found)
    }
}

fn create_dir_in(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    let is_dir = || fs.metadata(path).is_ok_and(|found| found.is_dir);
    if is_dir() {
        return Ok(());
    }
    match fs.create_dir(path) {
        Ok(()) => {}
        Err(e) if e.kind() == ErrorKind::NotFound => {
            let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).ok_or(e)?;
            create_dir_in(fs, parent)?;
            fs.create_dir(path)?;
        }
        Err(_) if is_dir() => {}
        Err(e) => return Err(e),
    }
    sync_parent(fs, path)
}

fn sync_dir_in(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    fs.open(path, Access::Read)?.sync_all()
}

/// Removes a directory of the real file system with everything in it, if it exists.
pub fn remove_dir(path: &Path) -> io::Result<()> {
    std::fs::remove_dir_all(path).or_else(|e| if e.kind() == ErrorKind::NotFound { Ok(()) } else { Err(e) })
}

/// Replaces a file. A crash leaves the old or the new one. The new one is durable when this returns.
pub(crate) fn replace(fs: &dyn FileSystem, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut temporary = path.to_owned();
    temporary.as_mut_os_string().push(TEMPORARY);
    let write = || {
        let mut file = fs.open(&temporary, Access::Overwrite)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs.rename(&temporary, path)
    };
    write().inspect_err(|_| drop(fs.remove_file(&temporary)))?;
    sync_parent(fs, path)
}

/// Makes the entry of `path` in the directory above it durable.
pub(crate) fn sync_parent(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => sync_dir_in(fs, Path::new(".")),
        Some(parent) => sync_dir_in(fs, parent),
        None => Ok(()),
    }
}

/// Translates the error of opening a file that the store needs. If the file is gone, that is corruption.
pub fn unreadable(path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    move |error| {
        if error.kind() == ErrorKind::NotFound {
            return StoreError::corrupt("opening", path, "it is gone");
        }
        StoreError::io("read", path, error)
    }
}

/// Checks that a file is there, with the length that it was written with.
pub(crate) fn check_len(fs: &dyn FileSystem, path: &Path, written: u64) -> Result<(), StoreError> {
    let len = fs.metadata(path).map_err(unreadable(path))?.len;
    if len != written {
        let detail = format!("it has {len} bytes, and was written with {written}");
        return Err(StoreError::corrupt("opening", path, detail));
    }
    Ok(())
}

/// Appends a checksum of the bytes.
pub(crate) fn with_checksum(mut bytes: Vec<u8>) -> Vec<u8> {
    let checksum = xxh3_64(&bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes
}

/// Verifies the checksum at the end of `bytes`, and returns the bytes before it; `None` if it is wrong.
pub(crate) fn checked(bytes: &[u8]) -> Option<&[u8]> {
    let (bytes, checksum) = bytes.split_last_chunk()?;
    if xxh3_64(bytes).to_le_bytes() != *checksum {
        return None;
    }
    Some(bytes)
}
