//! Converts the data directory of an earlier release when its server starts. No other crate knows the earlier
//! engines. `docs/internals/formats.md` names the few old forms that are read elsewhere, and why.
//!
//! ```text
//!   FROM      WHAT THE NEXT FORMAT CHANGES                                    THE STEP                    MODULE
//!   1         another engine, and other entries                               copies the store            format_1
//!   2, 3      other tables. Format 3 adds registers                           rewrites the tables         trees
//!   4         a prefix of keys marks items                                    looks for such keys         marked_keys
//!   5         trees of pages                                                  only raises the number
//!   6         records of keys that merge, which would look corrupt            only raises the number
//!   7         pages of bundles, which would look corrupt                      only raises the number
//!   8         streams, whose trees would be misread                           only raises the number
//!   9         strings with pages, which would be read as collections          only raises the number
//!   10        each commit keeps the Merkle leaves up to date                  only raises the number
//!   11        the Redis databases 0 to 15 may be bundles                      notes that they were not
//! ```
//! The first two steps both lead to format 4. A higher number keeps earlier releases from opening data that they would
//! mishandle.
//!
//! Invariants:
//!
//! - Each step has one commit point. Before it, the earlier release can still open the directory, and the next start
//!   begins again. After it, the next start finishes the step.
//! - A directory gets the current format only after its store has opened.
//!
//! A directory of the current format may still have a manifest without the trees of pages, or a checkpoint of Merkle
//! leaves without deltas. So `dkvs-storage` and `dkvs-replica` read those themselves.

mod error;

mod format_1;

mod trees;

mod tree_check;

mod marked_keys;

use std::path::{Path, PathBuf};
use std::time::Instant;

use dkvs_storage::{DataDir, DiskConfig, DiskStore, FORMAT_VERSION, Start, Store, StoreError};

pub use self::error::{CopyError, MigrationError};
use self::format_1::LegacyStore;
use self::marked_keys::first_marked_key;
use self::trees::OldStore;

/// Directives for a log filter. Without them, the old engines log every file that they open.
pub const QUIET_ENGINES: &str = "fjall=warn,lsm_tree=warn";

/// The format whose store is replaced as a whole.
const FORMAT_FIRST: u32 = 1;

/// The format that has the same files as today's, but reserves no key prefix for items.
const FORMAT_BEFORE_ITEMS: u32 = 4;

/// Opens the directory of the server `owner` and its store, and gives them the current format. Blocks.
///
/// It is for a directory that [`DataDir::open`] has refused as too old.
pub fn migrate(
    path: &Path,
    owner: &str,
    config: &DiskConfig,
) -> Result<(DataDir, DiskStore, Start), MigrationError> {
    let (dir, mut start) = DataDir::lock_existing(path)?;
    let format = known_format(&dir)?;
    dir.check_owner(owner)?;
    if format == FORMAT_FIRST {
        start = replace_store(&dir, start)?;
    } else {
        convert_tables(&dir, format)?;
    }
    let store = DiskStore::open(&dir.store_path(), config)?;
    if format <= FORMAT_BEFORE_ITEMS
        && let Some(key) = first_marked_key(&store.contents()?)?
    {
        return Err(MigrationError::MarkedKey { path: path.into(), key });
    }
    dir.mark_old_numbers()?;
    dir.write_format(FORMAT_VERSION)?;
    let path = path.display();
    tracing::info!(%path, "the data directory has format {FORMAT_VERSION} now; older releases cannot open it");
    Ok((dir, store, start))
}

/// Returns the path of a store that has the directory's data, and that [`DiskStore::open`] accepts. The release that
/// wrote the directory can still open it afterwards. Blocks.
///
/// For formats 1 to 3 that store is a migrated copy, which [`DataDir::discard_staging`] removes.
pub fn readable_store(dir: &DataDir) -> Result<PathBuf, MigrationError> {
    if known_format(dir)? == FORMAT_FIRST {
        return stage_copy(dir, LegacyStore::open(dir)?);
    }
    dir.resume()?;
    let store = dir.store_path();
    let Some(old) = OldStore::find(&store)? else { return Ok(store) };
    let staging = dir.begin_staging()?;
    old.copy_into(&staging).inspect_err(|_| drop(dir.discard_staging()))?;
    Ok(staging)
}

fn known_format(dir: &DataDir) -> Result<u32, MigrationError> {
    let found = dir.format()?;
    if found < FORMAT_FIRST {
        return Err(MigrationError::TooOld { path: dir.path().into(), found, known: FORMAT_FIRST });
    }
    Ok(found)
}

/// Replaces a store of format 1, and returns the kind of start to assume afterwards.
///
/// The old store is only read. So the directory keeps the mark of a clean stop for another attempt, until the commit.
fn replace_store(dir: &DataDir, start: Start) -> Result<Start, MigrationError> {
    let old = LegacyStore::open(dir)?;
    let path = dir.path().display();
    let began = Instant::now();
    tracing::warn!(%path, "migrating the data directory to format {FORMAT_VERSION}; it is safe to interrupt this");
    let start = if old.first.is_some() { Start::Unclean } else { start };
    stage_copy(dir, old)?;
    dir.commit_staging(FORMAT_BEFORE_ITEMS)?;
    let took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    tracing::warn!(%path, took_ms, "migrated; older releases cannot open it any more");
    Ok(start)
}

/// Copies the old store into a staging directory beside it, and returns its path. A failed copy is discarded.
fn stage_copy(dir: &DataDir, old: LegacyStore) -> Result<PathBuf, MigrationError> {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let runtime = runtime.map_err(|e| StoreError::io("begin to copy", dir.path(), e))?;
    let staging = dir.begin_staging()?;
    let copy = async {
        let new = DiskStore::open(&staging, &DiskConfig::default())?;
        format_1::copy(&old, &new).await?;
        Ok(new.close().await?)
    };
    let Err(error) = runtime.block_on(copy) else { return Ok(staging) };
    dir.discard_staging()?;
    Err(MigrationError::NotCopied { path: dir.path().into(), error })
}

/// Gives a store of format 2 or later today's tables, if it lacks them.
fn convert_tables(dir: &DataDir, format: u32) -> Result<(), MigrationError> {
    dir.resume()?;
    if format >= FORMAT_BEFORE_ITEMS {
        // A power cut may have undone the removal.
        return Ok(trees::remove_old(&dir.store_path())?);
    }
    dir.discard_staging()?;
    trees::migrate(&dir.store_path())?;
    Ok(dir.write_format(FORMAT_BEFORE_ITEMS)?)
}
