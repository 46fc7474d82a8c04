//! Small steps on files and directories, done so that they survive a power cut.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64;

use crate::StoreError;

/// A file is written under its name with this ending, and then renamed.
pub(crate) const TEMPORARY: &str = ".tmp";

/// The directory that `mkfs` leaves in the root of a file system.
pub const LOST_AND_FOUND: &str = "lost+found";

/// Creates the directory `path`, with all missing parents. They are durable when this returns.
pub fn create_dir(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    match fs::create_dir(path) {
        Ok(()) => {}
        Err(e) if e.kind() == ErrorKind::NotFound => {
            let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).ok_or(e)?;
            create_dir(parent)?;
            fs::create_dir(path)?;
        }
        Err(_) if path.is_dir() => {}
        Err(e) => return Err(e),
    }
    sync_parent(path)
}

/// Removes a directory with everything in it, if it exists.
pub(crate) fn remove_dir(path: &Path) -> io::Result<()> {
    fs::remove_dir_all(path).or_else(|e| if e.kind() == ErrorKind::NotFound { Ok(()) } else { Err(e) })
}

/// Replaces a file. A crash leaves the old or the new one. The new one is durable when this returns.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(TEMPORARY);
    let write = || {
        let mut file = File::create(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&temporary, path)
    };
    write().inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    sync_parent(path)
}

/// Makes the entry of `path` in the directory above it durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => sync_dir(Path::new(".")),
        Some(parent) => sync_dir(parent),
        None => Ok(()),
    }
}

/// Makes the entries of a directory durable, so that created, renamed and removed files survive a power cut.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// The bytes that a process without privileges may still write to the file system of `dir`.
pub(crate) fn free_bytes(dir: &Path) -> Option<u64> {
    let stat = rustix::fs::statvfs(dir).ok()?;
    Some(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// The names in a directory that must exist, in order.
pub(crate) fn names(dir: &Path) -> Result<Vec<String>, StoreError> {
    let entries =
        fs::read_dir(dir).and_then(Iterator::collect::<io::Result<Vec<_>>>).map_err(unreadable(dir))?;
    let mut names: Vec<String> =
        entries.iter().map(|entry| entry.file_name().to_string_lossy().into()).collect();
    names.sort();
    Ok(names)
}

/// The entries of a directory whose names are a number and this ending, in the order of their numbers.
pub(crate) fn numbered(dir: &Path, ending: &str) -> Result<Vec<(u64, PathBuf)>, StoreError> {
    let number = |name: &String| Some((name.strip_suffix(ending)?.parse().ok()?, dir.join(name)));
    let mut found: Vec<_> = names(dir)?.iter().filter_map(number).collect();
    found.sort();
    Ok(found)
}

/// Translates the error of opening a file that the store needs. If the file is gone, that is corruption.
pub(crate) fn unreadable(path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    move |error| {
        if error.kind() == ErrorKind::NotFound {
            return StoreError::corrupt("opening", path, "it is gone");
        }
        StoreError::io("read", path, error)
    }
}

/// Checks that a file is there, with the length that it was written with.
pub(crate) fn check_len(path: &Path, written: u64) -> Result<(), StoreError> {
    let len = fs::metadata(path).map_err(unreadable(path))?.len();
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

/// The bytes before the checksum at their end; `None` if it is wrong.
pub(crate) fn checked(bytes: &[u8]) -> Option<&[u8]> {
    let (bytes, checksum) = bytes.split_last_chunk()?;
    (xxh3_64(bytes).to_le_bytes() == *checksum).then_some(bytes)
}
