//! The thread that waits for the disk: it syncs the WAL, once for all commits that wait (group commit).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::Segment;
use super::mark::SyncMark;
use crate::StoreError;
use crate::condition::Condition;
use crate::file_system::File;
use crate::throttle::{CommitNotice, Throttle};

/// A message for the sync thread.
pub(crate) enum Sync {
    /// Answers a commit, after a sync if it needs one.
    CommitNotice { needs_sync: bool, answer: CommitNotice },
    /// Asks for a sync within the flush interval, for a commit with `Durability::Interval`.
    Soon,
    /// Commits are written to this segment now.
    Next(Arc<Segment>),
}

pub(crate) struct Syncer {
    segment: Arc<Segment>,
    /// The WAL's directory. It stays open, so that a sync needs no free descriptor.
    dir: Box<dyn File>,
    mark: Arc<SyncMark>,
    condition: Arc<Condition>,
    flush_interval: Duration,
    /// When the next `Interval` sync is due.
    due: Option<Instant>,
    throttle: Throttle,
}

impl Syncer {
    pub(crate) fn new(
        segment: Arc<Segment>,
        dir: Box<dyn File>,
        mark: Arc<SyncMark>,
        condition: Arc<Condition>,
        throttle: Throttle,
        flush_interval: Duration,
    ) -> Self {
        Self { segment, dir, mark, condition, flush_interval, due: None, throttle }
    }

    pub(crate) fn run(mut self, requests: &mpsc::Receiver<Sync>) {
        loop {
            let first = match self.due {
                Some(due) => requests.recv_timeout(due.saturating_duration_since(Instant::now())),
                None => requests.recv().map_err(RecvTimeoutError::from),
            };
            match first {
                Ok(first) => self.serve(std::iter::once(first).chain(requests.try_iter()).collect()),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            if self.due.is_some_and(|due| due <= Instant::now()) {
                // A failure poisons the store, so the next caller learns of it.
                let _ = self.sync();
            }
        }
        let _ = self.sync();
        let _ = self.condition.guarded("a sync", || self.mark.sync());
    }

    /// Serves all requests with a single sync.
    pub(crate) fn serve(&mut self, requests: Vec<Sync>) {
        let mut answers = Vec::new();
        let mut must_sync = false;
        // A commit that needs no sync fails too if an earlier sync has failed. Its success would make the failed commit
        // visible to readers.
        let mut result = self.condition.check();
        for request in requests {
            match request {
                Sync::CommitNotice { needs_sync, answer } => {
                    must_sync |= needs_sync;
                    answers.push(answer);
                }
                Sync::Soon => _ = self.due.get_or_insert_with(|| Instant::now() + self.flush_interval),
                Sync::Next(segment) => {
                    // The old segment and the new one's name must be durable before the mark moves into the new one.
                    result = result.and_then(|()| self.sync()).and_then(|()| self.sync_dir());
                    self.segment = segment;
                    // The new segment may already have commits whose `Soon` arrived before this message. The sync above
                    // has not covered them, so another is scheduled.
                    self.due = Some(Instant::now() + self.flush_interval);
                }
            }
        }
        if must_sync {
            result = result.and_then(|()| self.sync());
        }
        let result = result.map_err(StoreError::for_begun_write);
        for answer in answers {
            self.throttle.pass(answer, result.clone());
        }
    }

    pub(crate) fn sync(&mut self) -> Result<(), StoreError> {
        self.due = None;
        // Any `Interval` commit from now on must request another sync.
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
    use rustix::io::Errno;
    use tokio::sync::oneshot;

    use super::*;
    use crate::file_system::Access;
    use crate::file_system::simulated::{Disk, SimulatedFileSystem};
    use crate::files::Dir;

    fn syncer(dir: &Dir) -> Syncer {
        SyncMark::create(dir, 1).unwrap();
        Syncer::new(
            Segment::create(dir, 1).unwrap(),
            dir.fs.open(&dir.path, Access::Read).unwrap(),
            Arc::new(SyncMark::open(dir).unwrap()),
            Arc::default(),
            Throttle::new(Arc::default()).0,
            Duration::from_secs(3_600),
        )
    }

    /// Commits may be in the new segment already, and their request for a sync came before it.
    #[test]
    fn a_new_segment_is_synced_in_time_without_any_further_commit() {
        let dir = SimulatedFileSystem::new(Disk::empty()).dir("/");
        let mut syncer = syncer(&dir);
        syncer.serve(vec![Sync::Soon]);
        syncer.serve(vec![Sync::Next(Segment::create(&dir, 2).unwrap())]);
        assert!(syncer.due.is_some());
    }

    #[test]
    fn commits_that_began_during_a_failing_sync_are_unknown_too() {
        let fs = SimulatedFileSystem::new(Disk::empty());
        let mut syncer = syncer(&fs.dir("/"));
        fs.fail(fs.operations().len(), Errno::IO);
        for needs_sync in [true, false, true] {
            let (to, mut answered) = oneshot::channel();
            syncer.serve(vec![Sync::CommitNotice { needs_sync, answer: CommitNotice { to, len: 0 } }]);
            let result = answered.try_recv().unwrap();
            assert!(matches!(result, Err(StoreError::Unknown { .. })), "{result:?}");
        }
    }
}
