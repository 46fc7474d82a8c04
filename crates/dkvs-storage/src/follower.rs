//! The follower thread: it tails the WAL into memtables, one for each *segment* (file) of the WAL, and hands each read
//! a snapshot of them.
//!
//! Reads run in the [pool](crate::read_pool), so this thread never waits for the engine (the LSM trees and blob files).
//! When a segment is full, this thread hands its memtable to the [flush](crate::flush) thread. Readers find these
//! writes in memory until the engine has them.

use std::convert::Infallible;
use std::mem::{replace, take};
use std::sync::{Arc, mpsc};

use dkvs_metrics::Permit;

use crate::condition::Condition;
use crate::contents::DiskContents;
use crate::memtable::Memtable;
use crate::read_pool::ReadPool;
use crate::wal::{EMPTY_LEN, Segment};
use crate::{Batch, StoreError};

/// The closure of a [`Store::read`](crate::Store::read).
pub(crate) type SnapshotRead = Box<dyn FnOnce(&DiskContents) + Send>;

/// An action for the follower, which carries them out in the order in which they were sent.
pub(crate) enum FollowerAction {
    /// Read the active segment up to this length.
    Follow(u64),
    /// Apply the segment's next commit, which ends at byte `end`, without reading it back. The memtable shares its
    /// values with the caller.
    Apply {
        batch: Batch,
        end: u64,
        _permit: Permit,
    },
    /// The segment is full, and commits go to the next one.
    Next {
        segment: Arc<Segment>,
        flushed: mpsc::Sender<Vec<FollowerAction>>,
    },
    /// The engine has the writes of the oldest full segment.
    Flushed,
    Read(SnapshotRead),
}

/// A segment that receives no more commits, and waits for its flush.
pub(crate) struct FullSegment {
    pub(crate) segment: Arc<Segment>,
    pub(crate) memtable: Arc<Memtable>,
    /// Disconnects when the reads that began while the segment was active have ended. Their snapshots lack the
    /// segment's later commits, so the engine must not show those commits until then.
    pub(crate) early_reads: mpsc::Receiver<Infallible>,
    /// Notifies the follower when the flush is done.
    pub(crate) flushed: mpsc::Sender<Vec<FollowerAction>>,
}

pub(crate) struct Follower {
    /// The read threads. This field is dropped first, which waits for all reads.
    pool: ReadPool,
    /// The current contents, which include `segment` up to byte `at`.
    pub(crate) contents: DiskContents,
    segment: Arc<Segment>,
    at: u64,
    /// Each read holds a clone of this sender. See [`FullSegment::early_reads`].
    early_read: mpsc::Sender<Infallible>,
    early_reads: mpsc::Receiver<Infallible>,
    flushes: mpsc::Sender<FullSegment>,
    condition: Arc<Condition>,
}

impl Follower {
    /// A follower whose `contents` already include all that is in `segment`.
    pub(crate) fn new(
        segment: Arc<Segment>,
        contents: DiskContents,
        flushes: mpsc::Sender<FullSegment>,
        condition: Arc<Condition>,
    ) -> Self {
        let (early_read, early_reads) = mpsc::channel();
        let at = segment.len();
        Self { pool: ReadPool::default(), contents, segment, at, early_read, early_reads, flushes, condition }
    }

    /// Carries out actions until the store closes.
    pub(crate) fn run(mut self, actions: mpsc::Receiver<Vec<FollowerAction>>) {
        for action in actions.into_iter().flatten() {
            self.take(action);
        }
    }

    pub(crate) fn take(&mut self, action: FollowerAction) {
        match action {
            FollowerAction::Apply { batch, end, .. } => {
                self.contents.active.apply(batch);
                self.at = end;
            }
            FollowerAction::Follow(len) if len == self.at => {}
            FollowerAction::Follow(len) => match self.segment.read(replace(&mut self.at, len), len) {
                Ok(batches) => batches.into_iter().for_each(|batch| self.contents.active.apply(batch)),
                Err(error) => self.fail(error),
            },
            FollowerAction::Next { segment, flushed } => self.end_segment(segment, flushed),
            FollowerAction::Flushed => drop(self.contents.full.pop_front()),
            FollowerAction::Read(reading) => {
                let snapshot = self.contents.clone();
                let under_way = self.early_read.clone();
                self.pool.run(move || {
                    reading(&snapshot);
                    drop(under_way);
                });
            }
        }
    }

    fn end_segment(&mut self, next: Arc<Segment>, flushed: mpsc::Sender<Vec<FollowerAction>>) {
        let segment = replace(&mut self.segment, next);
        self.at = EMPTY_LEN;
        // After a failure the segment stays for the next start.
        if self.contents.failure.is_some() {
            return;
        }
        let memtable = take(&mut self.contents.active).into_memtable();
        let (early_read, early_reads) = mpsc::channel();
        self.early_read = early_read;
        let early_reads = replace(&mut self.early_reads, early_reads);
        self.contents.full.push_back(Arc::clone(&memtable));
        self.condition.backpressure.segment_is_full();
        let _ = self.flushes.send(FullSegment { segment, memtable, early_reads, flushed });
    }

    /// Handles a failure to read the WAL back. Readers would miss writes, so all reads and commits fail from now on.
    fn fail(&mut self, error: StoreError) {
        let _ = self.condition.guarded::<()>("reading the log", || Err(error.clone()));
        self.contents.failure.get_or_insert(error);
    }
}
