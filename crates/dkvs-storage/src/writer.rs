//! The callers' side of the store on disk: appends commits to the WAL, and notifies the store's threads of them.
//!
//! The *follower* thread copies commits into the memtable. It normally reads them back from the WAL, but some batches
//! are *handed* to it in memory. To *roll* is to end the WAL's current file, its *segment*, and begin the next.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use dkvs_metrics::Budget;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::condition::Condition;
use crate::files::Dir;
use crate::follower::{FollowerAction, SnapshotRead};
use crate::throttle::{CommitNotice, Throttle};
use crate::unflushed::UnflushedKeys;
use crate::wal::sync::Sync;
use crate::wal::{EMPTY_LEN, PREALLOCATED_LEN, Segment, frame};
use crate::{Batch, Durability, StoreError};

/// The follower reads the WAL in chunks of this size. Each chunk wakes it, and takes about a millisecond.
const FOLLOW_CHUNK_BYTES: u64 = 256 * 1024;

/// Synced commits up to this length overwrite preallocated zeros. For longer ones, writing twice costs more than it
/// saves.
const SHORT_COMMIT_LEN: u64 = PREALLOCATED_LEN / 8;

/// A batch whose writes exceed this mean length is handed to the follower, which then need not read it back.
const HANDED_LEN_MIN: usize = 512;

/// After a read, this many commits are handed to the follower too. Otherwise the next read would wait until they are
/// read back.
const HANDED_AFTER_READ: u64 = 64;

/// Bytes of handed batches that may wait for the follower. It reads further ones back, so a slow disk costs no memory.
const HANDED_BYTES_MAX: usize = 16 << 20;

/// A segment also ends after this many removals. In memory, each takes several times the bytes that it has in the WAL.
const REMOVALS_MAX: usize = 1 << 16;

/// The frame buffer shrinks to this capacity after each commit, so that a large commit does not hold memory for ever.
const FRAME_CAPACITY_KEPT: usize = 1 << 20;

/// The writer of an open store, or `None`. Once it is dropped, the threads finish their work and end.
pub(crate) type SharedWriter = Mutex<Option<Writer>>;

pub(crate) struct Writer {
    pub(crate) segment: Arc<Segment>,
    pub(crate) unflushed: UnflushedKeys,
    /// When the segment got its first commit, or was recovered with some.
    first_commit: Option<Instant>,
    dir: Dir,
    segment_len_max: u64,
    /// The number of removals written to the active segment.
    removals: usize,
    /// The buffer for the frame being written, which is reused.
    frame: Vec<u8>,
    /// The end of the preallocated zeros in the segment.
    preallocated: u64,
    handed_bytes: Budget,
    /// Commits up to this number are handed to the follower even if they are short.
    handed_until: u64,
    condition: Arc<Condition>,
    /// Whether the last attempt to create a segment has failed, which is logged once.
    has_roll_failed: bool,
    /// Commit numbers. `begun` is the last commit that began. `deferred` is the last that did not complete at once.
    /// `asked` is the last that the sync thread has to answer. `done` is the last whose caller knows its result.
    begun: u64,
    deferred: u64,
    asked: u64,
    done: u64,
    /// Actions for the follower, each held back until the commit with its number is done.
    waiting: VecDeque<(u64, FollowerAction)>,
    /// Actions that may be sent to the follower now.
    ready: Vec<FollowerAction>,
    /// The length up to which the follower has been asked to read the segment.
    followed: u64,
    to_follower: mpsc::Sender<Vec<FollowerAction>>,
    pub(crate) syncs: mpsc::Sender<Sync>,
    throttle: Throttle,
}

/// A commit's number, and the channel for its result if it is not done yet.
pub(crate) type Begun = (u64, Option<oneshot::Receiver<Result<(), StoreError>>>);

impl Writer {
    /// A writer that continues in `segment`, which is in `dir`.
    #[expect(clippy::too_many_arguments)]
    pub(crate) fn new(
        dir: Dir,
        segment: Arc<Segment>,
        segment_len_max: u64,
        unflushed: UnflushedKeys,
        condition: Arc<Condition>,
        to_follower: mpsc::Sender<Vec<FollowerAction>>,
        syncs: mpsc::Sender<Sync>,
        throttle: Throttle,
    ) -> Self {
        Self {
            first_commit: if segment.len() > EMPTY_LEN { Some(Instant::now()) } else { None },
            followed: segment.len(),
            segment,
            unflushed,
            dir,
            segment_len_max,
            removals: 0,
            frame: Vec::new(),
            preallocated: 0,
            handed_bytes: Budget::new(HANDED_BYTES_MAX),
            handed_until: 0,
            condition,
            has_roll_failed: false,
            begun: 0,
            deferred: 0,
            asked: 0,
            done: 0,
            waiting: VecDeque::new(),
            ready: Vec::new(),
            to_follower,
            syncs,
            throttle,
        }
    }

