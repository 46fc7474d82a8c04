//! Migrates a data directory before its server starts: from format 1 to 4, and from 4 or 5 to 6.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{anyhow, bail};
use dkvs_replica::marked_keys::first_marked_key;
use dkvs_replica::migration::{self, MigrationError};
use dkvs_storage::{DataDir, DiskConfig, DiskStore, FORMAT_VERSION, LegacyStore, Start, Store};
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::advice::{store_advice, with_advice};
use crate::config::millis;

/// Migrates the directory if it has format 1, and returns the kind of start to assume afterwards. Blocks.
pub(crate) fn run(dir: &mut DataDir, start: Start) -> anyhow::Result<Start> {
    let Some(old) = open(dir)? else { return Ok(start) };
    let path = dir.path().display().to_string();
    let began = Instant::now();
    tracing::warn!(%path, "migrating the data directory to format {FORMAT_VERSION}; it is safe to interrupt this");
    let start = if old.first.is_some() { Start::Unclean } else { start };
    stage(dir, old)?;
    dir.commit_staging().map_err(with_advice)?;
    tracing::warn!(%path, took_ms = millis(began.elapsed()), "migrated; older releases cannot open it any more");
    Ok(start)
}

/// Upgrades format 4 or 5 to the current one. Fails if that would lose a key.
pub(crate) async fn raise_format(dir: &DataDir, store: &DiskStore) -> anyhow::Result<()> {
    if dir.has_present_format().map_err(with_advice)? {
        return Ok(());
    }
    let path = dir.path().display();
    let predates_items = dir.predates_items().map_err(with_advice)?;
    let found = if predates_items { store.read(first_marked_key).await } else { Ok(None) };
    if let Some(key) =
        found.map_err(|error| anyhow!("cannot start on {path}: {error}{}", store_advice(&error)))?
    {
        bail!(
            "cannot start on {path}: the key {key:?} begins with the 16 bytes that now mark an item. Start release \
             0.2.0 again, move the value to another key, delete this one, and wait until its tombstone is collected"
        );
    }
    dir.raise_format().map_err(with_advice)?;
    tracing::info!(%path, "the data directory has format {FORMAT_VERSION} now; older releases cannot open it");
    Ok(())
}

/// Opens the directory's store if it has format 1.
pub(crate) fn open(dir: &DataDir) -> anyhow::Result<Option<LegacyStore>> {
    dir.legacy_store().map_err(with_advice)
}

/// Copies the old store into a staging directory beside it, and returns its path. A failed copy is discarded.
pub(crate) fn stage(dir: &DataDir, old: LegacyStore) -> anyhow::Result<PathBuf> {
    let path = dir.begin_staging().map_err(with_advice)?;
    let copy = async {
        let new = DiskStore::open(&path, &DiskConfig::default())?;
        migration::copy(&old, &new, StdRng::seed_from_u64(rand::random())).await?;
        Ok(new.close().await?)
    };
    let Err(error) = tokio::runtime::Builder::new_current_thread().build()?.block_on(copy) else {
        return Ok(path);
    };
    dir.discard_staging()?;
    let advice = match &error {
        MigrationError::Store(error) => store_advice(error),
        MigrationError::DiskFull { .. } => {
            "; make space, or start with an empty directory: other servers have copies"
        }
    };
    let path = dir.path().display();
    Err(anyhow!("cannot migrate {path}, so it stays as the earlier release wrote it: {error}{advice}"))
}
