//! A server's data directory: its lock, its owner, and whether its data is up to date.
//!
//! People copy, restore and mix up data directories. [`DataDir::open`] refuses a wrong directory before it
//! changes anything, and says which rule is broken.
//!
//! A restored backup cannot be refused, but it is dangerous. A server numbers its writes (dots, after *Dotted
//! Version Vectors*, Almeida et al.). After a restore it would give the same numbers to new writes, and other
//! servers would take these for writes that they already have. So `open` says how the last process ended.
//! After any [`Start`] but [`Start::Clean`], the server numbers its writes under a new name, its
//! *incarnation*.
//!
//! ```text
//!   LOCK     empty; locked by the running process; never rewritten, renamed or given other permissions
//!   OWNER    one line: the name of the server that owns the data
//!   FORMAT   one line: the version of the layout; written last, so a directory without it was never in use
//!   CLEAN    from a clean stop to the next start: a census of LOCK and store/
//!   store/   the files of the store
//! ```
//!
//! **The census.** An empty marker file would be copied with the rest. But no tool can copy the *change time*
//! of a file: the kernel sets it at every write, rename, chmod and hard link. So `CLEAN` lists the device,
//! inode number and change time of `LOCK` and of every file in `store/`. If one of them differs at the next
//! start, the directory is [`Start::Unclean`]. That happens after `cp -a`, rsync or tar, even if only one
//! file was replaced. A false alarm is harmless, since it costs only a new incarnation.
//!
//! **Invariants.** After a crash in `open` or `mark_clean`, the directory opens again. `CLEAN` is gone from
//! the disk before `open` returns. A refused directory is unchanged, except perhaps for a new, empty `LOCK`.
//!
//! **Left out.** A snapshot of a whole file system or virtual machine restores the change times
//! too. If the server was running at the snapshot, there is no `CLEAN`, and all is well. If it was stopped,
//! the directory looks clean: delete `CLEAN` after such a restore. On systems without Unix metadata, every
//! start after the first is `Unclean`.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Write},
    path::{Path, PathBuf},
};

/// The version of the layout this program reads and writes.
pub const FORMAT_VERSION: u32 = 1;

const LOCK: &str = "LOCK";
const OWNER: &str = "OWNER";
const FORMAT: &str = "FORMAT";
const CLEAN: &str = "CLEAN";
const STORE: &str = "store";
/// A file is written under its name with this ending, and then renamed.
const TEMPORARY: &str = ".tmp";

/// How the last process that used the directory ended. This tells whether the data may be out of date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// No process has used it before.
    New,
    /// The server stopped cleanly, and no file has changed since. No write of the server is missing.
    Clean,
    /// After a crash, a copy or a restored backup. Writes that other servers know may be missing.
    Unclean,
}

/// The reason why a data directory cannot be used. Nothing in it was changed.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Stop the other process, or choose another directory.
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

    /// This program cannot read data that is so old.
    #[error(
        "data directory {} has format {found} (see its file FORMAT), which is too old for this dkvs-server: \
         the oldest format it can read is {known}. Start with an empty directory, and the other servers fill it",
        path.display()
    )]
    OlderFormat {
        /// The data directory.
        path: PathBuf,
        /// The version it has.
        found: u32,
        /// The oldest version this program knows.
        known: u32,
    },

    /// A newer program wrote it: run that one.
    #[error(
        "data directory {} has format {found} (see its file FORMAT), which is too new for this dkvs-server: \
         the newest format it can read is {known}. Use a newer dkvs-server",
        path.display()
    )]
    NewerFormat {
        /// The data directory.
        path: PathBuf,
        /// The version it has.
        found: u32,
        /// The newest version this program knows.
        known: u32,
    },

    /// A file was edited or damaged. Restore it, or start with an empty directory, which the other servers
    /// fill.
    #[error("{} is unreadable: expected {expected}", path.display())]
    Garbage {
        /// The file.
        path: PathBuf,
        /// The contents that it should have.
        expected: &'static str,
    },

    /// The operating system refused.
    #[error("cannot {what} {}: {source}", path.display())]
    Io {
        /// The attempted action.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
}

