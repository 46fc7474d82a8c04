//! The disk of a server, and its state after a crash.
//!
//! ```text
//!   commit ──> journal ──(its delay passes)──> visible to readers, caller answered
//!                 └─────(fsync, or the flush interval passes)──> on the platter
//!
//!   killed process   all answered commits stay; the commit under way is there whole, or not at all
//!   power cut        the platter stays, and some of the next commits, each whole
//! ```
//! A [`Disk`] outlives its server. [`SimStore::open`](store::SimStore::open) gives a store to one life of the
//! server. Like the real data directory, it also reports how the last life ended. After that the old store
//! does nothing any more.
//!
//! Faults: slow commits, passing read errors, commits that fail (the store then takes no more writes, like a
//! real one), a full disk, flipped bits in a record, an unreadable entry, an emptied directory, an older copy put back.
//!
//! The files of the engine are not simulated. The real engine checks its journal and drops a torn batch as a
//! whole. So a server sees only flipped bits in values, errors, and missing last batches.

mod contents;
mod registers;
pub mod store;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_replica::{Kept, StoredRecord};
use dkvs_storage::{Batch, Keyspace, StoreError};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::history::{DiskCensus, Micros};
use crate::network_faults::flip;
use crate::plan::{DISK_FREE_BYTES_MIN, KEY_PREFIX};
use crate::recorder::Recorder;
use crate::trace::{Trace, micros, now};

type Tree = BTreeMap<(Keyspace, Bytes), Bytes>;

/// The current behaviour of a disk.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct DiskConditions {
    /// Longest read.
    pub read_max: Duration,
    /// Longest commit without a flush.
    pub write_max: Duration,
    /// Longest commit with a flush.
    pub flush_max: Duration,
    /// Probability that a read fails. It succeeds when repeated.
    pub read_fault: f64,
    /// Probability that a commit fails. Then the store takes no more writes.
    pub write_fault: f64,
    /// Free bytes. With none, every commit fails.
    pub free: u64,
    /// Whether the disk stands still, because the machine is paused.
    pub frozen: bool,
}

impl DiskConditions {
    /// A good disk.
    #[must_use]
    pub fn healthy() -> Self {
        Self {
            read_max: Duration::from_micros(500),
            write_max: Duration::from_millis(1),
            flush_max: Duration::from_millis(4),
            read_fault: 0.0,
            write_fault: 0.0,
            free: u64::MAX,
            frozen: false,
        }
    }
}

/// A copy of a disk, to be put back later.
#[derive(Clone, Debug)]
pub struct Copy {
    tree: Tree,
    /// The time of the copy.
    pub at: Micros,
}

/// A batch that is not on the platter yet.
#[derive(Debug)]
struct Pending {
    batch: Batch,
    /// The time of its answer; `None` while the commit is under way.
    answered: Option<Micros>,
}

#[derive(Debug)]
struct Platter {
    synced: Tree,
    journal: Vec<Pending>,
    visible: Tree,
    /// The number of the life that may use the disk. Stores of other lives are closed.
    life: u64,
    used: bool,
    clean: bool,
    /// Whether it was put back from a copy, and no server has started on it since.
    is_copy: bool,
    poison: Option<Arc<str>>,
    poisoned_at: Option<Micros>,
    conditions: DiskConditions,
    flush_interval: Duration,
    random: StdRng,
}

/// The disk of a server. Clones are the same disk.
#[derive(Clone, Debug)]
pub struct Disk {
    platter: Arc<Mutex<Platter>>,
    server: ServerIndex,
    recorder: Arc<Recorder>,
    trace: Arc<Trace>,
}

impl Disk {
    /// Creates an empty, unused disk for the server with this number.
    #[must_use]
    pub fn new(
        server: u16,
        flush_interval: Duration,
        random: StdRng,
        recorder: Arc<Recorder>,
        trace: Arc<Trace>,
    ) -> Self {
        let platter = Platter {
            synced: Tree::new(),
            journal: Vec::new(),
            visible: Tree::new(),
            life: 0,
            used: false,
            clean: false,
            is_copy: false,
            poison: None,
            poisoned_at: None,
            conditions: DiskConditions::healthy(),
            flush_interval,
            random,
        };
        Self { platter: Arc::new(Mutex::new(platter)), server: ServerIndex::new(server), recorder, trace }
    }

    fn lock(&self) -> MutexGuard<'_, Platter> {
        self.platter.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks the last stop as clean.
    pub fn mark_clean(&self) {
        self.lock().clean = true;
    }

    /// Changes the disk's behaviour.
    pub fn set(&self, change: impl FnOnce(&mut DiskConditions)) {
        change(&mut self.lock().conditions);
    }

