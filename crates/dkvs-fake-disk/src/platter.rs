//! What a disk holds, and what is left of it after a crash. The *platter* has the synced entries, and the *journal* the
//! commits that are not synced yet.

use std::fmt::Debug;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dkvs_storage::{Batch, Durability, Keyspace, StoreError};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::contents::Tree;
use crate::faults::{DiskConditions, Script, flip};

/// Supplies a disk's clock, and observes its commits.
pub trait Observer: Debug + Send + Sync {
    /// Microseconds since any origin. If this clock does not advance, only syncs move commits to the platter.
    fn now_us(&self) -> u64 {
        0
    }

    /// Called when a commit begins, with the entries that are visible before it.
    fn begins(&self, _visible: &Tree, _batch: &Batch) {}

    /// Called when a commit is answered.
    fn ends(&self, _batch: &Batch, _durability: Durability) {}
}

impl Observer for () {}

/// The disk of a server. Clones are the same disk.
#[derive(Clone, Debug)]
pub struct Disk {
    platter: Arc<Mutex<Platter>>,
    pub(crate) observer: Arc<dyn Observer>,
}

/// The state of a [`Disk`].
#[derive(Debug)]
pub struct Platter {
    /// The entries that are certain to survive a power cut.
    pub synced: Tree,
    /// What reads see.
    pub visible: Tree,
    /// The disk's random faults.
    pub conditions: DiskConditions,
    /// The share of gets that need no wait.
    pub page_cache_hits: f64,
    /// The faults that a test has scheduled.
    pub script: Script,
    /// The random number generator for faults and delays.
    pub random: StdRng,
    /// Why the disk accepts no more writes in this life, and since when.
    pub poison: Option<(Arc<str>, u64)>,
    /// Whether the next start is a clean one.
    pub is_clean: bool,
    /// Whether the store of this life was closed.
    pub is_closed: bool,
    /// Whether the disk was restored from a copy.
    pub is_copy: bool,
    pub(crate) is_used: bool,
    /// The number of the life that may use the disk. Stores of other lives are closed.
    pub(crate) life: u64,
    /// The commits that are not on the platter yet, oldest first. Only the last can be unanswered.
    journal: Vec<Pending>,
    flush_interval_us: u64,
}

/// A batch that is not on the platter yet.
#[derive(Debug)]
struct Pending {
    batch: Batch,
    /// The time of its answer; `None` while the commit is under way.
    answered: Option<u64>,
}

impl Disk {
    /// An empty, healthy disk that nobody observes.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self::observed(Duration::MAX, StdRng::seed_from_u64(seed), Arc::new(()))
    }

    /// An empty, healthy disk. Commits without a sync reach its platter after `flush_interval`.
    #[must_use]
    pub fn observed(flush_interval: Duration, random: StdRng, observer: Arc<dyn Observer>) -> Self {
        let platter = Platter {
            synced: Tree::new(),
            visible: Tree::new(),
            conditions: DiskConditions::healthy(),
            page_cache_hits: 0.0,
            script: Script::default(),
            random,
            poison: None,
            is_clean: false,
            is_closed: false,
            is_copy: false,
            is_used: false,
            life: 0,
            journal: Vec::new(),
            flush_interval_us: u64::try_from(flush_interval.as_micros()).unwrap_or(u64::MAX),
        };
        Self { platter: Arc::new(Mutex::new(platter)), observer }
    }

    /// Locks and returns the disk's state.
    pub fn lock(&self) -> MutexGuard<'_, Platter> {
        self.platter.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the disk's behaviour.
    pub fn set(&self, change: impl FnOnce(&mut DiskConditions)) {
        change(&mut self.lock().conditions);
    }

    /// Ends a life after a kill. The operating system still has all answered commits.
    pub fn kill(&self) {
        let mut platter = self.lock();
        let keep_last = platter.random.random_bool(0.5);
        platter.journal.retain(|pending| pending.answered.is_some() || keep_last);
        platter.begin_next_life();
    }

    /// Ends a life in which the program exited after a failed write. Whether that write survives must be decided before
    /// the next start, so this acts like a kill. Without such a write it does nothing.
    pub fn resolve_failed_commit(&self) {
        let has_failed_write = self.lock().journal.iter().any(|pending| pending.answered.is_none());
        if has_failed_write {
            self.kill();
        }
    }

    /// Ends a life after a power cut at the time `at`. Of the commits that were not flushed, a random number
    /// stays, the oldest first. Without `may_lose`, only commits before the first answered one stay. Returns
    /// whether an answered commit is lost.
    pub fn cut_power(&self, at: u64, may_lose: bool) -> bool {
        let mut platter = self.lock();
        let flushed = platter.flushed_by(at);
        let kept = platter.journal.len() - flushed;
        let kept = flushed + platter.random.random_range(0..=kept);
        let first_answered = platter.journal.iter().position(|pending| pending.answered.is_some());
        // A server that must not lose anything has to flush before it answers. If it did not, it loses the
        // commit here, and the invariants show the bug.
        let kept = if may_lose { kept } else { kept.min(first_answered.unwrap_or(kept)) };
        let lost_answered = platter.journal[kept..].iter().any(|pending| pending.answered.is_some());
        platter.journal.truncate(kept);
        platter.begin_next_life();
        platter.flush();
        lost_answered
    }

    /// Whether a power cut could lose answered commits.
    #[must_use]
    pub fn has_unflushed(&self) -> bool {
        self.lock().journal.iter().any(|pending| pending.answered.is_some())
    }

    /// Empties the disk of a stopped server.
    pub fn wipe(&self) {
        self.lock().replace(None);
    }

    /// Puts a copy on the disk of a stopped server.
    pub fn restore(&self, copy: Tree) {
        self.lock().replace(Some(copy));
    }
}