/// A data directory, held locked until this is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// The lock on this file protects the directory. The system releases it when the process ends.
    _lock: File,
}

impl DataDir {
    /// Opens the directory at `path` for the server `owner` (one line, as in `127.0.0.1 1234`). Creates it if
    /// it is missing.
    ///
    /// The next start is [`Start::Unclean`] unless [`DataDir::mark_clean`] is called first.
    pub fn open(path: &Path, owner: &str) -> Result<(Self, Start), DataDirError> {
        assert!(!owner.is_empty() && !owner.contains('\n'), "an owner's name is one line, not {owner:?}");
        create_dir(path).map_err(io_error("create", path))?;
        let is_new = !exists(&path.join(FORMAT))?;
        if is_new {
            check_only_leftovers(path)?;
        }
        let dir = Self { path: path.into(), _lock: lock(path)? };
        // Look again: another process may have created the directory before this one got the lock.
        let start = if exists(&path.join(FORMAT))? {
            dir.check_format()?;
            dir.check_owner(owner)?;
            if dir.consume_clean_marker()? { Start::Clean } else { Start::Unclean }
        } else {
            dir.write(OWNER, &format!("{owner}\n"))?;
            dir.write(FORMAT, &format!("{FORMAT_VERSION}\n"))?;
            // An earlier, interrupted creation may have skipped this step.
            sync_parent(path).map_err(io_error("flush the directory above", path))?;
            Start::New
        };
        Ok((dir, start))
    }

