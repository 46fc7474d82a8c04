//! A server's data directory: its lock, the server that it belongs to (its *owner* in this file), and detection of
//! crashes and restores.
//!
//! Operators copy, restore and mix up data directories. [`DataDir::open`] refuses a wrong one before changing it.
//!
//! A restored backup cannot be refused, but it may lack votes and writes that the server has acknowledged. So `open`
//! reports how the last process ended, and whether the directory is a copy. Only after [`Start::Clean`] does a server
//! trust the summaries that it saves at its stop, such as Merkle leaves.
//!
//! ```text
//!   FILE     HOLDS
//!   LOCK     empty; locked by the running process; never rewritten, renamed or given other permissions
//!   OWNER    one line: the name of the server that owns the data
//!   FORMAT   one line: the version of the layout; written last, so a directory without it was never in use
//!   DB0      exists if a release before 0.6.0 has written the directory
//!   CLEAN    from a clean stop to the next start: a census of LOCK and store/
//!   RUN      the inode, birth time and mtime of store/RUN, an empty file that each start makes anew
//!   store/   the files of the store
//! ```
//!
//! **A new store**, empty or made by a migration, is built in `store.new/`. Writing `FORMAT` is the commit point.
//! Before it, the next start begins again, and an older release still finds its data. After it, the next start finishes
//! the swap. So a directory with `FORMAT` but no store has lost data, and is never mistaken for a new one.
//!
//! **The census.** An empty marker file would be copied with the rest, but no tool can copy a file's ctime. So `CLEAN`
//! lists the device, inode and ctime of `LOCK` and of every file in `store/`. Any difference, as after `cp -a`, rsync
//! or tar of even one file, makes the start [`Start::Unclean`]. A false alarm costs what a crash does.
//!
//! **After a crash** there is no census. `RUN` then shows whether the directory [is a copy](DataDir::is_original). Here
//! a false alarm stops the server's votes on registers while any other server is down. So `RUN` leaves out what can
//! change without a copy: the device number, which a new mount may change, and the ctime, which `chown -R` changes.
//!
//! **Earlier formats** are refused by `open`. The crate `dkvs-migrate` converts them, with the steps that are public
//! here.
//!
//! **Invariants.** After a crash in `open` or `mark_clean`, the directory opens again. `CLEAN` is durably removed
//! before `open` returns. A refused directory gains at most an empty `LOCK`.
//!
//! **Left out.** A file system or VM snapshot restores ctimes too. A snapshot of a running server has no `CLEAN` and is
//! safe. A snapshot of a stopped server looks clean: delete `CLEAN` after restoring it.

mod error;

use std::fs::{self, File, OpenOptions, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

pub use self::error::DataDirError;
use crate::engine::manifest;
use crate::file_identity::{identity, inode_and_ctime, origin};
use crate::file_system::OsFileSystem;
use crate::files::{self, Dir, LOST_AND_FOUND, TEMPORARY, create_dir, sync_dir, sync_parent};
use crate::{StoreError, creation, disk_store};

/// The version of the layout this program reads and writes.
pub const FORMAT_VERSION: u32 = 12;

/// Where an operator keeps the old data of a server that is refilled, on the same disk.
const SET_ASIDE: &str = "dkvs-old";

const LOCK: &str = "LOCK";
const OWNER: &str = "OWNER";
const FORMAT: &str = "FORMAT";
const DB0: &str = "DB0";
const CLEAN: &str = "CLEAN";
const RUN: &str = "RUN";
const STORE: &str = "store";
const STAGING: &str = "store.new";

const EXPECTED_FORMAT: &str = "the version of the directory's format, a number";

/// How the last process that used the directory ended, which shows whether the data may be out of date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// No process has used the directory before.
    New,
    /// The server stopped cleanly, and no file has changed since. No write of the server is missing.
    Clean,
    /// The server crashed, or the directory is a copy or a restored backup. Writes that other servers know may be
    /// missing.
    Unclean,
}

/// A data directory, held locked until this is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// Holds the directory's lock. The kernel releases it when the process ends.
    lock: File,
}

impl Drop for DataDir {
    fn drop(&mut self) {
        // The lock is released explicitly, because a child process that is being started shares the descriptor.
        let _ = self.lock.unlock();
    }
}

