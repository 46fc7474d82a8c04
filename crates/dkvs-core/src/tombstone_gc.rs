//! When may a tombstone be forgotten? This is one server's part in the answer.
//!
//! A tombstone says that older values of its key are deleted. If it is removed while such a value is left
//! anywhere, the value comes back. So the first owner of a key asks *all* servers of the ring for a proof
//! that nothing is left, step by step. It begins a step when all servers have passed the one before. Each
//! server keeps [`Watches`] to answer:
//!
//! ```text
//!   Watch     I hold only these tombstones, or nothing, and no hint. I shall notice every change.
//!   Fence     Nothing has changed. Operations under way here may still have an older value at hand.
//!   (pause, longer than any message lives)
//!   Confirm   Nothing has changed, those operations are over, and nobody begins their messages.
//!   Confirm   Nothing has changed since the others confirmed, either.
//!   Forget    I remove the record.
//! ```
//! docs/decisions/0013 has the argument. Before Watch and Forget, the caller checks the server's record and
//! hints. The steps in between need no check, because any change ends the watch.
//! Times are durations since a moment that the caller chooses, the same for all calls.
//!
//! A round has all keys that were deleted during the one before, so it may have millions. A watch therefore holds a
//! digest of its key and one time, in 20 bytes.
//!
//! # Invariants
//! - A step passes only if the key was watched in the same round, and has not changed since.
//! - A proof stays true: once no older value is left, none can appear. So a round may end at any point, and
//!   the last step may come late or twice.
//!
//! It leaves out an older copy of a disk that is put back afterwards: servers notice that by other means. Pairs that a
//! server is given at its start are never forgotten, because the next start would bring them back.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::time::Duration;

use bytes::Bytes;
use hashbrown::HashTable;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::ring::servers::ServerIndex;

/// Most keys that a server watches, in all rounds together.
pub const WATCHES_MAX: usize = 1 << 24;

/// A round has so many hash tables, because a table that grows moves all its entries at once.
const SHARDS: usize = 256;

/// A round without a step for this long, and for four lives of a message, was abandoned by its leader.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);

/// Messages live at least this long, however short the requests of a server are.
const MESSAGE_LIFE_MIN: Duration = Duration::from_secs(1);

/// The sender's clock and the receiver's may differ by one part in 1,024. This allows for twice as much.
const DRIFT: u32 = 512;

/// How long a message may wait before its receiver begins it, if requests take `timeout_max` at most.
#[must_use]
pub fn message_life(timeout_max: Duration) -> Duration {
    let longest = timeout_max.max(MESSAGE_LIFE_MIN);
    longest + longest / DRIFT
}

/// A step towards forgetting a key. In each step, a key passes only if the server holds the record in
/// question or nothing, and no hint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ForgetStep {
    /// Watch the key: from now on, any change of the server's record or hints ends the watch.
    Watch,
    /// The key is still watched. Remember which operations are under way on it.
    Fence,
    /// The key is still watched, those operations ended long ago, and all of it is on disk.
    Confirm,
    /// Forget the key.
    Forget,
}

/// The keys that this server watches for others, and the operations that it has under way.
#[derive(Clone, Debug)]
pub struct Watches {
    message_life: Duration,
    /// Keys that this server was given at its start.
    given: BTreeSet<Bytes>,
    /// How many operations are under way on each key.
    under_way: BTreeMap<Bytes, u64>,
    /// The number of the operation or fence that began last.
    last: u64,
    /// The number of the fence that began last.
    last_fence: u64,
    /// The rounds of the servers that want to forget.
    rounds: BTreeMap<ServerIndex, Round>,
    /// The keys in all rounds, and their limit.
    watched: usize,
    watched_max: usize,
}

#[derive(Clone, Debug)]
struct Round {
    number: u64,
    began: Duration,
    last_step: Duration,
    /// The keys that have not changed since they were watched.
    shards: Vec<HashTable<Watch>>,
    len: usize,
    /// The fences that wait for older operations. There are few at any time.
    draining: BTreeMap<KeyDigest, Fence>,
}

/// 16 bytes of a key's SHA-256. Two keys with one digest would share a watch, so the hash must resist collisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct KeyDigest([u8; 16]);

#[derive(Clone, Copy, Debug)]
struct Watch {
    key: KeyDigest,
    /// From when on the key may be confirmed, in milliseconds since the round began. `None` without a fence, and while
    /// the fence is draining.
    confirm_at_ms: Option<NonZeroU32>,
}

#[derive(Clone, Copy, Debug)]
struct Fence {
    number: u64,
    /// Operations that began before the fence and are still under way.
    older: u64,
}

impl Watches {
    /// For a server whose messages live so long ([`message_life`]) and that was given these keys at its
    /// start.
    #[must_use]
    pub fn new(message_life: Duration, given: BTreeSet<Bytes>) -> Self {
        let (under_way, rounds) = (BTreeMap::new(), BTreeMap::new());
        Self {
            message_life,
            given,
            under_way,
            last: 0,
            last_fence: 0,
            rounds,
            watched: 0,
            watched_max: WATCHES_MAX,
        }
    }

