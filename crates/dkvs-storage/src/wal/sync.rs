//! The thread that waits for the disk: it syncs the WAL, once for all commits that wait (group commit).
//!
//! It also holds back the answers to commits for as long as [`Backpressure`](crate::backpressure) says. It keeps
//! syncing meanwhile, because a flush waits for the sync of its segment.

use super::{Segment, mark::SyncMark};
use crate::{StoreError, condition::Condition};
use std::{
    fs::File,
    sync::{
        Arc,
        atomic::Ordering,
        mpsc::{self, RecvTimeoutError},
    },
    time::{Duration, Instant},
};
use tokio::sync::oneshot;

/// How often held answers are looked at.
const HOLD_POLL: Duration = Duration::from_millis(1);

/// Tells a caller how its commit has ended.
pub(crate) type Answer = oneshot::Sender<Result<(), StoreError>>;

/// A message for the sync thread.
pub(crate) enum Sync {
    /// Answers a commit of `len` bytes, after a sync if it needs one.
    Answer { needs_sync: bool, len: usize, answer: Answer },
    /// Asks for a sync within the flush interval.
    Soon,
    /// Commits are written to this segment now.
    Next(Arc<Segment>),
}

pub(crate) struct Syncer {
    segment: Arc<Segment>,
    /// The WAL's directory. It stays open, so that a sync needs no free descriptor.
    dir: File,
    mark: Arc<SyncMark>,
    condition: Arc<Condition>,
    flush_interval: Duration,
    /// When the next `Interval` sync is due.
    due: Option<Instant>,
    held: Option<Held>,
}

/// Commits that are done, and whose callers do not know it yet.
struct Held {
    answers: Vec<(Answer, Result<(), StoreError>)>,
    len: usize,
    since: Instant,
    is_stall: bool,
}

impl Syncer {
    pub(crate) fn new(
        segment: Arc<Segment>,
        dir: File,
        mark: Arc<SyncMark>,
        condition: Arc<Condition>,
        flush_interval: Duration,
    ) -> Self {
        Self { segment, dir, mark, condition, flush_interval, due: None, held: None }
    }

    pub(crate) fn run(mut self, requests: &mpsc::Receiver<Sync>) {
        loop {
            let until_due = self.due.map(|due| due.saturating_duration_since(Instant::now()));
            let first = match self.held.as_ref().map(|_| HOLD_POLL).or(until_due) {
                Some(wait) => requests.recv_timeout(wait),
                None => requests.recv().map_err(RecvTimeoutError::from),
            };
            match first {
                Ok(first) => self.serve(std::iter::once(first).chain(requests.try_iter()).collect()),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            if self.due.is_some_and(|due| due <= Instant::now()) {
                // The next caller hears of a failure, because it poisons the store.
                let _ = self.sync();
            }
            if !self.must_hold() {
                self.release();
            }
        }
        let _ = self.sync();
        let _ = self.condition.guarded("a sync", || self.mark.sync());
        self.release();
    }

    /// Serves all requests with a single sync.
    fn serve(&mut self, requests: Vec<Sync>) {
        let (mut answers, mut must_sync, mut result) = (Vec::new(), false, Ok(()));
        for request in requests {
            match request {
                Sync::Answer { needs_sync, len, answer } => {
                    must_sync |= needs_sync;
                    answers.push((answer, len));
                }
                Sync::Soon => _ = self.due.get_or_insert_with(|| Instant::now() + self.flush_interval),
                Sync::Next(segment) => {
                    result = result.and_then(|()| self.sync()).and_then(|()| self.sync_dir());
                    self.segment = segment;
                    // The new segment may have commits whose request for a sync came before it.
                    self.due = Some(Instant::now() + self.flush_interval);
                }
            }
        }
        if must_sync {
            result = result.and_then(|()| self.sync());
        }
        for (answer, len) in answers {
            let none = || Held { answers: Vec::new(), len: 0, since: Instant::now(), is_stall: false };
            let held = self.held.get_or_insert_with(none);
            held.answers.push((answer, result.clone()));
            held.len += len;
        }
    }

    fn must_hold(&mut self) -> bool {
        let Some(held) = &mut self.held else { return false };
        let delay = self.condition.backpressure.delay(held.len);
        let must_hold = held.since.elapsed() < delay && self.condition.check().is_ok();
        held.is_stall |= must_hold;
        must_hold
    }

    fn release(&mut self) {
        let Some(held) = self.held.take() else { return };
        if held.is_stall {
            self.condition.usage.stalled(held.answers.len(), held.since.elapsed());
        }
        for (answer, result) in held.answers {
            // A caller that has left needs no answer.
            let _ = answer.send(result);
        }
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        self.due = None;
        // A commit that comes from now on asks again.
        self.condition.is_unsynced.store(false, Ordering::SeqCst);
        let next = self.segment.next();
        self.condition.guarded("a sync", || {
            self.segment.file.sync_data().map_err(|e| StoreError::io("sync", &self.segment.path, e))?;
            self.mark.set(next)
        })
    }

    /// Makes the name of a new segment durable.
    fn sync_dir(&self) -> Result<(), StoreError> {
        let failed = |e| StoreError::io("sync the directory of", &self.segment.path, e);
        self.condition.guarded("a sync", || self.dir.sync_all().map_err(failed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Commits may be in the new segment already, and their request for a sync came before it.
    #[test]
    fn a_new_segment_is_synced_in_time_without_any_further_commit() {
        let dir = tempfile::tempdir().unwrap();
        let segment = |first| Segment::create(dir.path(), first).unwrap();
        SyncMark::create(dir.path(), 1).unwrap();
        let mark = Arc::new(SyncMark::open(dir.path()).unwrap());
        let (hour, opened) = (Duration::from_secs(3_600), File::open(dir.path()).unwrap());
        let mut syncer = Syncer::new(segment(1), opened, mark, Arc::default(), hour);
        syncer.serve(vec![Sync::Soon]);
        syncer.serve(vec![Sync::Next(segment(2))]);
        assert!(syncer.due.is_some());
    }
}
