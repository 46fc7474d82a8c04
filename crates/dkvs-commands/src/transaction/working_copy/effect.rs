//! Distinguishes the transactions that drain a job queue from those that fill it. A disk that fills up refuses those
//! that fill the queue first, so that workers can still empty it.
//!
//! A job often grows before it ends: it gets a lock, a pending entry or a result. So the change in size is not enough
//! to decide, and owners see nothing else. The client has run the commands, and names their [`Effect`] in its commit.
//!
//! | a transaction that | is a |
//! |---|---|
//! | removes more bytes than it adds | `Removal` |
//! | deletes a key or shrinks a collection, as in a move, or changes a stream without `XADD`. Its lists gain little more than it has removed | `Job` |
//! | writes a key with an expiry or a heartbeat, adds few bytes, and adds no job | `Lock` |
//! | does anything else | `Put` |
//!
//! Jobs are added as in a [full bundle](WorkingCopy::check_capacity): to a list, a stream or a sorted set, or as a new
//! string or hash without an expiry.

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::{Kind, Value};
use dkvs_proto::message::register::Effect;
use dkvs_proto::page::Descriptor;

use super::WorkingCopy;
use crate::collections::bundle::entry::KeyRecord;

/// The most bytes that a lock or a heartbeat adds.
const LOCK_LEN_MAX: usize = 4 << 10;

/// A key that expires later than this is more likely a session or a cached page than a lock. It may add only
/// `LASTING_LEN_MAX` bytes, as a counter of retries does.
const LOCK_TTL_MS_MAX: u64 = 3_600_000;
const LASTING_LEN_MAX: usize = 256;

impl WorkingCopy<'_> {
    /// What the present transaction does to the disk. `None` if it has at most deleted expired keys, or given a
    /// register the value that it had.
    #[must_use]
    pub fn effect(&self) -> Option<Effect> {
        // The undo log lists no further keys after a flush or a write of the directory, so only a rough answer is
        // possible.
        if self.undo.contents.is_some() {
            return Some(self.growth.effect());
        }
        let is_expired = |record: &KeyRecord| {
            self.is_bundle
                && record.value.expires.is_some_and(|time| self.clock.has_passed(time, record.timekeeper))
        };
        let mut tally = None;
        for (name, key) in &self.undo.keys {
            let before = key.record.as_ref().filter(|record| !is_expired(record)).map(|record| &record.value);
            let after = self.contents.touched[name].value();
            // In a bundle, even a key that was created and deleted again is a write, because its watchers must notice.
            if before != after || self.is_bundle && (before.is_some() || self.growth.has_set) {
                tally
                    .get_or_insert_with(|| EffectTally::new(self.has_run_xadd, self.clock.now))
                    .note(name, before, after);
            }
        }
        match tally?.effect() {
            // Only in a bundle can a lock belong to a job, so elsewhere it counts as an ordinary write.
            Effect::Lock if !self.is_bundle => Some(Effect::Put),
            effect @ (Effect::Removal | Effect::Job | Effect::Lock | Effect::Put) => Some(effect),
        }
    }
}

/// Sums up the keys that one transaction has written.
#[derive(Default)]
struct EffectTally {
    has_run_xadd: bool,
    now: WallMs,
    len_before: usize,
    len_after: usize,
    /// The bytes that keys have lost, that lists have gained, and that keys with a late expiry have gained.
    removed_len: usize,
    listed_len: usize,
    lasting_len: usize,
    /// Whether the transaction has deleted a key, or shrunk a collection.
    frees: bool,
    /// Whether the transaction has changed a stream without adding to it.
    consumes: bool,
    /// Whether the transaction has written a key with an expiry, or a heartbeat.
    locks: bool,
    adds_job: bool,
    adds_score: bool,
    /// Whether the transaction has written a hash that had an expiry, as a worker does with its own record.
    renews: bool,
}

impl EffectTally {
    fn new(has_run_xadd: bool, now: WallMs) -> Self {
        Self { has_run_xadd, now, adds_job: has_run_xadd, ..Self::default() }
    }

    /// Counts a key, with its values before and after the transaction.
    fn note(&mut self, name: &[u8], before: Option<&Value>, after: Option<&Value>) {
        let len =
            |value: Option<&Value>| value.map_or(0, |value| name.len() + Descriptor::flat_len_of(value));
        let change = len(after).cmp(&len(before));
        self.len_before += len(before);
        self.len_after += len(after);
        self.removed_len += len(before).saturating_sub(len(after));
        let added_len = len(after).saturating_sub(len(before));
        let Some(after) = after else {
            self.frees |= before.is_some();
            return;
        };
        if after.kind == Kind::LIST {
            self.listed_len += added_len;
        }
        if after.expires.is_some_and(|expires| expires > self.now.saturating_add(LOCK_TTL_MS_MAX)) {
            self.lasting_len += added_len;
        }
        // A heartbeat replaces a time in a hash or a sorted set.
        let is_heartbeat = change.is_eq() && [Kind::HASH, Kind::SORTED_SET].contains(&after.kind);
        self.locks |= after.expires.is_some() || is_heartbeat;
        // A producer's `XADD` may trim its stream.
        let is_produced = after.kind == Kind::STREAM && self.has_run_xadd;
        self.frees |= change.is_lt() && after.kind.shown() != Kind::STRING && !is_produced;
        self.renews |= before.is_some_and(|before| before.kind == Kind::HASH && before.expires.is_some());
        match after.kind.shown() {
            Kind::STREAM => self.consumes |= before.is_some() && !is_produced,
            Kind::LIST => self.adds_job |= change.is_gt(),
            Kind::SORTED_SET => self.adds_score |= change.is_gt(),
            Kind::STRING | Kind::HASH => self.adds_job |= before.is_none() && after.expires.is_none(),
            _ => {}
        }
    }

    fn effect(&self) -> Effect {
        // A new member of a sorted set is usually a new job. But not if the transaction also renews a worker's record:
        // that worker is then listing the job that it runs.
        let adds_job = self.adds_job || self.adds_score && !self.renews;
        // A move adds to lists only what it has removed. The amounts are compared because a producer may also remove
        // something, such as a marker.
        let is_move = self.frees && self.listed_len <= self.removed_len + LOCK_LEN_MAX;
        let is_short =
            self.len_after <= self.len_before + LOCK_LEN_MAX && self.lasting_len <= LASTING_LEN_MAX;
        if self.len_after < self.len_before {
            Effect::Removal
        } else if is_move || self.consumes && !adds_job {
            Effect::Job
        } else if self.locks && !adds_job && is_short {
            Effect::Lock
        } else {
            Effect::Put
        }
    }
}