    /// The same with another limit than [`WATCHES_MAX`].
    #[must_use]
    pub fn with_limit(self, watched_max: usize) -> Self {
        Self { watched_max, ..self }
    }

    /// The number of keys in all rounds.
    #[must_use]
    pub fn watched(&self) -> usize {
        self.watched
    }

    /// An operation begins that reads, holds or sends records of this key. Returns its number for
    /// [`Watches::ended`].
    pub fn begin(&mut self, key: &Bytes) -> u64 {
        *self.under_way.entry(key.clone()).or_default() += 1;
        self.last += 1;
        self.last
    }

    /// The operation with this number has ended. It sends no record of the key any more.
    pub fn ended(&mut self, key: &[u8], number: u64, now: Duration) {
        if let Some(count) = self.under_way.get_mut(key) {
            *count -= 1;
            if *count == 0 {
                self.under_way.remove(key);
            }
        }
        if number > self.last_fence || self.rounds.values().all(|round| round.draining.is_empty()) {
            return;
        }
        let key = KeyDigest::of(key);
        for round in self.rounds.values_mut() {
            let Some(fence) = round.draining.get_mut(&key).filter(|fence| number < fence.number) else {
                continue;
            };
            fence.older = fence.older.saturating_sub(1);
            if fence.older == 0 {
                round.draining.remove(&key);
                round.confirm_at(key, Some(now + self.message_life));
            }
        }
    }

    /// The records or hints that this server holds of these keys have changed.
    pub fn changed<'a>(&mut self, keys: impl IntoIterator<Item = &'a [u8]>) {
        if self.watched == 0 {
            return;
        }
        for key in keys.into_iter().map(KeyDigest::of) {
            self.rounds.values_mut().for_each(|round| self.watched -= usize::from(round.remove(key)));
        }
    }

    /// Drops the rounds that their leaders have abandoned, so that others can have their capacity.
    pub fn expire(&mut self, now: Duration) {
        let life = ABANDONED_AFTER.max(4 * self.message_life);
        self.rounds.retain(|_, round| now <= round.last_step + life);
        self.watched = self.rounds.values().map(|round| round.len).sum();
    }

    /// Takes a step with a key for the server `from`, in its round of this number. For Watch and Forget, the
    /// caller has checked that this server holds the record in question or nothing, and no hint. Returns whether the
    /// key passes.
    pub fn step(
        &mut self,
        from: ServerIndex,
        round: u64,
        step: ForgetStep,
        key: &Bytes,
        now: Duration,
    ) -> bool {
        if self.given.contains(key) {
            return false;
        }
        if self.rounds.get(&from).is_none_or(|known| known.number != round) {
            if step != ForgetStep::Watch {
                return step == ForgetStep::Forget;
            }
            self.rounds.insert(from, Round::new(round, now));
            self.expire(now);
        }
        let Some(round) = self.rounds.get_mut(&from) else { return false };
        round.last_step = now;
        let digest = KeyDigest::of(key);
        match step {
            ForgetStep::Watch => {
                self.watched -= usize::from(round.remove(digest));
                let fits = self.watched < self.watched_max;
                if fits {
                    round.insert(digest);
                    self.watched += 1;
                }
                fits
            }
            ForgetStep::Fence => {
                let older = self.under_way.get(key).copied().unwrap_or_default();
                let is_watched = round.confirm_at(digest, (older == 0).then(|| now + self.message_life));
                if is_watched && older > 0 {
                    self.last += 1;
                    self.last_fence = self.last;
                    round.draining.insert(digest, Fence { number: self.last, older });
                }
                is_watched
            }
            ForgetStep::Confirm => {
                let at_ms = round.get(digest).and_then(|watch| watch.confirm_at_ms);
                at_ms.is_some_and(|at_ms| now >= round.began + Duration::from_millis(at_ms.get().into()))
            }
            ForgetStep::Forget => {
                self.watched -= usize::from(round.remove(digest));
                true
            }
        }
    }
}

impl Round {
    fn new(number: u64, now: Duration) -> Self {
        let shards = vec![HashTable::new(); SHARDS];
        Self { number, began: now, last_step: now, shards, len: 0, draining: BTreeMap::new() }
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

    /// Sets the time from which on a key may be confirmed, rounded up. Returns whether the key is watched.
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

impl KeyDigest {
    fn of(key: &[u8]) -> Self {
        let digest: [u8; 32] = Sha256::digest(key).into();
        Self(*digest.first_chunk().expect("a SHA-256 digest is longer than 16 bytes"))
    }

    fn shard(self) -> usize {
        usize::from(self.0[15]) % SHARDS
    }

    fn hash(self) -> u64 {
        u64::from_le_bytes(*self.0.first_chunk().expect("a digest is longer than 8 bytes"))
    }
}