    /// Whether the server takes no more writes until its next start.
    #[must_use]
    pub fn is_poisoned(&self) -> bool {
        self.lock().poison.is_some()
    }

    /// Ends a life after a kill. The operating system still has all answered commits.
    pub fn kill(&self) {
        let mut platter = self.lock();
        let keep_last = platter.random.random_bool(0.5);
        platter.journal.retain(|pending| pending.answered.is_some() || keep_last);
        platter.begin_next_life();
    }

    /// Ends the life of a program that has ended by itself, perhaps after a write that failed. Whether that
    /// write is there has to be settled before the next start.
    pub fn settle(&self) {
        let has_failed_write = self.lock().journal.iter().any(|pending| pending.answered.is_none());
        if has_failed_write {
            self.kill();
        }
    }

    /// Ends a life after a power cut at the time `at`. Of the commits that were not flushed, a random number
    /// stays, the oldest first. Without `may_lose`, only commits before the first answered one stay. Returns
    /// whether an answered commit is lost.
    pub fn cut_power(&self, at: Micros, may_lose: bool) -> bool {
        let mut platter = self.lock();
        let flushed_before = at.saturating_sub(micros(platter.flush_interval));
        let is_flushed = |pending: &Pending| pending.answered.is_some_and(|at| at < flushed_before);
        let flushed = platter.journal.iter().take_while(|pending| is_flushed(pending)).count();
        let kept = platter.journal.len() - flushed;
        let kept = flushed + platter.random.random_range(0..=kept);
        let first_answered = platter.journal.iter().position(|pending| pending.answered.is_some());
        // A server that must not lose anything has to flush before it answers. If it did not, it loses the
        // commit here, and the invariants show the bug.
        let kept = if may_lose { kept } else { kept.min(first_answered.unwrap_or(kept)) };
        let lost_answered = platter.journal[kept..].iter().any(|pending| pending.answered.is_some());
        platter.journal.truncate(kept);
        platter.begin_next_life();
        let Platter { synced, visible, journal, .. } = &mut *platter;
        journal.clear();
        synced.clone_from(visible);
        lost_answered
    }

    /// Whether a power cut could lose answered commits.
    #[must_use]
    pub fn has_unflushed(&self) -> bool {
        self.lock().journal.iter().any(|pending| pending.answered.is_some())
    }

    /// Empties the disk of a stopped server.
    pub fn wipe(&self) {
        let mut platter = self.lock();
        platter.replace(Tree::new());
        (platter.used, platter.is_copy) = (false, false);
    }

    /// Copies the disk, as a backup would.
    #[must_use]
    pub fn copy(&self, at: Micros) -> Copy {
        Copy { tree: self.lock().visible.clone(), at }
    }

    /// Puts an older copy on the disk of a stopped server.
    pub fn restore(&self, copy: &Copy) {
        let mut platter = self.lock();
        platter.replace(copy.tree.clone());
        (platter.used, platter.clean, platter.is_copy) = (true, false, true);
    }

    /// Whether a starting server could prove that its directory is no copy.
    #[must_use]
    pub fn is_original(&self) -> bool {
        !self.lock().is_copy
    }

    /// Notes that a server has started. From now on its directory is the original.
    pub fn mark_running(&self) {
        self.lock().is_copy = false;
    }

    /// Flips bits in a record of a client's key, or of the key `only`. Returns the key; `None` if there is no
    /// such record.
    #[must_use]
    pub fn flip_record(&self, only: Option<&str>) -> Option<Bytes> {
        let mut platter = self.lock();
        // Leave out initial pairs. This server may have the only copy.
        let is_elsewhere = |place: &Bytes, value: &Bytes| {
            dkvs_replica::decode_entry(place, value).is_some_and(|StoredRecord { record, .. }| {
                record.siblings().iter().all(|sibling| !sibling.dot.actor.is_initial())
            })
        };
        let is_wanted =
            |key: &[u8]| only.map_or(key.starts_with(KEY_PREFIX.as_bytes()), |only| key == only.as_bytes());
        let is_clients = |((keyspace, place), value): &(&(Keyspace, Bytes), &Bytes)| {
            *keyspace == Keyspace::Records && is_wanted(&place[2..]) && is_elsewhere(place, value)
        };
        let keys: Vec<_> =
            platter.visible.iter().filter(is_clients).map(|(place, _)| place.clone()).collect();
        if keys.is_empty() {
            return None;
        }
        let place = keys[platter.random.random_range(0..keys.len())].clone();
        platter.flip(&place);
        Some(place.1.slice(2..))
    }

