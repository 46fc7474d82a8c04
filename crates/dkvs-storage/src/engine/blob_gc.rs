//! Garbage collection of blob files: copies the live values of the emptiest files to a new one, and deletes them.
//!
//! The work is done in small *slices* of a few files, so it succeeds on a nearly full disk and interleaves with
//! flushes. A value is live if its tree points to it. Nothing else changes the trees' entries meanwhile, because
//! flushes run on the same thread.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::Engine;
use super::blob::ListedBlob;
use super::budget::{COPIES_MAX, GarbageBudget};
use super::edit::EngineEdit;
use super::manifest::BlobFile;
use super::value::Value;
use crate::StoreError;
use crate::table::file::Wait;

/// The most live bytes that a slice copies, unless its first file has more.
pub(crate) const SLICE_BYTES: u64 = 16 << 20;
const SLICE_FILES_MAX: usize = 64;

/// Each file counts as this much garbage, so that many small ones are merged.
const FILE_COST: u64 = 64 << 10;

/// This much garbage is never worth collecting.
const SLACK: u64 = 4 << 20;

/// The time until a file that could not be read is tried again.
const STUCK_PAUSE: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct BlobGc {
    slack: u64,
    /// Files whose live values could not be determined or read, with the time of the failure. They stay until a later
    /// attempt succeeds, or until all their values are replaced.
    stuck: BTreeMap<u64, Instant>,
}

impl Default for BlobGc {
    fn default() -> Self {
        Self::with_slack(SLACK)
    }
}

impl BlobGc {
    pub(crate) fn with_slack(slack: u64) -> Self {
        Self { slack, stuck: BTreeMap::new() }
    }

    /// Runs one slice if there is too much garbage. Returns whether it did.
    pub(crate) fn run_slice(&mut self, engine: &Engine, budget: GarbageBudget) -> Result<bool, StoreError> {
        // An earlier slice whose save has failed has not freed its files yet.
        engine.save()?;
        self.stuck.retain(|_, since| since.elapsed() < STUCK_PAUSE);
        let chosen = choose(&engine.catalog.lock().blobs, self, budget);
        if chosen.is_empty() {
            return Ok(false);
        }
        let mut edit = EngineEdit::new(engine);
        for (id, file) in chosen {
            match relocate(engine, &mut edit, id, file) {
                Ok(()) => edit.collected.push(id),
                // The count of live bytes is never too low, so a corrupt file with a count of 0 can be deleted.
                Err(StoreError::Corrupt { .. }) if file.live == 0 => edit.collected.push(id),
                Err(error @ StoreError::Corrupt { .. }) => {
                    tracing::warn!(%error, file = id, "the space of a blob file cannot be freed yet");
                    self.stuck.insert(id, Instant::now());
                }
                Err(error) => return Err(error),
            }
        }
        edit.apply(None).map(|()| true)
    }
}

/// The files of the next slice; none while the garbage is within the budget.
fn choose(files: &BTreeMap<u64, BlobFile>, gc: &BlobGc, budget: GarbageBudget) -> Vec<(u64, BlobFile)> {
    let garbage = |file: &BlobFile| (file.len + FILE_COST).saturating_sub(file.live);
    let files = files.iter().filter(|(id, file)| file.live == 0 || !gc.stuck.contains_key(id));
    let live: u64 = files.clone().map(|(_, file)| file.live).sum();
    let garbage_max = budget.garbage_max(live, 1);
    if files.clone().map(|(_, file)| garbage(file)).sum::<u64>() <= garbage_max + gc.slack {
        return Vec::new();
    }
    // Files with a smaller share of garbage than the budget allows are not worth copying. `copies_max` is the most live
    // bytes to copy for each byte that is freed.
    let copies_max = (live / garbage_max.max(1)).clamp(1, COPIES_MAX) + 1;
    let mut files: Vec<_> = files.map(|(&id, &file)| (id, file)).collect();
    files.retain(|(_, file)| file.live <= garbage(file) * copies_max);
    // The emptiest files come first. The key is the live share in 1,024ths.
    files.sort_by_key(|(_, file)| (file.live << 10) / (file.len + FILE_COST));
    let mut chosen = Vec::new();
    let mut copied = 0;
    for (id, file) in files.into_iter().take(SLICE_FILES_MAX) {
        copied += file.live;
        if copied > budget.free_bytes || copied > SLICE_BYTES && !chosen.is_empty() {
            break;
        }
        chosen.push((id, file));
    }
    chosen
}

/// Adds copies of a file's live values to an edit.
fn relocate(engine: &Engine, edit: &mut EngineEdit<'_>, id: u64, file: BlobFile) -> Result<(), StoreError> {
    let reader = engine.blobs.open_file(id)?;
    let mut rest = Vec::new();
    for ListedBlob { tree, offset, key } in reader.list(file.len)? {
        let Some(old) = engine.trees.get(tree).map_or(Ok(None), |tree| tree.get(&key, Wait::ForDisk))? else {
            continue;
        };
        let Value::Separated { head, rest: pointer } = old.clone() else { continue };
        if (pointer.file, pointer.offset) != (id, offset) {
            continue;
        }
        rest.resize(pointer.len as usize, 0);
        // A failed read may succeed later, so the error keeps the file from being deleted.
        reader.read_value(pointer, &mut rest)?;
        let moved = edit.blobs.append(tree, &key, &rest, pointer.checksum)?;
        edit.add_garbage(tree, &key, &old, 1);
        edit.write(tree, key, Some(Value::Separated { head, rest: moved }));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const ROOMY: GarbageBudget = GarbageBudget { is_quiet: false, free_bytes: u64::MAX, capacity: u64::MAX };

    /// Chooses among files of 16 MiB, of which these are live.
    fn chosen(live: &[u64], budget: GarbageBudget) -> Vec<u64> {
        let files =
            (0..).zip(live).map(|(id, live)| (id, BlobFile { len: 16 * MIB, live: live * MIB })).collect();
        choose(&files, &BlobGc::default(), budget).into_iter().map(|(id, _)| id).collect()
    }

    #[test]
    fn the_emptiest_files_are_collected_once_garbage_exceeds_the_budget() {
        assert_eq!(chosen(&[16, 8, 1, 16, 0, 9], ROOMY), [4, 2, 1]);
        let some = [16, 16, 8, 16, 8];
        assert!(chosen(&some, ROOMY).is_empty());
        assert_eq!(chosen(&[16, 16, 6, 16, 8], GarbageBudget { is_quiet: true, ..ROOMY }), [2, 4]);
    }

    #[test]
    fn a_full_disk_keeps_no_garbage_and_a_slice_fits_what_is_free() {
        let full = GarbageBudget { capacity: 0, ..ROOMY };
        assert_eq!(chosen(&[16, 16, 16, 11, 16], full), [3]);
        assert_eq!(chosen(&[2, 0, 2], GarbageBudget { free_bytes: MIB, ..full }), [1]);
        assert!(chosen(&[16; 1_000], full).is_empty(), "copies of whole files free nothing");
    }
}
