//! Group commit: one commit is in flight while the next collects writes.
//!
//! ```text
//!   writes ──> next commit ──> in flight (the store writes it) ──> done ──> replies are released
//! ```
//! Every acknowledgement, over UDP or TCP, waits in [`Commits`] for its commit. It waits even if its request changed
//! nothing, because an earlier write of the key may still be in flight.
//!
//! After a failed commit the state of the disk is unknown. That commit and all writes staged on top of it fail. The
//! server refuses writes until it restarts.

mod task;

use dkvs_storage::{Durability, StoreError};

use crate::kind::RecordKind;

/// Is notified of each committed change of a record or a register.
pub trait CommitObserver {
    /// Called with the key, or the register's name. It must not call the replica.
    fn committed(&self, kind: RecordKind, key: &[u8]);
}

/// A callback that waits for a commit, usually to send a reply.
pub(crate) type Release = Box<dyn FnOnce(Result<(), StoreError>)>;

/// Numbers a replica's commits and holds their callbacks.
pub(crate) struct Commits {
    /// The commit that collects writes.
    next: u64,
    is_under_way: bool,
    /// How durable the next commit has to be.
    durability: Durability,
    /// The server's configured durability.
    level: Durability,
    held: Vec<(u64, Release)>,
    failure: Option<StoreError>,
}

impl Commits {
    pub(crate) fn new(level: Durability) -> Self {
        Self { next: 1, is_under_way: false, durability: level, level, held: Vec::new(), failure: None }
    }

    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// Why nothing is written any more, if a commit has failed.
    pub(crate) fn failure(&self) -> Option<&StoreError> {
        self.failure.as_ref()
    }

    /// The commit that a reply must wait for. `newest` is the commit with the newest write that the reply reports. A
    /// request for more than the server's durability waits for the next commit, which raises all earlier ones to that
    /// level.
    pub(crate) fn require_commit(&mut self, newest: u64, asked: Durability) -> u64 {
        if asked <= self.level {
            return newest;
        }
        self.durability = self.durability.max(asked);
        self.next
    }

    /// Whether a request needs the next commit for durability, even if it is empty.
    pub(crate) fn is_asked_for(&self) -> bool {
        self.durability > self.level
    }

    pub(crate) fn is_done(&self, commit: u64) -> bool {
        commit < self.next - u64::from(self.is_under_way)
    }

    /// Holds `release` until `commit` is done. Returns `release` at once if `commit` is already done, or any commit has
    /// failed.
    pub(crate) fn hold(&mut self, commit: u64, release: Release) -> Option<Release> {
        if self.is_done(commit) || self.failure.is_some() {
            return Some(release);
        }
        self.held.push((commit, release));
        None
    }

    /// Begins the next commit and returns its durability. `None` while one is in flight, or after a failure.
    pub(crate) fn begin(&mut self) -> Option<Durability> {
        if self.is_under_way || self.failure.is_some() {
            return None;
        }
        self.is_under_way = true;
        self.next += 1;
        Some(std::mem::replace(&mut self.durability, self.level))
    }

    /// Ends the commit in flight and returns its callbacks; after a failure, all callbacks.
    pub(crate) fn end(&mut self, result: &Result<(), StoreError>) -> Vec<Release> {
        self.is_under_way = false;
        self.failure = result.as_ref().err().cloned();
        let done = self.next;
        let is_over = |commit: u64| result.is_err() || commit < done;
        self.held.extract_if(.., |(commit, _)| is_over(*commit)).map(|(_, release)| release).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use super::*;

    /// The released actions, and whether their commits succeeded.
    type Log = Rc<RefCell<Vec<(&'static str, bool)>>>;

    fn release(log: &Log, name: &'static str) -> Release {
        let log = log.clone();
        Box::new(move |result| log.borrow_mut().push((name, result.is_ok())))
    }

    fn end(commits: &mut Commits, result: &Result<(), StoreError>) {
        commits.end(result).into_iter().for_each(|release| release(result.clone()));
    }

    #[test]
    fn an_answer_waits_for_its_own_commit_and_no_other() {
        let (mut commits, log) = (Commits::new(Durability::Memory), Log::default());
        assert!(commits.hold(0, release(&log, "old")).is_some(), "it was stored before");
        assert!(commits.hold(1, release(&log, "first")).is_none());
        assert_eq!(commits.begin(), Some(Durability::Memory));
        assert!(commits.hold(1, release(&log, "repeated")).is_none(), "still under way");
        assert!(commits.hold(commits.next(), release(&log, "second")).is_none());
        assert_eq!(commits.begin(), None, "one at a time");
        end(&mut commits, &Ok(()));
        assert_eq!(log.take(), [("first", true), ("repeated", true)]);
        commits.begin();
        end(&mut commits, &Ok(()));
        assert_eq!(log.take(), [("second", true)]);
        assert!(commits.hold(2, release(&log, "late")).is_some());
    }

    #[test]
    fn a_request_may_ask_for_more_than_the_server_s_level() {
        let mut commits = Commits::new(Durability::Interval);
        assert_eq!(commits.require_commit(0, Durability::Memory), 0);
        assert!(!commits.is_asked_for());
        assert_eq!(
            commits.require_commit(0, Durability::Fsync),
            1,
            "the stored record may not be on the disk yet"
        );
        assert!(commits.is_asked_for());
        assert_eq!(commits.begin(), Some(Durability::Fsync));
        assert_eq!(commits.durability, Durability::Interval);
    }

    #[test]
    fn after_a_failure_everything_fails_and_nothing_begins() {
        let (mut commits, log) = (Commits::new(Durability::Memory), Log::default());
        commits.hold(1, release(&log, "under way"));
        commits.begin();
        commits.hold(2, release(&log, "on top"));
        end(&mut commits, &Err(StoreError::Closed));
        assert_eq!(log.take(), [("under way", false), ("on top", false)]);
        assert_eq!(commits.begin(), None);
        assert!(commits.hold(2, release(&log, "later")).is_some() && commits.failure().is_some());
    }
}