    /// Returns all readable records, and the keys of corrupt ones.
    #[must_use]
    pub fn census(&self) -> (DiskCensus, Vec<String>) {
        let (mut records, mut damaged) = (DiskCensus::new(), Vec::new());
        for ((keyspace, store_key), value) in &self.lock().visible {
            if *keyspace != Keyspace::Records {
                continue;
            }
            let text = |key: &[u8]| String::from_utf8_lossy(key).into_owned();
            match dkvs_replica::decode_entry(store_key, value) {
                Some(StoredRecord { key, record, .. }) => _ = records.insert(text(&key), record),
                None => damaged.push(text(&store_key[2.min(store_key.len())..])),
            }
        }
        (records, damaged)
    }

    /// Returns the hints on the disk. Only keys of this run's clients count.
    #[must_use]
    pub fn kept(&self) -> Vec<Kept> {
        let platter = self.lock();
        let entries = platter.visible.iter().filter(|((keyspace, _), _)| *keyspace == Keyspace::Hints);
        let kept = entries.filter_map(|((_, place), value)| dkvs_replica::decode_kept(place, value));
        kept.filter(|kept| kept.key.starts_with(KEY_PREFIX.as_bytes())).collect()
    }

    /// Whether the disk may delay its server's reads or writes now.
    #[must_use]
    pub fn is_hindered(&self) -> bool {
        self.lock().conditions != DiskConditions::healthy()
    }

    /// Whether there is too little space even for background writes, such as hints.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.lock().conditions.free < DISK_FREE_BYTES_MIN / 4
    }

    /// Returns the size of all records in bytes.
    #[must_use]
    pub fn record_bytes(&self) -> u64 {
        let platter = self.lock();
        let records = platter.visible.iter().filter(|((keyspace, _), _)| *keyspace == Keyspace::Records);
        records.map(|((_, place), value)| (place.len() + value.len()) as u64).sum()
    }

    /// The time since which the server takes no more writes; `None` if it does.
    #[must_use]
    pub fn poisoned_at(&self) -> Option<Micros> {
        self.lock().poisoned_at
    }
}

impl Platter {
    /// Starts the next life with the platter and the rest of the journal.
    fn begin_next_life(&mut self) {
        self.life += 1;
        (self.poison, self.poisoned_at) = (None, None);
        let Self { synced, journal, visible, .. } = self;
        visible.clone_from(synced);
        for pending in journal {
            pending.answered.get_or_insert(0);
            apply(visible, &pending.batch);
        }
    }

    fn flip(&mut self, place: &(Keyspace, Bytes)) {
        let mut value = self.visible.get(place).map(|value| value.to_vec()).unwrap_or_default();
        flip(&mut value, &mut self.random);
        self.spoil(place, value.into());
    }

    /// Changes the medium itself. Finished commits of this entry in the journal are hit as well, but not the commit
    /// under way.
    fn spoil(&mut self, place: &(Keyspace, Bytes), value: Bytes) {
        if self.journal.is_empty() {
            self.synced.insert(place.clone(), value.clone());
        } else {
            let mut batch = Batch::new();
            batch.put(place.0, place.1.clone(), value.clone());
            let pending = self.journal.iter().position(|pending| pending.answered.is_none());
            self.journal.insert(pending.unwrap_or(self.journal.len()), Pending { batch, answered: Some(0) });
        }
        self.visible.insert(place.clone(), value);
    }

    fn replace(&mut self, tree: Tree) {
        self.life += 1;
        self.journal.clear();
        self.synced.clone_from(&tree);
        self.visible = tree;
        (self.poison, self.poisoned_at) = (None, None);
    }

    /// Completes a commit whose caller did not wait for the end. Commits run one after the other, so this
    /// must happen before the next one.
    fn finish_abandoned(&mut self) {
        let Self { journal, visible, .. } = self;
        for pending in journal.iter_mut().filter(|pending| pending.answered.is_none()) {
            pending.answered = Some(now());
            apply(visible, &pending.batch);
        }
    }

    fn flush(&mut self) {
        for pending in self.journal.drain(..) {
            apply(&mut self.synced, &pending.batch);
        }
    }

    /// Moves commits to the platter that the background flush has reached by now.
    fn flush_due(&mut self, at: Micros) {
        let flushed_before = at.saturating_sub(micros(self.flush_interval));
        let due = |pending: &Pending| pending.answered.is_some_and(|at| at < flushed_before);
        let count = self.journal.iter().take_while(|pending| due(pending)).count();
        for pending in self.journal.drain(..count) {
            apply(&mut self.synced, &pending.batch);
        }
    }

    fn poison(&mut self, reason: &str) -> StoreError {
        let reason: Arc<str> = reason.into();
        self.poison = Some(reason.clone());
        self.poisoned_at = Some(now());
        StoreError::Unknown { reason }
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
