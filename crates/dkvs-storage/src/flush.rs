//! The thread that adds to the engine (the LSM trees and blob files): it flushes full WAL segments, and collects the
//! garbage in blob files.
//!
//! Blob GC works in *slices* of a few files. After each flush it runs a number of them in proportion to the flush's
//! size, unless compactions are behind. So on a slow disk the flushes fall behind instead of the garbage collection,
//! and [backpressure](crate::backpressure) slows the writers.

use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use rustix::io::Errno;

use crate::StoreError;
use crate::condition::{Condition, RETRY_PAUSE};
use crate::engine::Engine;
use crate::engine::blob_gc::{BlobGc, SLICE_BYTES};
use crate::engine::budget::{GarbageBudget, Planner};
use crate::follower::{FollowerAction, FullSegment};
use crate::memtable::Memtable;
use crate::wal::Segment;
use crate::wal::mark::SyncMark;

/// The most slices of garbage collection for each [`SLICE_BYTES`] that are flushed. Once garbage exceeds the budget of
/// a busy store, a slice frees at least half as much as it copies.
const SLICES_PER_FLUSH: u64 = 3;

/// How often the thread checks whether syncs or compactions have caught up.
const POLL: Duration = Duration::from_millis(2);

pub(crate) struct Flusher<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) planner: &'a Planner,
    pub(crate) mark: &'a SyncMark,
    pub(crate) condition: &'a Condition,
    pub(crate) gc: BlobGc,
    /// Whether the current series of failed attempts, as for lack of space, has been logged.
    pub(crate) is_logged: bool,
}

impl Flusher<'_> {
    /// Runs until the follower has ended. Segments that could not be flushed stay for the next start.
    pub(crate) fn run(mut self, segments: &mpsc::Receiver<FullSegment>) {
        let mut wait = RETRY_PAUSE;
        let mut has_given_up = false;
        loop {
            match segments.recv_timeout(wait) {
                // Segments are flushed in their order, or not at all.
                Ok(full) => has_given_up = has_given_up || !self.flush(full),
                Err(RecvTimeoutError::Timeout) => {
                    wait = if self.collect() { Duration::ZERO } else { RETRY_PAUSE }
                }
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
    }

    /// Flushes one segment. Returns `false` if the store has failed, or closes while the flush has to wait.
    fn flush(&mut self, FullSegment { segment, memtable, early_reads, flushed }: FullSegment) -> bool {
        let condition = self.condition;
        let len = segment.len();
        condition.backpressure.flush_begins(len);
        while !self.is_synced(&segment) && condition.check().is_ok() {
            thread::sleep(POLL);
        }
        // Wait for the reads that began while this segment was active. Nothing is ever sent on this channel: it
        // closes when the last of them drops its sender.
        let Err(mpsc::RecvError) = early_reads.recv();
        // The flush waits while compactions are too far behind.
        while self.engine.debt.is_too_high() {
            if !condition.pause(POLL) {
                return false;
            }
        }
        while self.try_flush(&segment, &memtable).is_none() {
            // The disk may be full of garbage, so collect some before the retry.
            if !self.collect() && !condition.pause(RETRY_PAUSE) {
                return false;
            }
        }
        drop((segment, memtable));
        let _ = flushed.send(vec![FollowerAction::Flushed]);
        condition.wal_bytes.fetch_sub(len, Ordering::Relaxed);
        self.planner.has_flushed();
        condition.wake();
        for _ in 0..SLICES_PER_FLUSH * len.div_ceil(SLICE_BYTES) {
            if !self.collect() {
                break;
            }
        }
        condition.backpressure.flush_has_ended();
        true
    }

    /// Whether all commits of the segment are synced. Until then the sync may fail, and the trees must hold only
    /// commits that have succeeded.
    pub(crate) fn is_synced(&self, segment: &Segment) -> bool {
        self.mark.get() >= segment.next()
    }

    pub(crate) fn try_flush(&mut self, segment: &Segment, memtable: &Memtable) -> Option<()> {
        let free_bytes = self.budget().free_bytes;
        let Self { engine, is_logged, .. } = self;
        self.condition.attempt_for_wal("a flush of the log", is_logged, || {
            // Do not begin a flush that could take the space that is kept for the WAL.
            if segment.len() > free_bytes {
                return Err(StoreError::io("flush", &segment.path, Errno::NOSPC.into()));
            }
            engine.flush(memtable, segment.next())?;
            // The removal needs no sync: if a power cut brings the segment back, the manifest says that it is flushed.
            engine.dir.fs.remove_file(&segment.path).map_err(|e| StoreError::io("delete", &segment.path, e))
        })
    }

    /// Runs a slice of garbage collection, if one is due and compactions keep up. Returns whether it did.
    pub(crate) fn collect(&mut self) -> bool {
        let is_running = self.condition.pause(Duration::ZERO);
        if !is_running || self.engine.debt.is_too_high() {
            return false;
        }
        let budget = self.budget();
        let Self { engine, gc, .. } = self;
        let mut is_logged = self.is_logged;
        let slice = || gc.run_slice(engine, budget);
        let has_collected = self.condition.attempt("garbage collection", &mut is_logged, slice) == Some(true);
        self.is_logged |= is_logged;
        if has_collected {
            self.condition.wake();
        }
        has_collected
    }

    fn budget(&self) -> GarbageBudget {
        self.planner.budget(self.condition.usage.reserved_bytes.load(Ordering::Relaxed))
    }
}
