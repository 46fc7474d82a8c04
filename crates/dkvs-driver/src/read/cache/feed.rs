//! A *feed* tracks the changes that one owner has reported, from some moment on and without a gap. The cache requests
//! them by *barriers*. Those that it sends together form a numbered *batch*.
//!
//! Several barriers may be under way, so that no read waits for more than one round trip. Their answers may overlap,
//! and arrive in any order.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::barrier::{CachedGets, ChangeCursor, ChangesSince, KeyHash};

use super::entry::CacheEntry;
use crate::routing::snapshot::Snapshot;

/// An answer with more changes may not fit a datagram.
const SHORT_CHANGES_MAX: usize = 128;

pub(super) struct Feed {
    /// When the feed began, by the cache's logical clock.
    began: u64,
    /// All changes up to here are applied. `None` until a barrier is answered.
    cursor: Option<ChangeCursor>,
    /// The latest batch that was answered, and the latest that was late.
    passed: u64,
    late: u64,
    /// The owner's clocks for quorum keys and for registers, as of the batch `passed`.
    quorum_time: Option<WallMs>,
    register_time: Option<WallMs>,
    /// Whether the last answer had too many changes for a datagram.
    was_long: bool,
    /// Counts the gets that wait for the next barrier, which reports them to the owner.
    gets: CachedGets,
    /// The reads that wait, each with its batch.
    waiting: Vec<(u64, Waker)>,
}

/// A barrier that is under way.
pub(crate) struct SentBarrier {
    pub(crate) snapshot: Arc<Snapshot>,
    pub(crate) owner: ServerIndex,
    pub(crate) since: Option<ChangeCursor>,
    /// The cached gets that wait for this barrier. The owner adds them to its metrics.
    pub(crate) stands_for: CachedGets,
    pub(crate) expects_long_answer: bool,
    batch: u64,
    feed_began: u64,
}

impl Feed {
    pub(super) fn new(began: u64) -> Self {
        Self {
            began,
            cursor: None,
            passed: 0,
            late: 0,
            quorum_time: None,
            register_time: None,
            was_long: false,
            gets: CachedGets::default(),
            waiting: Vec::new(),
        }
    }

    /// Whether the feed has all changes since this logical time.
    pub(super) fn covers(&self, since: u64) -> bool {
        self.cursor.is_some() && self.began < since
    }

    /// Whether a barrier of this batch or of a later one is answered.
    pub(super) fn has_passed(&self, batch: u64) -> bool {
        self.passed >= batch
    }

    pub(super) fn is_late(&self) -> bool {
        self.late > self.passed
    }

    /// The time by which the owner judges the expiry of this kind of key. `None` if the owner would not answer reads of
    /// that kind.
    pub(super) fn time_for(&self, entry: &CacheEntry) -> Option<WallMs> {
        if entry.is_register { self.register_time } else { self.quorum_time }
    }

    pub(super) fn poll_batch(&mut self, batch: u64, cx: &Context<'_>) -> Poll<()> {
        if self.has_passed(batch) || self.late >= batch {
            return Poll::Ready(());
        }
        self.waiting.push((batch, cx.waker().clone()));
        Poll::Pending
    }

    pub(super) fn count_get(&mut self, with_values: bool) {
        if with_values {
            self.gets.reads += 1;
        } else {
            self.gets.checks += 1;
        }
    }

    pub(super) fn send(&mut self, snapshot: &Arc<Snapshot>, owner: ServerIndex, batch: u64) -> SentBarrier {
        SentBarrier {
            snapshot: snapshot.clone(),
            owner,
            since: self.cursor,
            stands_for: std::mem::take(&mut self.gets),
            expects_long_answer: self.was_long,
            batch,
            feed_began: self.began,
        }
    }

    /// The changes in `answer` that no other answer has delivered. `None` if the answer does not continue this feed.
    pub(super) fn unseen_changes<'a>(
        &self,
        sent: &SentBarrier,
        answer: &'a ChangesSince,
    ) -> Option<&'a [KeyHash]> {
        let since = sent.since?;
        let changed = answer.changed.as_deref()?;
        let end = ChangeCursor { count: since.count.checked_add(changed.len() as u64)?, ..since };
        if answer.cursor != end {
            return None;
        }
        let seen = usize::try_from(self.cursor?.count - since.count).ok()?;
        Some(changed.get(seen..).unwrap_or_default())
    }

    /// Advances the feed past an answer, and wakes its reads. Call this once the answer's changes are applied.
    pub(super) fn advance(&mut self, sent: &SentBarrier, answer: &ChangesSince) {
        if self.cursor.is_none_or(|cursor| cursor.count < answer.cursor.count) {
            self.cursor = Some(answer.cursor);
        }
        if !self.has_passed(sent.batch) {
            self.passed = sent.batch;
            self.quorum_time = Some(answer.quorum_time);
            self.register_time = answer.register_time;
            self.was_long = answer.changed.as_ref().is_some_and(|changed| changed.len() > SHORT_CHANGES_MAX);
            self.wake_up_to(sent.batch);
        }
    }

    pub(super) fn note_late(&mut self, sent: &SentBarrier) {
        self.late = self.late.max(sent.batch);
        self.wake_up_to(sent.batch);
    }

    fn wake_up_to(&mut self, last: u64) {
        self.waiting.extract_if(.., |(batch, _)| *batch <= last).for_each(|(_, waker)| waker.wake());
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.wake_up_to(u64::MAX);
    }
}

impl SentBarrier {
    /// The feed that has sent this barrier, unless a new feed has replaced it since.
    pub(super) fn feed_among<'a>(&self, feeds: &'a mut [Feed]) -> Option<&'a mut Feed> {
        feeds.get_mut(self.owner.as_usize()).filter(|feed| feed.began == self.feed_began)
    }
}
