//! The follower thread: it follows the WAL into memtables, and hands each read a snapshot of them.
//!
//! Reads run in the [pool](crate::read_pool), so this thread never waits for the engine. When a segment is full, it
//! hands its memtable to the [flush](crate::flush) thread. Readers find these writes in memory until the engine has
//! them.

use std::convert::Infallible;
use std::sync::{Arc, mpsc};

use dkvs_metrics::Permit;

use crate::condition::Condition;
use crate::contents::DiskContents;
use crate::memtable::Memtable;
use crate::read_pool::ReadPool;
use crate::wal::{EMPTY_LEN, Segment};
use crate::{Batch, StoreError};

/// The closure of a [`Store::read`](crate::Store::read).
pub(crate) type Reading = Box<dyn FnOnce(&DiskContents) + Send>;

/// The work of the follower, in this order.
pub(crate) enum Step {
    /// Follows the active segment to this length.
    Follow(u64),
    /// The next commit of the segment, which ends at byte `end`. The memtable shares its values with the caller.
    Apply {
        batch: Batch,
        end: u64,
        _permit: Permit,
    },
    /// The segment is full, and commits go to the next one.
    Next {
        segment: Arc<Segment>,
        flushed: mpsc::Sender<Vec<Step>>,
    },
    /// The engine has the writes of the oldest full segment.
    Flushed,
    Read(Reading),
}

/// A segment that takes no more commits.
pub(crate) struct Full {
    pub(crate) segment: Arc<Segment>,
    pub(crate) memtable: Arc<Memtable>,
    /// Disconnects when the reads that began while the segment was active have ended. Their snapshots lack its later
    /// commits, so these must not show in the engine before.
    pub(crate) early_reads: mpsc::Receiver<Infallible>,
    /// Tells the follower of the flush.
    pub(crate) flushed: mpsc::Sender<Vec<Step>>,
}

/// Takes steps until the store closes. `contents` have all of `segment` up to byte `at`.
pub(crate) fn run(
    steps: mpsc::Receiver<Vec<Step>>,
    (mut segment, mut at): (Arc<Segment>, u64),
    mut contents: DiskContents,
    flushes: mpsc::Sender<Full>,
    condition: &Condition,
) {
    let mut pool = ReadPool::default();
    let (mut early_read, mut early_reads) = mpsc::channel();
    for step in steps.into_iter().flatten() {
        match step {
            Step::Apply { batch, end, .. } => {
                contents.active.apply(batch);
                at = end;
            }
            Step::Follow(len) if len == at => {}
            Step::Follow(len) => match segment.read(std::mem::replace(&mut at, len), len) {
                Ok(batches) => batches.into_iter().for_each(|batch| contents.active.apply(batch)),
                Err(error) => fail(&mut contents, condition, error),
            },
            Step::Next { segment: next, flushed } => {
                let full = std::mem::replace(&mut segment, next);
                at = EMPTY_LEN;
                // After a failure the segment stays for the next start.
                if contents.failure.is_none() {
                    let memtable = std::mem::take(&mut contents.active).into_memtable();
                    let ended = early_reads;
                    (early_read, early_reads) = mpsc::channel();
                    contents.full.push_back(Arc::clone(&memtable));
                    condition.backpressure.segment_is_full();
                    let _ = flushes.send(Full { segment: full, memtable, early_reads: ended, flushed });
                }
            }
            Step::Flushed => drop(contents.full.pop_front()),
            Step::Read(reading) => {
                let snapshot = contents.clone();
                let under_way = early_read.clone();
                pool.run(move || {
                    reading(&snapshot);
                    drop(under_way);
                });
            }
        }
    }
}

/// The WAL cannot be followed. Readers would miss writes, so all reads fail from now on, and all commits.
fn fail(contents: &mut DiskContents, condition: &Condition, error: StoreError) {
    let _ = condition.guarded::<()>("reading the log", || Err(error.clone()));
    contents.failure.get_or_insert(error);
}
