//! Creates an empty store. The manifest, the list of the store's files, is written last, so a creation that is
//! interrupted before that can be repeated.

use std::io::ErrorKind;

use crate::StoreError;
use crate::engine::{BLOBS_DIR, Engine, manifest, tables};
use crate::files::{self, Dir, TEMPORARY};
use crate::wal;
use crate::wal::mark::{self, SyncMark};

const FIRST_COMMIT: u64 = 1;

/// Creates a store in a [blank](is_blank) directory.
pub(crate) fn create(dir: &Dir) -> Result<(), StoreError> {
    // An interrupted attempt may have made the directory without syncing its name. If we may not read the parent,
    // somebody else has made the directory, and no sync is needed.
    if let Err(error) = files::sync_parent(&*dir.fs, &dir.path)
        && error.kind() != ErrorKind::PermissionDenied
    {
        return Err(StoreError::io("sync the directory above", &dir.path, error));
    }
    let wal_dir = dir.subdir(wal::DIR);
    wal_dir.create()?;
    SyncMark::create(&wal_dir, FIRST_COMMIT).map_err(|e| StoreError::io("create", &wal_dir.path, e))?;
    Engine::create(dir, FIRST_COMMIT)
}

/// Whether `dir` is empty, or has only what an interrupted [`create`] leaves.
///
/// A store that has lost files must not be mistaken for a blank one. So the engine's directories are accepted only
/// beside a *sync mark*, the file that records how far the WAL is synced. It is created before them, and must say that
/// no commit was ever synced.
pub(crate) fn is_blank(dir: &Dir) -> Result<bool, StoreError> {
    let names = dir.names()?;
    let mut has_mark = false;
    for name in &names {
        let is_leftover = match name.as_str() {
            wal::DIR => {
                let wal_dir = dir.subdir(name);
                let files = wal_dir.names()?;
                has_mark = files.iter().any(|name| name == mark::NAME);
                files.iter().all(|name| name.trim_end_matches(TEMPORARY) == mark::NAME)
                    && (!has_mark || SyncMark::open(&wal_dir)?.get() == FIRST_COMMIT)
            }
            tables::DIR | BLOBS_DIR => dir.subdir(name).names()?.is_empty(),
            _ => name.strip_suffix(TEMPORARY) == Some(manifest::NAME),
        };
        if !is_leftover {
            return Ok(false);
        }
    }
    Ok(has_mark || names.iter().all(|name| name == wal::DIR))
}