impl Platter {
    /// Flips some bits of an entry.
    pub fn flip(&mut self, entry: &(Keyspace, Bytes)) {
        let mut value = self.visible.get(entry).map(|value| value.to_vec()).unwrap_or_default();
        flip(&mut value, &mut self.random);
        self.spoil(entry, value.into());
    }

    /// Corrupts an entry on the medium itself. That overrides finished commits of this entry in the journal too, but
    /// not the commit under way.
    pub fn spoil(&mut self, entry: &(Keyspace, Bytes), value: Bytes) {
        if self.journal.is_empty() {
            self.synced.insert(entry.clone(), value.clone());
        } else {
            let mut batch = Batch::new();
            batch.put(entry.0, entry.1.clone(), value.clone());
            let pending = self.journal.iter().position(|pending| pending.answered.is_none());
            self.journal.insert(pending.unwrap_or(self.journal.len()), Pending { batch, answered: Some(0) });
        }
        self.visible.insert(entry.clone(), value);
    }

    fn replace(&mut self, copy: Option<Tree>) {
        self.is_used = copy.is_some();
        self.is_copy = copy.is_some();
        self.is_clean = false;
        self.synced = copy.unwrap_or_default();
        self.journal.clear();
        self.begin_next_life();
    }

    /// Starts the next life with the platter and the rest of the journal.
    fn begin_next_life(&mut self) {
        self.life += 1;
        self.poison = None;
        let Self { synced, journal, visible, .. } = self;
        visible.clone_from(synced);
        for pending in journal {
            pending.answered.get_or_insert(0);
            apply(visible, &pending.batch);
        }
    }

    pub(crate) fn begin_commit(&mut self, batch: Batch) {
        self.journal.push(Pending { batch, answered: None });
    }

    /// Makes the commit under way visible, if there is one.
    pub(crate) fn answer(&mut self, at: u64) {
        if let Some(pending) = self.journal.last_mut().filter(|pending| pending.answered.is_none()) {
            pending.answered = Some(at);
            apply(&mut self.visible, &pending.batch);
        }
    }

    pub(crate) fn flush(&mut self) {
        self.flush_first(self.journal.len());
    }

    /// Moves commits to the platter that the background flush has reached by now.
    pub(crate) fn flush_due(&mut self, at: u64) {
        self.flush_first(self.flushed_by(at));
    }

    fn flush_first(&mut self, commits: usize) {
        self.journal.drain(..commits).for_each(|pending| apply(&mut self.synced, &pending.batch));
    }

    fn flushed_by(&self, at: u64) -> usize {
        let flushed_before = at.saturating_sub(self.flush_interval_us);
        self.journal
            .iter()
            .take_while(|pending| pending.answered.is_some_and(|at| at < flushed_before))
            .count()
    }

    pub(crate) fn fail(&mut self, reason: Arc<str>, at: u64) -> StoreError {
        self.poison = Some((reason.clone(), at));
        StoreError::Unknown { reason }
    }

    pub(crate) fn check_poison(&self) -> Result<(), StoreError> {
        self.poison.clone().map_or(Ok(()), |(reason, _)| Err(StoreError::Poisoned { reason }))
    }
}

fn apply(tree: &mut Tree, batch: &Batch) {
    for (keyspace, key, value) in batch.writes() {
        match value {
            Some(value) => tree.insert((keyspace, key.clone()), value.clone()),
            None => tree.remove(&(keyspace, key.clone())),
        };
    }
}
