//! The absent keys that clients watch. An absent key has no revision, so only the writer can tell that it was created
//! and deleted again.
//!
//! The writer numbers its transactions, and remembers for each such key the last one that has written it. Clients do
//! not say when a watch ends, so the oldest keys are forgotten. So are all, in a new term.

use std::sync::Arc;

use dkvs_commands::transaction::WorkingCopy;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// A key is remembered until clients have watched at least this many other absent keys.
const GENERATION_COUNT: usize = 50_000;

/// One batch's view of the watched keys.
#[derive(Clone)]
pub(crate) struct AbsentKeys {
    term: u64,
    decided: Arc<Mutex<Decided>>,
    /// The writes of this batch, and of the one in flight before it. They count for others only once it has landed.
    own: Writes,
    inherited: Writes,
}

/// A transaction's place among all of a bundle.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Moment {
    term: u64,
    number: u64,
}

/// Keys go by their hashes. A collision can only abort a transaction in vain.
#[derive(Default)]
struct Decided {
    /// The number of the present transaction.
    now: u64,
    young: FxHashMap<u64, WatchedSince>,
    old: FxHashMap<u64, WatchedSince>,
    /// Any key may have been written up to this transaction.
    unseen_until: u64,
}

#[derive(Clone, Copy)]
struct WatchedSince {
    since: u64,
    written: u64,
}

#[derive(Clone, Default)]
struct Writes {
    last: FxHashMap<u64, u64>,
    unseen_until: u64,
}

impl AbsentKeys {
    pub(crate) fn new(term: u64) -> Self {
        let decided = Arc::new(Mutex::new(Decided { now: 1, ..Decided::default() }));
        Self { term, decided, own: Writes::default(), inherited: Writes::default() }
    }

    pub(crate) fn successor(&self) -> Self {
        Self {
            term: self.term,
            decided: self.decided.clone(),
            own: Writes::default(),
            inherited: self.own.clone(),
        }
    }

    pub(crate) fn watch(&self, key: &[u8]) -> Moment {
        let hash = xxh3_64(key);
        let decided = &mut *self.decided.lock();
        let watched = decided.find(hash).copied().unwrap_or(WatchedSince { since: decided.now, written: 0 });
        if decided.young.len() >= GENERATION_COUNT {
            decided.old = std::mem::take(&mut decided.young);
        }
        decided.young.insert(hash, watched);
        Moment { term: self.term, number: decided.now }
    }

    /// Whether no transaction after `moment` has written the key. `None` if that is forgotten.
    pub(crate) fn is_unwritten(&self, key: &[u8], moment: Moment) -> Option<bool> {
        let hash = xxh3_64(key);
        let decided = &mut *self.decided.lock();
        let undecided = [&self.own, &self.inherited];
        let unseen_until =
            undecided.iter().map(|writes| writes.unseen_until).fold(decided.unseen_until, u64::max);
        let watched = decided
            .find(hash)
            .filter(|watched| moment.term == self.term && watched.since <= moment.number)?;
        let written = undecided
            .iter()
            .filter_map(|writes| writes.last.get(&hash).copied())
            .fold(watched.written, u64::max);
        if written > moment.number { Some(false) } else { (unseen_until < moment.number).then_some(true) }
    }

    /// Ends the present transaction.
    pub(crate) fn note_writes(&mut self, copy: &WorkingCopy<'_>) {
        let decided = &mut *self.decided.lock();
        if decided.young.is_empty() {
            return;
        }
        let now = decided.now;
        match copy.written_keys() {
            Some(keys) => {
                let watched = keys.map(|key| xxh3_64(key)).filter(|hash| decided.find(*hash).is_some());
                self.own.last.extend(watched.map(|hash| (hash, now)));
            }
            None => self.own.unseen_until = now,
        }
        decided.now += 1;
    }

    /// Notes that this view's batch is decided.
    pub(crate) fn note_landing(&self) {
        let decided = &mut *self.decided.lock();
        decided.unseen_until = decided.unseen_until.max(self.own.unseen_until);
        for (hash, written) in &self.own.last {
            if let Some(watched) = decided.find(*hash) {
                watched.written = *written;
            }
        }
    }

    pub(crate) fn forget_all(&self) {
        let decided = &mut *self.decided.lock();
        decided.unseen_until = decided.now;
        decided.now += 1;
    }
}

impl Decided {
    fn find(&mut self, hash: u64) -> Option<&mut WatchedSince> {
        self.young.get_mut(&hash).or(self.old.get_mut(&hash))
    }
}
