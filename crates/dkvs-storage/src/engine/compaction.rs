//! The compaction thread, which merges tables. It checks all trees after each flush, and once a second.
//!
//! | a tree has | the thread merges |
//! |---|---|
//! | more garbage than its [budget](super::budget) | all its tables: a *major* compaction |
//! | removals that have cost reads of ranges as much as a merge would | the same |
//! | several tables of a similar length | these: see [`tiers`] |
//! | a table with a corrupt block | it alone, but [not before](super::postponed) the block's keys are replaced |
//!
//! The trees of the keyspace `Pages` hold the B-tree pages of large collections. Most pages of a busy collection are
//! deleted within seconds, so an early merge would copy them in vain. Such a tree therefore accumulates more tables and
//! garbage, for as long as each flush adds to it.
//!
//! A merge may take minutes, while flushes add tables. So after each slice of its input it pauses to run any much
//! shorter merges that are due, and those pause likewise. Flushes wait if merges are too far behind, as measured by the
//! [`Debt`].

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::io::Errno;

use super::budget::{COPIES_MAX, GarbageBudget, Planner};
use super::postponed::Postponed;
use super::tree::{TREES, TreeVersion, keyspace_of};
use super::value::Value;
use super::{Engine, tiers};
use crate::condition::{Condition, RETRY_PAUSE};
use crate::table::Table;
use crate::table::block::EntryKind;
use crate::table::cursor::MergeCursor;
use crate::table::file::Wait;
use crate::table::filter::KeyHash;
use crate::table::writer::TableWriter;
use crate::{Keyspace, StoreError};

/// This much garbage in a tree is never worth a major compaction.
const SLACK: u64 = 1 << 20;

/// A growing tree of pages is not merged before it has this many tables, or this much garbage.
const DEFERRED_TABLES_MAX: usize = 12;
const DEFERRED_GARBAGE_MAX: u64 = 64 << 20;

/// A major compaction is due once range reads have skipped removals of this many times the tree's size. By then the
/// skipping has taken about as long as the merge will.
const SKIPS_PER_MERGE: u64 = 2;

/// A merge reads this many bytes between two checks of the free space and of the other trees.
const SLICE_BYTES: u64 = 1 << 20;

/// A merge pauses for other merges that are at least this many times shorter.
const SHORTER: u64 = 4;

/// The debt that each flushed byte adds. In a store of a terabyte each byte is merged eight times, and twice more for
/// its garbage.
const DEBT_PER_BYTE: u64 = 10;
const DEBT_MAX: u64 = 1 << 30;

/// Several merges share one save of the manifest, until they have replaced this many bytes.
const UNSAVED_BYTES_MAX: u64 = 4 << 20;

/// The compaction debt: an estimate of the bytes that merges still have to read for past flushes. It is reset whenever
/// no merge is due.
#[derive(Debug, Default)]
pub(crate) struct Debt(AtomicU64);

impl Debt {
    pub(super) fn add(&self, flushed: u64) {
        self.0.fetch_add(flushed * DEBT_PER_BYTE, Ordering::Relaxed);
    }

    pub(crate) fn is_too_high(&self) -> bool {
        self.0.load(Ordering::Relaxed) > DEBT_MAX
    }

    fn pay(&self, merged: u64) {
        let _ = self
            .0
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |debt| Some(debt.saturating_sub(merged)));
    }
}

pub(crate) struct Compactor<'a> {
    engine: &'a Engine,
    planner: &'a Planner,
    condition: &'a Condition,
    /// How many of each tree's oldest tables are unavailable, because they are in a paused merge or below one.
    taken: [usize; TREES],
    postponed: [Option<Postponed>; TREES],
    /// For each tree, whether its current series of failed merges, as for lack of space, has been logged.
    is_logged: [bool; TREES],
    /// Whether the current series of failed saves of the manifest has been logged.
    is_save_logged: bool,
}

impl<'a> Compactor<'a> {
    pub(crate) fn new(engine: &'a Engine, planner: &'a Planner, condition: &'a Condition) -> Self {
        Self {
            engine,
            planner,
            condition,
            taken: [0; TREES],
            postponed: Default::default(),
            is_logged: [false; TREES],
            is_save_logged: false,
        }
    }

    /// Runs until the store closes or fails.
    pub(crate) fn run(mut self) {
        let mut pause = Duration::ZERO;
        while self.condition.pause(pause) {
            pause = Duration::ZERO;
            if !self.merge_due_trees(u64::MAX) {
                self.engine.debt.pay(u64::MAX);
                pause = RETRY_PAUSE;
            }
            self.save();
        }
    }

    /// Lists the merged tables in the manifest, which frees those that they replace.
    pub(crate) fn save(&mut self) {
        self.condition.attempt("a compaction", &mut self.is_save_logged, || self.engine.save());
    }

    /// Runs a merge of at most `bytes_max` in each tree that needs one. Returns whether it has finished any.
    pub(crate) fn merge_due_trees(&mut self, bytes_max: u64) -> bool {
        let mut has_merged = false;
        let mut budget = self.budget();
        for tree in 0..TREES {
            let version = self.engine.trees[tree].version();
            if self.defers_merges(tree, &version, budget) {
                continue;
            }
            let taken = self.taken[tree];
            let left_out = self.postponed[tree].as_ref().map_or(0, |it| it.tables_left_out(&version));
            let skipped = self.engine.trees[tree].skipped();
            let Some(inputs) = choose(&version, skipped, taken.max(left_out), bytes_max, budget) else {
                continue;
            };
            self.taken[tree] = version.tables.len() - inputs.start;
            let mut is_logged = self.is_logged[tree];
            let merged =
                self.condition.attempt("a compaction", &mut is_logged, || self.merge(tree, version, inputs));
            has_merged |= merged == Some(true);
            self.is_logged[tree] = is_logged;
            self.taken[tree] = taken;
            budget = self.budget();
        }
        has_merged
    }