impl DataDir {
    /// Opens the directory at `path` for the server `owner` (one line, as in `127.0.0.1 1234`). If it is missing or
    /// empty, creates it with an empty store.
    ///
    /// The next start is [`Start::Unclean`] unless [`DataDir::mark_clean`] is called first.
    pub fn open(path: &Path, owner: &str) -> Result<(Self, Start), DataDirError> {
        assert!(!owner.is_empty() && !owner.contains('\n'), "an owner's name is one line, not {owner:?}");
        create_dir(path).map_err(io_error("create", path))?;
        let is_new = !exists(&path.join(FORMAT))?;
        if is_new {
            check_only_leftovers(path)?;
        }
        let dir = Self { path: path.into(), lock: lock(path)? };
        // Look again: another process may have created the directory before this one got the lock.
        let start = if exists(&path.join(FORMAT))? {
            let found = dir.format()?;
            if found < FORMAT_VERSION {
                return Err(DataDirError::OlderFormat { path: path.into(), found });
            }
            dir.check_owner(owner)?;
            let start = dir.start()?;
            dir.resume()?;
            start
        } else {
            dir.write(OWNER, &format!("{owner}\n"))?;
            creation::create(&Dir::os(&dir.begin_staging()?))?;
            dir.commit_staging(FORMAT_VERSION)?;
            // An earlier, interrupted creation may have skipped this sync.
            sync_parent(&OsFileSystem, path).map_err(io_error("flush the directory above", path))?;
            Start::New
        };
        Ok((dir, start))
    }

    /// Locks an existing directory of any format or owner, for a check or a migration, and changes nothing in it. Call
    /// [`DataDir::resume`] before its store is opened.
    pub fn lock_existing(path: &Path) -> Result<(Self, Start), DataDirError> {
        if !exists(&path.join(FORMAT))? {
            return Err(DataDirError::NoDataDir { path: path.into() });
        }
        let dir = Self { path: path.into(), lock: lock(path)? };
        let start = dir.start()?;
        Ok((dir, start))
    }

    /// Returns an empty directory for a store that is to replace the present one.
    pub fn begin_staging(&self) -> Result<PathBuf, DataDirError> {
        self.discard_staging()?;
        let staging = self.path.join(STAGING);
        create_dir(&staging).map_err(io_error("create", &staging))?;
        Ok(staging)
    }

    /// Removes the staged store.
    pub fn discard_staging(&self) -> Result<(), DataDirError> {
        let staging = self.path.join(STAGING);
        files::remove_dir(&staging).map_err(io_error("remove", &staging))
    }

    /// Replaces the present store with the staged one, which must be closed, and gives the directory its `format`.
    pub fn commit_staging(&self, format: u32) -> Result<(), DataDirError> {
        make_private(&self.path);
        self.remove_clean_marker()?;
        self.write_format(format)?;
        self.finish_swap()
    }

    /// Durably changes the directory's format. Releases that do not know it refuse the directory from now on.
    pub fn write_format(&self, format: u32) -> Result<(), DataDirError> {
        self.write(FORMAT, &format!("{format}\n"))
    }

    /// Durably notes that an earlier release had quorum keys and registers in the Redis databases 0 to 15.
    pub fn mark_old_numbers(&self) -> Result<(), DataDirError> {
        self.write(DB0, "quorum\n")
    }

    /// Whether the directory has the note of [`mark_old_numbers`](Self::mark_old_numbers).
    pub fn has_old_numbers(&self) -> Result<bool, DataDirError> {
        exists(&self.path.join(DB0))
    }

    /// The directory itself.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The directory of the store.
    #[must_use]
    pub fn store_path(&self) -> PathBuf {
        self.path.join(STORE)
    }

    /// Whether the store is provably the one that the last server ran on, and not a copy of it.
    #[must_use]
    pub fn is_original(&self) -> bool {
        let noted = fs::read_to_string(self.path.join(RUN));
        let found = fs::symlink_metadata(self.store_path().join(RUN));
        let (Ok(noted), Ok(found)) = (noted, found) else { return false };
        // Earlier releases have noted the device, inode and ctime.
        let without_device = noted.trim_end().split_once(' ').map(|(_, rest)| rest);
        noted.trim_end() == origin(&found) || without_device == Some(&inode_and_ctime(&found))
    }