    /// Opens an existing directory for inspection, and returns the name of its owner too. Write nothing to
    /// the store. Then a directory that was clean can be marked clean again.
    ///
    /// # Errors
    /// As [`DataDir::open`], and when there is no data directory at `path`.
    pub fn open_existing(path: &Path) -> Result<(Self, Start, String), DataDirError> {
        let format = path.join(FORMAT);
        if !exists(&format)? {
            return Err(DataDirError::NoDataDir { path: path.into() });
        }
        let dir = Self { path: path.into(), _lock: lock(path)? };
        dir.check_format()?;
        let owner = dir.owner()?;
        let start = if dir.consume_clean_marker()? { Start::Clean } else { Start::Unclean };
        Ok((dir, start, owner))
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

    /// Marks the directory as clean, and releases it.
    ///
    /// Call it only after the store has closed without an error. No file in `store/` may change afterwards.
    pub fn mark_clean(self) -> Result<(), DataDirError> {
        match self.census().map_err(io_error("list the files in", &self.path))? {
            Some(census) => self.write(CLEAN, &census),
            None => Ok(()),
        }
    }

    fn check_format(&self) -> Result<(), DataDirError> {
        let expected = "the version of the directory's format, a number";
        let (path, text) = self.read(FORMAT, expected)?;
        match text.trim_end().parse() {
            Ok(FORMAT_VERSION) => Ok(()),
            Ok(found @ FORMAT_VERSION..) => {
                Err(DataDirError::NewerFormat { path: self.path.clone(), found, known: FORMAT_VERSION })
            }
            Ok(found) => {
                Err(DataDirError::OlderFormat { path: self.path.clone(), found, known: FORMAT_VERSION })
            }
            Err(_) => Err(DataDirError::Garbage { path, expected }),
        }
    }

    fn check_owner(&self, asked: &str) -> Result<(), DataDirError> {
        let owner = self.owner()?;
        if owner == asked {
            return Ok(());
        }
        Err(DataDirError::OwnedByOther { path: self.path.clone(), owner, asked: asked.into() })
    }

    fn owner(&self) -> Result<String, DataDirError> {
        let expected = "the owner's name and a line feed";
        let (path, text) = self.read(OWNER, expected)?;
        match text.strip_suffix('\n') {
            Some(owner) if !owner.is_empty() => Ok(owner.into()),
            Some(_) | None => Err(DataDirError::Garbage { path, expected }),
        }
    }

    /// Removes `CLEAN`. Returns whether it was there and its census was right.
    fn consume_clean_marker(&self) -> Result<bool, DataDirError> {
        let path = self.path.join(CLEAN);
        let marker = match fs::read(&path) {
            Ok(marker) => marker,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
            Err(e) => return Err(io_error("read", &path)(e)),
        };
        let census = self.census().map_err(io_error("list the files in", &self.path))?;
        fs::remove_file(&path).map_err(io_error("remove", &path))?;
        sync_dir(&self.path).map_err(io_error("flush", &self.path))?;
        Ok(census.is_some_and(|census| census.as_bytes() == marker))
    }

    /// Lists the identity of each file, one a line. Returns `None` if the system has no such metadata.
    fn census(&self) -> io::Result<Option<String>> {
        let mut lines = Vec::new();
        let mut pending = vec![self.path.join(LOCK)];
        if self.store_path().try_exists()? {
            pending.push(self.store_path());
        }
        while let Some(path) = pending.pop() {
            let metadata = fs::symlink_metadata(&path)?;
            let Some(identity) = identity(&metadata) else { return Ok(None) };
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
        Ok(Some(lines.concat()))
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

    /// Replaces a file. A crash leaves the old or the new one. The new one is durable when this returns.
    fn write(&self, name: &str, text: &str) -> Result<(), DataDirError> {
        let path = self.path.join(name);
        let temporary = self.path.join(format!("{name}{TEMPORARY}"));
        let write = || {
            let mut file = File::create(&temporary)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            fs::rename(&temporary, &path)?;
            sync_dir(&self.path)
        };
        write().map_err(io_error("write", &path))
    }
}

/// Refuses a directory without `FORMAT`, unless all its files may come from an interrupted creation.
fn check_only_leftovers(path: &Path) -> Result<(), DataDirError> {
    let list = || fs::read_dir(path)?.collect::<io::Result<Vec<_>>>();
    let entries = list().map_err(io_error("read", path))?;
    // `LOCK` is created first. Without it, the other files have nothing to do with DKVS.
    let has_lock = entries.iter().any(|entry| entry.file_name() == LOCK);
    for entry in entries {
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_leftover = match name.strip_suffix(TEMPORARY).unwrap_or(&name) {
            // Other programs use a file of this name too, but theirs is not empty.
            LOCK => entry.metadata().map_err(io_error("read", path))?.len() == 0,
            // `FORMAT` may be complete, because another process may be creating the directory right now.
            OWNER | FORMAT => has_lock,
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

/// Creates the directory `path`, with all missing parents. They are durable when this returns.
pub fn create_dir(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    match fs::create_dir(path) {
        Ok(()) => {}
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).ok_or(e)?;
            create_dir(parent)?;
            fs::create_dir(path)?;
        }
        Err(_) if path.is_dir() => {}
        Err(e) => return Err(e),
    }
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
#[cfg(unix)]
pub fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Other systems have no such call. The entries are as durable as the system makes them.
#[cfg(not(unix))]
pub fn sync_dir(_path: &Path) -> io::Result<()> {
    Ok(())
}

/// Describes a file so that no copy of it, and no changed version, has the same description.
#[cfg(unix)]
fn identity(metadata: &fs::Metadata) -> Option<String> {
    use std::os::unix::fs::MetadataExt;
    let (device, inode) = (metadata.dev(), metadata.ino());
    Some(format!("{device} {inode} {}.{:09}", metadata.ctime(), metadata.ctime_nsec()))
}

#[cfg(not(unix))]
fn identity(_metadata: &fs::Metadata) -> Option<String> {
    None
}

fn exists(path: &Path) -> Result<bool, DataDirError> {
    path.try_exists().map_err(io_error("look at", path))
}

fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DataDirError + use<> {
    let path = path.to_path_buf();
    move |source| DataDirError::Io { what, path, source }
}