    /// Writes a batch to the WAL.
    pub(crate) fn begin(&mut self, batch: Batch, durability: Durability) -> Result<Begun, StoreError> {
        if self.segment.len() >= self.segment_len_max || self.removals >= REMOVALS_MAX {
            self.roll();
        }
        let start = self.segment.len();
        let len = batch.byte_len();
        Arc::clone(&self.condition).guarded("a commit", || self.append(&batch))?;
        let end = self.segment.len();
        // A short synced commit has passed the end of the zeros, so write more for the commits that follow.
        if durability == Durability::Fsync
            && end > self.preallocated
            && (1..=SHORT_COMMIT_LEN).contains(&(end - start))
        {
            self.preallocated = self.segment.preallocate();
        }
        self.begun += 1;
        if (len > HANDED_LEN_MIN * batch.len() || self.begun <= self.handed_until)
            && let Some(permit) = self.handed_bytes.try_take(len)
        {
            self.waiting.push_back((self.begun, FollowerAction::Follow(start)));
            self.waiting.push_back((self.begun, FollowerAction::Apply { batch, end, _permit: permit }));
        }
        self.waiting.push_back((self.begun, FollowerAction::Follow(end)));
        // Only the first unsynced commit has to schedule a sync.
        if durability == Durability::Interval && !self.condition.is_unsynced.swap(true, Ordering::SeqCst) {
            let _ = self.syncs.send(Sync::Soon);
        }
        let needs_sync = durability == Durability::Fsync;
        // Commits end in the order in which they began. So this one ends at once only if no earlier one is still
        // waiting.
        if !needs_sync && self.deferred <= self.done && !self.condition.backpressure.is_on() {
            return Ok((self.begun, None));
        }
        self.deferred = self.begun;
        let (to, answered) = oneshot::channel();
        let answer = CommitNotice { to, len };
        // A commit that needs no sync still queues at the sync thread if an earlier one waits there.
        if needs_sync || self.asked > self.done {
            self.asked = self.begun;
            let _ = self.syncs.send(Sync::CommitNotice { needs_sync, answer });
        } else {
            self.throttle.pass(answer, Ok(()));
        }
        Ok((self.begun, Some(answered)))
    }

    fn append(&mut self, batch: &Batch) -> Result<(), StoreError> {
        if batch.is_empty() {
            return Ok(());
        }
        let start = self.segment.len();
        let appended =
            frame::encode(batch, &mut self.frame).and_then(|mut pieces| self.segment.append(&mut pieces));
        appended.map_err(|e| StoreError::io("write to", &self.segment.path, e))?;
        self.condition.wal_bytes.fetch_add(self.segment.len() - start, Ordering::Relaxed);
        for (_, key, value) in batch.writes() {
            self.unflushed.add(key);
            self.removals += usize::from(value.is_none());
        }
        self.first_commit.get_or_insert_with(Instant::now);
        self.frame.clear();
        self.frame.shrink_to(FRAME_CAPACITY_KEPT);
        Ok(())
    }

    /// Repeats a failed attempt to end the segment. The next commit would do that, but backpressure may hold it back.
    pub(crate) fn retry_roll(&mut self) {
        if self.has_roll_failed {
            self.roll();
            self.end(self.done);
        }
    }

    /// Ends the segment if its first commit is at least `age` old.
    pub(crate) fn roll_if_older(&mut self, age: Duration) {
        if self.first_commit.is_some_and(|first| first.elapsed() >= age) {
            self.roll();
            self.end(self.done);
        }
    }

    /// Begins the next segment. Without a descriptor or space for it, commits continue in the present one.
    fn roll(&mut self) {
        // An empty segment is not ended. Segments are named after their first commit, so its successor would have the
        // same name.
        if self.first_commit.is_none() {
            return;
        }
        let dir = &self.dir;
        let first = self.segment.next();
        let create =
            || Segment::create(dir, first).map_err(|e| StoreError::io("create a file in", &dir.path, e));
        let created = self.condition.attempt_for_wal("a new log file", &mut self.has_roll_failed, create);
        let active = created.as_ref().unwrap_or(&self.segment);
        self.condition.backpressure.segment_has(active.len(), self.segment_len_max);
        let Some(segment) = created else { return };
        self.condition.wal_bytes.fetch_add(segment.len(), Ordering::Relaxed);
        self.unflushed.end_segment(first);
        let _ = self.syncs.send(Sync::Next(Arc::clone(&segment)));
        let next = FollowerAction::Next { segment: Arc::clone(&segment), flushed: self.to_follower.clone() };
        self.waiting.push_back((self.begun, next));
        self.segment = segment;
        self.first_commit = None;
        self.removals = 0;
        self.preallocated = 0;
    }

    /// Records that the caller of a commit knows that it is done. Readers see the commit from now on.
    pub(crate) fn end(&mut self, commit: u64) {
        self.done = self.done.max(commit);
        let done = self.waiting.partition_point(|(commit, _)| *commit <= self.done);
        for (_, action) in self.waiting.drain(..done) {
            match (&action, self.ready.last_mut()) {
                (FollowerAction::Follow(len), Some(FollowerAction::Follow(last))) => *last = *len,
                _ => self.ready.push(action),
            }
        }
        let is_one_segment =
            || !self.ready.iter().any(|action| matches!(action, FollowerAction::Next { .. }));
        // The follower is woken only for a full chunk or a new segment. A read sends it the rest.
        let can_wait = match self.ready.last() {
            None => true,
            Some(FollowerAction::Follow(len)) => is_one_segment() && len - self.followed < FOLLOW_CHUNK_BYTES,
            Some(_) => false,
        };
        if !can_wait {
            let _ = self.send_actions(None);
        }
    }

    /// Begins a read of all commits that are done.
    pub(crate) fn read(&mut self, reading: SnapshotRead) -> Result<(), StoreError> {
        self.handed_until = self.begun + HANDED_AFTER_READ;
        self.send_actions(Some(FollowerAction::Read(reading)))
    }

    /// Sends the ready actions to the follower, followed by `last`.
    fn send_actions(&mut self, last: Option<FollowerAction>) -> Result<(), StoreError> {
        match self.ready.last() {
            Some(FollowerAction::Follow(len)) => self.followed = *len,
            // The next segment has not been read at all.
            Some(_) => self.followed = 0,
            None => {}
        }
        self.ready.extend(last);
        self.to_follower.send(std::mem::take(&mut self.ready)).map_err(|_| StoreError::Closed)
    }
}
