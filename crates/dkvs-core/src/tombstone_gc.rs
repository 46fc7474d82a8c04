//! Tombstone GC: one server's part in proving that a tombstone is safe to remove.
//!
//! Removing a tombstone while an older value survives anywhere resurrects that value. So the key's first owner leads a
//! *cycle* in which *all* servers of the ring prove that none is left. Each phase begins once all servers have passed
//! the previous one. A server *watches* a key to notice any change of it. Its *fence* separates the operations that are
//! in flight on the key from later ones. It answers from its [`Watches`]:
//!
//! ```text
//!   PHASE     WHAT A SERVER THAT PASSES IT PROMISES
//!   Watch     I hold only these tombstones, or nothing, and no hint. I shall notice every change.
//!   Fence     Nothing has changed. Operations in flight here may still hold an older value.
//!   (pause, longer than any message lives)
//!   Confirm   Nothing has changed, those operations have ended, and their messages have expired.
//!   Confirm   Nothing has changed since the others confirmed, either.
//!   Forget    I remove the record.
//! ```
//! docs/internals/decisions/0013 has the argument. Before Watch and Forget, the caller checks the server's record and
//! hints. The phases in between need no check, because any change ends the watch. Times are durations since an origin
//! that the caller chooses.
//!
//! A cycle covers all keys deleted during the previous one, possibly millions. So a watch is only 20 bytes: a digest of
//! the key, and a time. It has nothing to do with the watches of clients.
//!
//! # Invariants
//! - Fence and Confirm pass only if the key was watched in the same cycle, and has not changed since. Forget needs no
//!   watch: the proof is complete, and the caller has compared the record.
//! - A proof stays true: once no older value is left, none can appear. So a cycle may end at any point, and the last
//!   phase may come late or twice.
//!
//! The proof does not cover a disk that is restored from an older backup: rollback detection handles that. Tombstones
//! of initial pairs (the keys and values on a server's command line) are never removed, because the next start would
//! resurrect the values.

mod keys;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::time::Duration;

use bytes::Bytes;
use hashbrown::HashTable;
use serde::{Deserialize, Serialize};

use self::keys::{Digester, KeyDigest, Operations, SHARDS};
use crate::ring::servers::ServerIndex;

/// Most keys that a server watches, in all cycles together.
pub const WATCHES_MAX: usize = 1 << 24;

/// A cycle is abandoned after this long without a request, or after four message lifetimes if that is longer.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);

/// Lower bound of a message's lifetime, however short the request timeouts are.
const MESSAGE_LIFE_MIN: Duration = Duration::from_secs(1);

/// A message's lifetime is extended by one part in this many, for clock drift. That is twice the drift that sender and
/// receiver may have.
const DRIFT: u32 = 512;

/// How long a message can be delayed and still be executed, if no request timeout exceeds `timeout_max`.
#[must_use]
pub fn message_life(timeout_max: Duration) -> Duration {
    let longest = timeout_max.max(MESSAGE_LIFE_MIN);
    longest + longest / DRIFT
}

/// A phase of tombstone GC. A key passes only if the server holds the leader's record or nothing, and no hint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ForgetStep {
    /// Watch the key: from now on, any change of the server's record or hints ends the watch.
    Watch,
    /// Check that the key is still watched, and remember which operations on it are in flight.
    Fence,
    /// Check that the key is still watched, that the fenced operations and their messages have ended, and that the
    /// server's state is on disk.
    Confirm,
    /// Remove the record.
    Forget,
}

/// A server's tombstone GC state: the keys it watches, and the operations in flight.
#[derive(Clone, Debug)]
pub struct Watches {
    message_life: Duration,
    /// The keys of this server's initial pairs.
    given: BTreeSet<Bytes>,
    digester: Digester,
    under_way: Operations,
    /// The latest sequence number. Operations and fences draw from one sequence, which orders them.
    last: u64,
    /// The sequence number of the latest fence.
    last_fence: u64,
    /// The current cycle of each leader.
    cycles: BTreeMap<ServerIndex, WatchedCycle>,
    /// The number of keys in all cycles. `watched_max` is its limit.
    watched: usize,
    watched_max: usize,
}

#[derive(Clone, Debug)]
struct WatchedCycle {
    number: u64,
    began: Duration,
    last_request: Duration,
    /// The keys that have not changed since they were watched.
    shards: Vec<HashTable<Watch>>,
    len: usize,
    /// The fences that wait for older operations. There are few at any time.
    draining: BTreeMap<KeyDigest, Fence>,
}

#[derive(Clone, Copy, Debug)]
struct Watch {
    key: KeyDigest,
    /// Earliest time to confirm, in milliseconds since the cycle began. `None` until a fence has drained.
    confirm_at_ms: Option<NonZeroU32>,
}

#[derive(Clone, Copy, Debug)]
struct Fence {
    number: u64,
    /// Operations that began before the fence and are still under way.
    older: u64,
}

impl Watches {
    /// `message_life` comes from [`message_life`], and `given` has the keys of the server's initial pairs. At most
    /// `watched_max` keys are watched.
    #[must_use]
    pub fn new(message_life: Duration, given: BTreeSet<Bytes>, watched_max: usize) -> Self {
        Self {
            message_life,
            given,
            digester: Digester::default(),
            under_way: Operations::default(),
            last: 0,
            last_fence: 0,
            cycles: BTreeMap::new(),
            watched: 0,
            watched_max,
        }
    }

    /// The number of keys in all cycles.
    #[must_use]
    pub fn watched(&self) -> usize {
        self.watched
    }

