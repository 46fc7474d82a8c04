//! fjall, the sorted store on disk: an LSM tree for each keyspace.
//!
//! fjall was chosen because it is pure Rust, well kept, and checks every block that it reads. It has a
//! journal of its own, but commits go to our [log](crate::log): that takes one system call and no other
//! thread. A full log's writes come here sorted, and become tables at once. So the engine's journal stays
//! empty.
//!
//! The engine may sleep in any call, for example in a read while tables are added. Only the store's threads
//! call it.
//!
//! This file works around these properties of fjall 3.1:
//!
//! - A crash during the creation of a database leaves a directory that never opens again. So [`create`] makes
//!   the database under another name and renames it.
//! - A keyspace without its description disappears when the database is opened, and would come back empty.
//!   The store reports missing keyspaces as damage.
//! - The engine takes damage in its lists of tables for the traces of a crash. [`fjall_check`] looks at them
//!   before.
//! - A compaction that meets a damaged block poisons the database. Reads go on, but writes fail, and fail
//!   again after the next start as soon as the same tables are compacted.

use crate::{Keyspace, StoreError, fjall_check, writes::Writes};
use bytes::Bytes;
use fjall::{Database, KeyspaceCreateOptions, PersistMode, Readable, Snapshot};
use std::{
    fs, io,
    ops::Bound,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

/// The system's error for a place on the disk that cannot be read.
const EIO: i32 = rustix::io::Errno::IO.raw_os_error();

/// The engine's threads for flushes and compactions. fjall 3.1 reserves the first one for flushes: it puts
/// requests for compactions back into the queue at once, again and again. With two threads this keeps a core
/// busy during each compaction; with three, the third one mostly empties the queue. With one thread, a long
/// compaction holds back the flush that writers wait for. If the queue is full by then, the thread waits for
/// room that only it can make.
const WORKER_THREADS: usize = 3;

/// The number of table files that stay open. fjall's default of 900 is most of the 1,024 descriptors that a
/// process commonly has.
const OPEN_FILES_MAX: usize = 256;

/// No tables are added while a keyspace has this many that each read must search. fjall starts to merge them
/// at 4.
const L0_TABLES_MAX: usize = 12;

/// The pause between two looks at the number of tables. Merging them takes some 100 ms.
const ROOM_POLL: Duration = Duration::from_millis(10);

type Keyspaces = [fjall::Keyspace; Keyspace::ALL.len()];

/// The open engine. Dropping it closes the database, once all snapshots are dropped.
pub(crate) struct Engine {
    db: Database,
    keyspaces: Keyspaces,
    dir: Arc<Path>,
}

impl Engine {
    /// Opens the database in `dir`, or creates it there.
    pub(crate) fn open(dir: &Path, cache_bytes_max: u64) -> Result<Self, StoreError> {
        if is_missing_or_empty(dir).map_err(|e| StoreError::io("read", dir, e))? {
            create(dir, cache_bytes_max)?;
        }
        fjall_check::check(dir)?;
        let db = open_database(dir, cache_bytes_max)?;
        if let Some(gone) = Keyspace::ALL.into_iter().find(|keyspace| !db.keyspace_exists(keyspace.name())) {
            return Err(corrupt(dir, format!("keyspace {} is gone", gone.name())));
        }
        let keyspaces = open_keyspaces(&db).map_err(|e| error("open", dir, e))?;
        Ok(Self { db, keyspaces, dir: dir.into() })
    }

    /// Everything that the engine has now.
    pub(crate) fn tables(&self) -> Tables {
        Tables { dir: Arc::clone(&self.dir), snapshot: self.db.snapshot(), keyspaces: self.keyspaces.clone() }
    }

    /// Adds writes on top of everything else. They are synced on return. Readers may see part of them
    /// earlier.
    pub(crate) fn add(&self, writes: &Writes) -> Result<(), StoreError> {
        let failed = |e| error("add tables to", &self.dir, e);
        for (keyspace, name) in self.keyspaces.iter().zip(Keyspace::ALL) {
            while keyspace.l0_table_count() >= L0_TABLES_MAX {
                // This call writes nothing, but it fails if a thread of the engine has failed.
                self.db.persist(PersistMode::Buffer).map_err(failed)?;
                thread::sleep(ROOM_POLL);
            }
            let mut tables = keyspace.start_ingestion().map_err(failed)?;
            for (key, value) in writes.after(name, None) {
                match value {
                    Some(value) => tables.write(&key[..], &value[..]),
                    None => tables.write_tombstone(&key[..]),
                }
                .map_err(failed)?;
            }
            tables.finish().map_err(failed)?;
        }
        Ok(())
    }
}

/// The engine's tables at one moment.
#[derive(Clone)]
pub(crate) struct Tables {
    dir: Arc<Path>,
    snapshot: Snapshot,
    keyspaces: Keyspaces,
}

impl Tables {
    pub(crate) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = self.snapshot.get(&self.keyspaces[keyspace.index()], key);
        let value = value.map_err(|e| read_error("read", &self.dir, e))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// The entries behind a key, in order.
    pub(crate) fn after(
        &self,
        keyspace: Keyspace,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), StoreError>> {
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::<&[u8]>::Unbounded);
        let found = self.snapshot.range::<&[u8], _>(&self.keyspaces[keyspace.index()], range);
        found.map(|guard| {
            let (key, value) = guard.into_inner().map_err(|e| read_error("scan", &self.dir, e))?;
            Ok((Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value)))
        })
    }
}

