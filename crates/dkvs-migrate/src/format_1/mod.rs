//! Reads stores of format 1, so that [`copy()`] can migrate them.
//!
//! Format 1 has two layouts, both over the database fjall. A directory has both if a release of the second has run
//! on data of the first.
//!
//! ```text
//!   LAYOUT    FILES                                 HOLDS                                        MODULE
//!   first     store/0.jnl, store/keyspaces/ ...     fjall with its journal                       [journal]
//!   second    store/engine/, store/log/             fjall with an empty journal, behind a WAL    [wal]
//! ```
//! fjall mistakes many kinds of corruption for the traces of a crash, so the files are checked before fjall sees them.
//! Whatever happens here, the release that wrote the store can still open it.

mod journal;

mod wal;

mod decode;

mod copy;

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dkvs_storage::raw::{Dir, Layer, Memtable, merge, unreadable};
use dkvs_storage::{DataDir, Keyspace, StoreError};
use fjall::{Database, KeyspaceCreateOptions};

pub(crate) use self::copy::copy;
use crate::error::MigrationError;
use crate::tree_check::{check_tree, read_error};

/// The names in a database of fjall, beside its journals.
const DATABASE: [&str; 3] = ["keyspaces", "lock", "version"];
const SECOND_LAYOUT: [&str; 3] = ["engine", "engine.new", "log"];

/// The start of the file `version`, and the end of each batch in a journal.
const MAGIC: &[u8; 4] = b"FJL\x03";

/// A store of format 1. It has at least one layout.
pub(crate) struct LegacyStore {
    /// The database directly in `store/`.
    pub(crate) first: Option<LegacyLayout>,
    /// `store/engine` and `store/log`.
    second: Option<LegacyLayout>,
}

/// The entries of one layout.
pub(crate) struct LegacyLayout {
    dir: PathBuf,
    database: Database,
    /// The writes in the WAL.
    memtable: Memtable,
}

impl LegacyStore {
    pub(crate) fn open(dir: &DataDir) -> Result<Self, MigrationError> {
        // The census is not compared here: even a copied mark shows that no crash has torn the files.
        Ok(Self::open_files(&dir.store_path(), dir.has_clean_marker()?)?)
    }

    /// `is_stopped` says that the store was stopped cleanly, in which case a partial last commit is corruption.
    fn open_files(dir: &Path, is_stopped: bool) -> Result<Self, StoreError> {
        let names = Dir::os(dir).names()?;
        let is_first = |name: &&String| DATABASE.contains(&name.as_str()) || name.ends_with(journal::ENDING);
        if let Some(name) =
            names.iter().find(|name| !is_first(name) && !SECOND_LAYOUT.contains(&name.as_str()))
        {
            let detail =
                format!("it holds {name:?}, which no store of format 1 has; move that away if it is yours");
            return Err(StoreError::corrupt("opening", dir, detail));
        }
        let engine = dir.join("engine");
        let log = dir.join("log");
        let has_second = engine.exists() || wal::has_commits(&log)?;
        let open_first = || {
            // With both layouts, the clean stop was that of the later release.
            journal::check(dir, is_stopped && !has_second)?;
            LegacyLayout::open(dir, Memtable::default(), &[Keyspace::Records, Keyspace::Meta])
        };
        let open_second = || {
            let memtable = wal::read(&log, is_stopped)?;
            if Dir::os(&engine).numbered(journal::ENDING)?.is_empty() {
                // This journal was always empty, but without it fjall shows no entry.
                let journal = engine.join("0.jnl");
                File::create_new(&journal).map_err(|e| StoreError::io("create", journal, e))?;
            }
            LegacyLayout::open(&engine, memtable, &[Keyspace::Records, Keyspace::Meta, Keyspace::Hints])
        };
        let has_first = names.iter().any(|name| is_first(&name));
        let first = if has_first { Some(open_first()?) } else { None };
        let second = if has_second { Some(open_second()?) } else { None };
        if first.is_none() && second.is_none() {
            return Err(StoreError::corrupt("opening", dir, "its files are gone"));
        }
        Ok(Self { first, second })
    }
}

impl LegacyLayout {
    fn open(dir: &Path, memtable: Memtable, required: &[Keyspace]) -> Result<Self, StoreError> {
        let version = dir.join("version");
        let lock = dir.join("lock");
        if !fs::read(&version).map_err(unreadable(&version))?.starts_with(MAGIC) {
            return Err(StoreError::corrupt("opening", version, "it names another format than the engine's"));
        }
        File::options().append(true).create(true).open(&lock).map_err(unreadable(&lock))?;
        Dir::os(&dir.join("keyspaces")).numbered("")?.iter().try_for_each(|(_, tree)| check_tree(tree))?;
        let builder = Database::builder(dir).worker_threads(1).max_cached_files(Some(64));
        let database = builder.open().map_err(|error| fjall_error(dir, error))?;
        let has = |keyspace: &&Keyspace| {
            database.list_keyspace_names().iter().any(|name| **name == *keyspace.name())
        };
        if let Some(gone) = required.iter().find(|keyspace| !has(keyspace)) {
            return Err(StoreError::corrupt("opening", dir, format!("keyspace {} is gone", gone.name())));
        }
        Ok(Self { dir: dir.into(), database, memtable })
    }

    /// All entries of a keyspace, in order. This blocks.
    fn entries(&self, keyspace: Keyspace) -> impl Iterator<Item = Result<(Bytes, Bytes), StoreError>> {
        let in_wal = self.memtable.after(keyspace, None).map(|(key, value)| Ok((key.clone(), value.clone())));
        let mut layers: Vec<Layer<'_, Bytes>> = vec![Box::new(in_wal)];
        if self.database.keyspace_exists(keyspace.name()) {
            let copy = |entry: fjall::Guard| {
                let (key, value) = entry.into_inner().map_err(|error| fjall_error(&self.dir, error))?;
                Ok((Bytes::copy_from_slice(&key), Some(Bytes::copy_from_slice(&value))))
            };
            layers.push(match self.database.keyspace(keyspace.name(), KeyspaceCreateOptions::default) {
                Ok(tables) => Box::new(tables.iter().map(copy)),
                Err(error) => Box::new(std::iter::once(Err(fjall_error(&self.dir, error)))),
            });
        }
        merge(layers, std::cmp::Ordering::Less)
    }
}

fn fjall_error(dir: &Path, error: fjall::Error) -> StoreError {
    if let fjall::Error::Storage(error) = error {
        return read_error(dir, error);
    }
    if let fjall::Error::Io(error) = error {
        return StoreError::of_read(dir, error);
    }
    StoreError::corrupt("reading", dir, error)
}

/// The error for a file that has whole commits after a broken one, or a broken one after a clean stop.
fn hole(path: &Path, at: usize) -> StoreError {
    let detail = format!(
        "there is no whole commit at byte {at}, and format 1 does not say whether it was synced. After a power cut, \
         start the release that wrote it, stop that in order, and upgrade again"
    );
    StoreError::corrupt("opening", path, detail)
}
