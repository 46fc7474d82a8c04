//! Merges the tables of the trees, on two threads.
//!
//! *Levelled* compaction keeps the number of tables down that a read has to look into. It goes by the sizes of
//! levels and does not see garbage: a few small deletions may stay above the many values that they have deleted. So a
//! tree with more garbage than its [budget](super::budget) gets a *major* compaction, which rewrites all of it. That
//! may take long, so it has the second thread.
//!
//! Both threads look at all trees after each flush, and once a second. So no tree waits for a request that was lost.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Engine;
use super::budget::{COPIES_MAX, GarbageBudget, Planner};
use super::tree::{TREES, Tree};
use crate::StoreError;
use crate::condition::{Condition, RETRY_PAUSE};

/// This much garbage in a tree is never worth a major compaction.
const SLACK: u64 = 1 << 20;

/// With more runs in level 0 of a tree, each flush pauses by `L0_PAUSE` for each of them.
const L0_RUNS_FREE: usize = 16;
const L0_PAUSE: Duration = Duration::from_millis(200);

/// At this many, flushes wait. A compaction needs a descriptor for each.
const L0_RUNS_MAX: usize = 80;

/// A kind of compaction. Returns whether there may be more to do.
pub(crate) type Step = fn(&Tree, GarbageBudget) -> Result<bool, StoreError>;

/// Compacts one tree after the other, until the store closes or fails.
pub(crate) fn run(engine: &Engine, planner: &Planner, condition: &Condition, step: Step) {
    let mut is_told = [false; TREES];
    loop {
        let mut has_more = false;
        for (tree, is_told) in engine.trees.iter().zip(&mut is_told) {
            if !condition.pause(Duration::ZERO) {
                return;
            }
            let budget = planner.budget(condition.usage.reserved_bytes.load(Ordering::Relaxed));
            let compact = || tree.clean_up().and_then(|()| step(tree, budget));
            has_more |= condition.attempt("a compaction", is_told, compact).unwrap_or(false);
        }
        if !has_more {
            condition.pause(RETRY_PAUSE);
        }
    }
}

pub(crate) fn levelled(tree: &Tree, budget: GarbageBudget) -> Result<bool, StoreError> {
    // The library does not tell what a step needs. It writes no more than the tree has.
    if tree.disk_bytes() > budget.free_bytes {
        return Ok(false);
    }
    let Ok(_compacting) = tree.compacting.try_lock() else { return Ok(false) };
    tree.compact_level()
}

pub(crate) fn major(tree: &Tree, budget: GarbageBudget) -> Result<bool, StoreError> {
    let live = tree.live_bytes().unwrap_or(0);
    let garbage_max = budget.garbage_max(live, TREES).max(live / COPIES_MAX) + SLACK;
    if tree.disk_bytes() <= live + garbage_max || live > budget.free_bytes {
        return Ok(false);
    }
    let Ok(_compacting) = tree.compacting.try_lock() else { return Ok(false) };
    tree.compact_all().map(|()| true)
}

/// How long the next edit waits, so that compactions keep up.
pub(crate) fn edit_delay(engine: &Engine) -> Duration {
    let runs = engine.trees.iter().map(Tree::l0_runs).max().unwrap_or(0);
    match u32::try_from(runs.saturating_sub(L0_RUNS_FREE)) {
        Ok(excess) if runs < L0_RUNS_MAX => L0_PAUSE * excess,
        Ok(_) | Err(_) => Duration::MAX,
    }
}