    /// Registers an operation that reads, holds or sends records of `key`. Returns its number for [`Watches::ended`].
    pub fn begin(&mut self, key: &Bytes) -> u64 {
        self.under_way.begin(key);
        self.last += 1;
        self.last
    }

    /// Records the end of the operation that [`Watches::begin`] gave `number`. It sends no more records of the key.
    pub fn ended(&mut self, key: &[u8], number: u64, now: Duration) {
        self.under_way.end(key);
        // No fence waits for an operation that began after the latest fence.
        if number > self.last_fence || self.cycles.values().all(|cycle| cycle.draining.is_empty()) {
            return;
        }
        let key = self.digester.digest(key);
        for cycle in self.cycles.values_mut() {
            let Some(fence) = cycle.draining.get_mut(&key).filter(|fence| number < fence.number) else {
                continue;
            };
            fence.older = fence.older.saturating_sub(1);
            if fence.older == 0 {
                cycle.draining.remove(&key);
                cycle.confirm_at(key, Some(now + self.message_life));
            }
        }
    }

    /// Ends the watches on this key, because its record or hints have changed.
    pub fn changed(&mut self, key: &[u8]) {
        if self.watched == 0 {
            return;
        }
        let key = self.digester.digest(key);
        for cycle in self.cycles.values_mut() {
            self.watched -= usize::from(cycle.remove(key));
        }
    }

    /// Drops abandoned cycles, to free their capacity.
    pub fn expire(&mut self, now: Duration) {
        let life = ABANDONED_AFTER.max(4 * self.message_life);
        self.cycles.retain(|_, cycle| now <= cycle.last_request + life);
        self.watched = self.cycles.values().map(|cycle| cycle.len).sum();
    }

    /// Runs one phase for `key` in cycle `cycle` of leader `from`, and returns whether the key passes. For Watch and
    /// Forget, the caller must have checked that this server holds the leader's record or nothing, and no hint.
    pub fn step(
        &mut self,
        from: ServerIndex,
        cycle: u64,
        phase: ForgetStep,
        key: &Bytes,
        now: Duration,
    ) -> bool {
        // The next start would restore an initial pair, so its tombstone must stay.
        if self.given.contains(key) {
            return false;
        }
        if self.cycles.get(&from).is_none_or(|known| known.number != cycle) {
            if phase != ForgetStep::Watch {
                // This server does not know the cycle, so it has no watch. Only Forget needs none.
                return phase == ForgetStep::Forget;
            }
            self.cycles.insert(from, WatchedCycle::new(cycle, now));
            self.expire(now);
        }
        let Some(cycle) = self.cycles.get_mut(&from) else { return false };
        cycle.last_request = now;
        let digest = self.digester.digest(key);
        match phase {
            ForgetStep::Watch => {
                self.watched -= usize::from(cycle.remove(digest));
                let fits = self.watched < self.watched_max;
                if fits {
                    cycle.insert(digest);
                    self.watched += 1;
                }
                fits
            }
            ForgetStep::Fence => {
                let older = self.under_way.count(key);
                // Older operations may still send a value, so the wait for messages begins only when they have ended.
                let confirm_at = if older == 0 { Some(now + self.message_life) } else { None };
                let is_watched = cycle.confirm_at(digest, confirm_at);
                if is_watched && older > 0 {
                    self.last += 1;
                    self.last_fence = self.last;
                    cycle.draining.insert(digest, Fence { number: self.last, older });
                }
                is_watched
            }
            ForgetStep::Confirm => {
                let at_ms = cycle.get(digest).and_then(|watch| watch.confirm_at_ms);
                at_ms.is_some_and(|at_ms| now >= cycle.began + Duration::from_millis(at_ms.get().into()))
            }
            ForgetStep::Forget => {
                self.watched -= usize::from(cycle.remove(digest));
                true
            }
        }
    }
}

impl WatchedCycle {
    fn new(number: u64, now: Duration) -> Self {
        let shards = vec![HashTable::new(); SHARDS];
        Self { number, began: now, last_request: now, shards, len: 0, draining: BTreeMap::new() }
    }

    fn get(&mut self, key: KeyDigest) -> Option<&mut Watch> {
        self.shards[key.shard()].find_mut(key.hash(), |watch| watch.key == key)
    }

    /// Watches a key that is not watched.
    fn insert(&mut self, key: KeyDigest) {
        let watch = Watch { key, confirm_at_ms: None };
        self.shards[key.shard()].insert_unique(key.hash(), watch, |watch| watch.key.hash());
        self.len += 1;
    }

    /// Sets the earliest time to confirm a key, rounded up. Returns whether the key is watched.
    fn confirm_at(&mut self, key: KeyDigest, time: Option<Duration>) -> bool {
        let ms = time.map(|time| time.saturating_sub(self.began).as_nanos().div_ceil(1_000_000).max(1));
        let at_ms = ms.and_then(|ms| NonZeroU32::new(u32::try_from(ms).ok()?));
        self.get(key).map(|watch| watch.confirm_at_ms = at_ms).is_some()
    }

    /// Ends a watch. Returns whether there was one.
    fn remove(&mut self, key: KeyDigest) -> bool {
        let shard = &mut self.shards[key.shard()];
        let Ok(watch) = shard.find_entry(key.hash(), |watch| watch.key == key) else { return false };
        watch.remove();
        if shard.len() <= shard.capacity() / 8 {
            shard.shrink_to_fit(|watch| watch.key.hash());
        }
        self.draining.remove(&key);
        self.len -= 1;
        true
    }
}