    /// Whether a tree's merges wait until more of its pages are dead.
    fn defers_merges(&self, tree: usize, version: &TreeVersion, budget: GarbageBudget) -> bool {
        let is_busy = !budget.is_quiet && self.engine.trees[tree].is_growing.load(Ordering::Relaxed);
        let garbage_max = DEFERRED_GARBAGE_MAX.min(budget.space_for_garbage(TREES));
        keyspace_of(tree) == Keyspace::Pages
            && is_busy
            && version.tables.len() < DEFERRED_TABLES_MAX
            && version.disk_bytes() < version.live_bytes() + garbage_max
    }

    /// Merges the tables `inputs` of a tree into one. Returns `false` if the store closes or fails meanwhile.
    fn merge(
        &mut self,
        tree: usize,
        version: Arc<TreeVersion>,
        inputs: Range<usize>,
    ) -> Result<bool, StoreError> {
        let engine = self.engine;
        let mut output = engine.tables.create(tree)?;
        // `stopped_bytes` is the output so far of the merges that have paused for this one.
        let stopped_bytes = engine.unfinished_bytes.load(Ordering::Relaxed);
        let copied = self.copy(&version, inputs.clone(), &mut output, stopped_bytes);
        engine.unfinished_bytes.store(stopped_bytes, Ordering::Relaxed);
        if let Some(table) = copied.as_ref().err().and_then(StoreError::unreadable_file) {
            self.postponed[tree] = Some(Postponed::new(table, self.postponed[tree].take(), &version));
        }
        if !copied? {
            return Ok(false);
        }
        let output = output.finish()?.inspect(|table| table.file.keep(true));

        let mut catalog = engine.catalog.lock();
        catalog.replaced_tables.extend_from_slice(&version.tables[inputs.clone()]);
        catalog.has_changed = true;
        engine.trees[tree].replace(&version, inputs, output);
        let unsaved: u64 = catalog.replaced_tables.iter().map(|table| table.len).sum();
        drop((catalog, version));
        if unsaved > UNSAVED_BYTES_MAX {
            engine.save()?;
        }
        Ok(true)
    }

    fn copy(
        &mut self,
        version: &TreeVersion,
        inputs: Range<usize>,
        output: &mut TableWriter,
        stopped_bytes: u64,
    ) -> Result<bool, StoreError> {
        let has_older = inputs.end < version.tables.len();
        let newer = &version.tables[..inputs.start];
        let inputs = &version.tables[inputs];
        let len: u64 = inputs.iter().map(|table| table.len).sum();
        let mut cursor = MergeCursor::new(inputs, &[])?;
        while let Some((entry, _)) = cursor.next()? {
            // A removal must stay while an older table may have a value for it to hide.
            if entry.kind != EntryKind::Removal || has_older {
                output.add(entry)?;
            }
            if entry.kind == EntryKind::Lost {
                let key = entry.key.to_vec();
                // The entry's value is *lost*: its block could not be read. The block may be readable again later, so
                // the merge fails unless a newer table has replaced the value.
                if let Some(table) = cursor.unreadable_table()
                    && !has_key(newer, &key)?
                {
                    return Err(Value::lost_in(table.path()));
                }
            }
            if cursor.bytes_read < SLICE_BYTES {
                continue;
            }
            self.engine.debt.pay(std::mem::take(&mut cursor.bytes_read));
            self.engine.unfinished_bytes.store(stopped_bytes + output.len(), Ordering::Relaxed);
            if !self.condition.pause(Duration::ZERO) {
                return Ok(false);
            }
            // On a full disk, a merge goes on only while it has written nothing: so far it only drops garbage.
            if self.budget().free_bytes == 0 && output.len() > 0 {
                return Err(StoreError::io("merge tables in", &self.engine.dir.path, Errno::NOSPC.into()));
            }
            self.merge_due_trees(len / SHORTER);
        }
        self.engine.debt.pay(cursor.bytes_read);
        Ok(true)
    }

    fn budget(&self) -> GarbageBudget {
        self.planner.budget(self.condition.usage.reserved_bytes.load(Ordering::Relaxed))
    }
}

fn has_key(tables: &[Arc<Table>], key: &[u8]) -> Result<bool, StoreError> {
    for table in tables {
        if table.get(key, KeyHash::of(key), Wait::ForDisk, |_| ())?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The tables to merge next, without the `taken` oldest ones.
fn choose(
    version: &TreeVersion,
    skipped: u64,
    taken: usize,
    bytes_max: u64,
    budget: GarbageBudget,
) -> Option<Range<usize>> {
    let live = version.live_bytes();
    let garbage_max = budget.garbage_max(live, TREES).max(live / COPIES_MAX) + SLACK;
    let tables = &version.tables[..version.tables.len() - taken];
    let disk_bytes = version.disk_bytes();
    let is_major_due = disk_bytes >= live + garbage_max || skipped >= SKIPS_PER_MERGE * (disk_bytes + SLACK);
    // A major compaction takes all tables, and needs space for its output before it frees them.
    if is_major_due
        && taken == 0
        && !tables.is_empty()
        && disk_bytes <= bytes_max
        && live <= budget.free_bytes
    {
        return Some(0..tables.len());
    }
    let bytes_max = bytes_max.min(budget.free_bytes);
    let lens: Vec<u64> = tables.iter().map(|table| table.len).collect();
    let corrupt = || tables.iter().position(|table| table.has_corruption() && table.len <= bytes_max);
    tiers::choose(&lens, bytes_max).or_else(|| corrupt().map(|table| table..table + 1))
}