    /// Records this directory as the original, for [`DataDir::is_original`]. That erases the evidence of a copy, so
    /// call it only once the server has stored what `is_original` returned.
    pub fn mark_running(&self) -> Result<(), DataDirError> {
        let path = self.store_path().join(RUN);
        let made = files::replace(&OsFileSystem, &path, b"").and_then(|()| fs::symlink_metadata(&path));
        self.write(RUN, &format!("{}\n", origin(&made.map_err(io_error("write", &path))?)))
    }

    /// Marks the directory as clean, and releases it.
    ///
    /// Call it only after the store has closed without an error. No file in `store/` may change afterwards.
    pub fn mark_clean(self) -> Result<(), DataDirError> {
        self.write(CLEAN, &self.census().map_err(io_error("list the files in", &self.path))?)
    }

    /// Whether the directory has the mark of a clean stop, even if it was copied or changed since.
    pub fn has_clean_marker(&self) -> Result<bool, DataDirError> {
        exists(&self.path.join(CLEAN))
    }

    /// Prepares the store for use: finishes an interrupted swap, refuses a lost store, and removes the mark of a clean
    /// stop. If nothing is written to the store, a clean directory may be marked clean again.
    pub fn resume(&self) -> Result<(), DataDirError> {
        self.finish_swap()?;
        let store = Dir::os(&self.store_path());
        if store.names()?.is_empty() {
            return Err(StoreError::corrupt("opening", self.store_path(), "its files are gone").into());
        }
        // `DiskStore::open` would treat a blank store as an interrupted creation, but this store was complete once.
        if creation::is_blank(&store)? {
            return Err(StoreError::corrupt("opening", store.join(manifest::NAME), "it is gone").into());
        }
        self.remove_clean_marker()
    }

    fn start(&self) -> Result<Start, DataDirError> {
        Ok(if self.is_clean()? { Start::Clean } else { Start::Unclean })
    }

    /// Puts a committed new store in its place, if there is one.
    fn finish_swap(&self) -> Result<(), DataDirError> {
        let staging = self.path.join(STAGING);
        let store = self.store_path();
        let swap = || {
            // A staged store without a manifest is incomplete, and a `store/` with one needs no replacement.
            if !disk_store::has_manifest(&staging)? || disk_store::has_manifest(&store)? {
                return Ok(());
            }
            files::remove_dir(&store)?;
            fs::rename(&staging, &store)?;
            sync_dir(&self.path)
        };
        swap().map_err(io_error("replace", &store))
    }

    /// The directory's format. One that is newer than [`FORMAT_VERSION`] is an error.
    pub fn format(&self) -> Result<u32, DataDirError> {
        let expected = EXPECTED_FORMAT;
        let (path, text) = self.read(FORMAT, expected)?;
        match text.trim_end().parse() {
            Ok(found) if found > FORMAT_VERSION => {
                Err(DataDirError::NewerFormat { path: self.path.clone(), found, known: FORMAT_VERSION })
            }
            Ok(found) => Ok(found),
            Err(_) => Err(DataDirError::Garbage { path, expected }),
        }
    }

    /// Fails unless the directory belongs to the server `asked`.
    pub fn check_owner(&self, asked: &str) -> Result<(), DataDirError> {
        let owner = self.owner()?;
        if owner == asked {
            return Ok(());
        }
        Err(DataDirError::OwnedByOther { path: self.path.clone(), owner, asked: asked.into() })
    }

    /// The name of the server that the directory belongs to.
    pub fn owner(&self) -> Result<String, DataDirError> {
        let expected = "the owner's name and a line feed";
        let (path, text) = self.read(OWNER, expected)?;
        match text.strip_suffix('\n') {
            Some(owner) if !owner.is_empty() => Ok(owner.into()),
            Some(_) | None => Err(DataDirError::Garbage { path, expected }),
        }
    }

    /// Whether `CLEAN` is there and its census is right.
    fn is_clean(&self) -> Result<bool, DataDirError> {
        let path = self.path.join(CLEAN);
        let marker = match fs::read(&path) {
            Ok(marker) => marker,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
            Err(e) => return Err(io_error("read", &path)(e)),
        };
        let census = self.census().map_err(io_error("list the files in", &self.path))?;
        Ok(census.as_bytes() == marker)
    }