fn is_missing_or_empty(dir: &Path) -> io::Result<bool> {
    match fs::read_dir(dir) {
        Ok(mut entries) => Ok(entries.next().is_none()),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(e) => Err(e),
    }
}

/// Creates an empty database beside `dir` and renames it, so that `dir` never holds half a database.
fn create(dir: &Path, cache_bytes_max: u64) -> Result<(), StoreError> {
    let mut staging = dir.as_os_str().to_owned();
    staging.push(".new");
    let staging = PathBuf::from(staging);
    let io_error = |what| move |e| StoreError::io(what, dir, e);

    if staging.try_exists().map_err(io_error("create"))? {
        fs::remove_dir_all(&staging).map_err(io_error("remove what is left of an earlier attempt at"))?;
    }
    let db = open_database(&staging, cache_bytes_max)?;
    open_keyspaces(&db).map_err(|e| error("create", dir, e))?;
    db.persist(PersistMode::SyncAll).map_err(|e| error("create", dir, e))?;
    drop(db);

    if dir.try_exists().map_err(io_error("create"))? {
        fs::remove_dir(dir).map_err(io_error("replace the empty directory"))?;
    }
    fs::rename(&staging, dir).map_err(io_error("create"))?;
    crate::data_dir::sync_parent(dir).map_err(io_error("flush the directory above"))
}

fn open_database(dir: &Path, cache_bytes_max: u64) -> Result<Database, StoreError> {
    let builder = Database::builder(dir)
        .worker_threads(WORKER_THREADS)
        .max_cached_files(Some(OPEN_FILES_MAX))
        .cache_size(cache_bytes_max);
    // The engine panics on some kinds of damage. Nothing of a failed attempt is used again.
    match catch_unwind(AssertUnwindSafe(|| builder.open())) {
        Ok(Ok(db)) => Ok(db),
        // The database exists, so a missing or short file in it is damage.
        Ok(Err(fjall::Error::Io(e) | fjall::Error::Storage(fjall::LsmError::Io(e))))
            if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) =>
        {
            Err(corrupt(dir, e.to_string()))
        }
        Ok(Err(e)) => Err(error("open", dir, e)),
        Err(_) => Err(corrupt(dir, "the engine panicked".into())),
    }
}

fn corrupt(dir: &Path, detail: String) -> StoreError {
    StoreError::Corrupt { what: "opening", path: dir.into(), detail: detail.into() }
}

fn open_keyspaces(db: &Database) -> fjall::Result<Keyspaces> {
    let [records, meta, hints, tombstones] =
        Keyspace::ALL.map(|keyspace| db.keyspace(keyspace.name(), KeyspaceCreateOptions::default));
    Ok([records?, meta?, hints?, tombstones?])
}

/// Translates the error of a read. Data that the disk does not return is as lost as data with a wrong
/// checksum: only the other replicas still have it.
fn read_error(what: &'static str, dir: &Path, failed: fjall::Error) -> StoreError {
    use fjall::{Error, LsmError};
    if let Error::Io(e) | Error::Storage(LsmError::Io(e)) = &failed
        && e.raw_os_error() == Some(EIO)
    {
        return StoreError::Corrupt { what, path: dir.into(), detail: e.to_string().into() };
    }
    error(what, dir, failed)
}

fn error(what: &'static str, dir: &Path, error: fjall::Error) -> StoreError {
    use fjall::{Error, LsmError};
    // These enums are open and not ours. All their other errors mean damage.
    if let Error::Io(e) | Error::Storage(LsmError::Io(e)) = error {
        return StoreError::io(what, dir, e);
    }
    if let Error::Poisoned = error {
        let reason = "work in the background has failed, because the disk is full or a file is damaged; the log \
                      says more. Make space and start the server again. If it fails once more, replace the data \
                      directory as after the loss of a disk: docs/operations.md";
        return StoreError::Poisoned { reason: reason.into() };
    }
    if let Error::Locked = error {
        return StoreError::InUse { path: dir.into() };
    }
    StoreError::Corrupt { what, path: dir.into(), detail: error.to_string().into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_disk_does_not_give_back_is_damaged_and_other_failures_of_reads_and_writes_are_not() {
        let of = |number| io::Error::from_raw_os_error(number);
        let (unreadable, too_many_files) = (EIO, rustix::io::Errno::MFILE.raw_os_error());
        for failed in
            [fjall::Error::Io(of(unreadable)), fjall::Error::Storage(fjall::LsmError::Io(of(unreadable)))]
        {
            let error = read_error("read", Path::new("data"), failed);
            assert!(matches!(error, StoreError::Corrupt { .. }), "{error}");
        }
        let other = read_error("read", Path::new("data"), fjall::Error::Io(of(too_many_files)));
        assert!(matches!(other, StoreError::Io { .. }), "{other}");
        let written = error("write to", Path::new("data"), fjall::Error::Io(of(unreadable)));
        assert!(matches!(written, StoreError::Io { .. }), "{written}");
    }
}