    fn remove_clean_marker(&self) -> Result<(), DataDirError> {
        let path = self.path.join(CLEAN);
        match fs::remove_file(&path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| sync_dir(&self.path)).map_err(io_error("remove", &path)),
        }
    }

    /// Lists the identity of each file, one a line.
    fn census(&self) -> io::Result<String> {
        let mut lines = Vec::new();
        let mut pending = vec![self.path.join(LOCK)];
        if self.store_path().try_exists()? {
            pending.push(self.store_path());
        }
        while let Some(path) = pending.pop() {
            let metadata = fs::symlink_metadata(&path)?;
            let identity = identity(&metadata);
            // With relative paths, the directory can be moved.
            let name = path.strip_prefix(&self.path).unwrap_or(&path);
            lines.push(format!("{identity} {name:?}\n"));
            if metadata.is_dir() {
                for entry in fs::read_dir(&path)? {
                    pending.push(entry?.path());
                }
            }
        }
        lines.sort();
        Ok(lines.concat())
    }

    fn read(&self, name: &str, expected: &'static str) -> Result<(PathBuf, String), DataDirError> {
        let path = self.path.join(name);
        match fs::read_to_string(&path) {
            Ok(text) => Ok((path, text)),
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData) => {
                Err(DataDirError::Garbage { path, expected })
            }
            Err(e) => Err(io_error("read", &path)(e)),
        }
    }

    fn write(&self, name: &str, text: &str) -> Result<(), DataDirError> {
        let path = self.path.join(name);
        files::replace(&OsFileSystem, &path, text.as_bytes()).map_err(io_error("write", &path))
    }
}

/// Restricts a new data directory to its owner (mode 700). The operator may relax that later.
pub fn make_private(path: &Path) {
    if let Err(error) = fs::set_permissions(path, Permissions::from_mode(0o700)) {
        let path = path.display();
        tracing::warn!(%path, %error, "cannot keep other users out of the data directory: do that with chmod 700");
    }
}

/// Refuses a directory without `FORMAT`, unless all its files may come from an interrupted creation.
fn check_only_leftovers(path: &Path) -> Result<(), DataDirError> {
    let list = || fs::read_dir(path)?.collect::<io::Result<Vec<_>>>();
    let entries = list().map_err(io_error("read", path))?;
    // `LOCK` is created first. Without it, the other files have nothing to do with DKVS.
    let has_lock = entries.iter().any(|entry| entry.file_name() == LOCK);
    if has_lock && exists(&path.join(STORE))? && !exists(&path.join(FORMAT))? {
        return Err(DataDirError::Garbage { path: path.join(FORMAT), expected: EXPECTED_FORMAT });
    }
    for entry in entries {
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_leftover = match name.strip_suffix(TEMPORARY).unwrap_or(&name) {
            // Other programs use a file of this name too, but theirs is not empty.
            LOCK => entry.metadata().map_err(io_error("read", path))?.len() == 0,
            // `FORMAT` may be complete, because another process may be creating the directory right now.
            OWNER | FORMAT | STAGING => has_lock,
            LOST_AND_FOUND | SET_ASIDE => true,
            _ => false,
        };
        if !is_leftover {
            return Err(DataDirError::NotADataDir { path: path.into(), found: name });
        }
    }
    Ok(())
}

/// Takes the directory's lock. An existing file is opened without changing it.
fn lock(path: &Path) -> Result<File, DataDirError> {
    let lock_path = path.join(LOCK);
    let file = OpenOptions::new().write(true).create(true).truncate(false).open(&lock_path);
    let file = file.map_err(io_error("open", &lock_path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(DataDirError::InUse { path: path.into() }),
        Err(TryLockError::Error(e)) => Err(io_error("lock", &lock_path)(e)),
    }
}

fn exists(path: &Path) -> Result<bool, DataDirError> {
    path.try_exists().map_err(io_error("look at", path))
}

fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DataDirError + use<> {
    let path = path.to_path_buf();
    move |source| DataDirError::Io { what, path, source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_ends_with_its_holder_though_a_child_shares_the_descriptor() {
        let dir = tempfile::tempdir().unwrap();
        let held = DataDir { path: dir.path().into(), lock: lock(dir.path()).unwrap() };
        let _inherited = held.lock.try_clone().unwrap();
        assert!(matches!(lock(dir.path()), Err(DataDirError::InUse { .. })));
        drop(held);
        lock(dir.path()).unwrap();
    }
}
