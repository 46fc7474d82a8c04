//! Removes the expired keys of a bundle, which is called *purging*, and evicts those that expire next. No server does
//! that, so front ends do it in their transactions, in bounded groups of keys called *chunks*.
//!
//! They read only the directory's timelines, which a key in the log reaches within a lap. An entry there is *stale* if
//! the key has been deleted or has got another expiry since. Such a key is brought to the directory, which removes the
//! entry.

use bytes::Bytes;
use dkvs_core::eviction::EvictionGoal;
use dkvs_core::register::state::EXPIRY_GRACE_MS;
use dkvs_proto::page::Descriptor;

use super::WorkingCopy;
use crate::collections::bundle::directory::{Directory, chunks_of};
use crate::collections::bundle::entry::{KeyRecord, Timeline};
use crate::error::CommandError;
use crate::events::Event;
use crate::tree::PageLimits;

/// The time after an expiry by which every server considers the value expired. It covers the grace period, a clock that
/// is behind, and the lag of a server that follows the cluster's time.
const FRESH_MS: u64 = 3 * EXPIRY_GRACE_MS;

/// An attempt that writes keys with an expiry must be followed by a purge of this many times as much, so that a backlog
/// shrinks.
const DEBT_FACTOR: usize = 2;

/// The result of [`WorkingCopy::evict`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Evicted {
    /// The deleted keys that had not expired yet.
    pub count: u64,
    /// Whether more keys must be evicted.
    pub has_more: bool,
    /// Whether the directory has too few keys to evict.
    pub is_short: bool,
}

/// What an attempt has written with an expiry, and so leaves for later purges.
pub(super) struct PurgeDebt {
    limits: PageLimits,
    count: usize,
    len: usize,
    /// Whether a purge in this attempt has left nothing that could be purged now.
    is_caught_up: bool,
}

impl PurgeDebt {
    pub(super) fn new(limits: PageLimits) -> Self {
        Self { limits, count: 0, len: 0, is_caught_up: false }
    }

    pub(super) fn note(&mut self, before: Option<&KeyRecord>, after: Option<&KeyRecord>) {
        let expiring_len = |record: Option<&KeyRecord>| {
            let record = record.filter(|record| record.value.expires.is_some())?;
            Some(Descriptor::flat_len_of(&record.value))
        };
        let Some(len) = expiring_len(after) else { return };
        let len_before = expiring_len(before);
        self.count += usize::from(len_before.is_none());
        self.len += len.saturating_sub(len_before.unwrap_or(0));
    }
}

impl WorkingCopy<'_> {
    /// Deletes one chunk of the keys, and of the placeholders that `WATCH` writes for absent keys, that have expired.
    /// This counts as using the time if any is due.
    ///
    /// # Errors
    /// If the directory is malformed.
    pub fn purge(&mut self) -> Result<(), CommandError> {
        self.purge_chunks(1).map(drop)
    }

    /// Like [`purge`](Self::purge), for the given number of `chunks`. Returns whether another purge would probably
    /// delete more.
    pub fn purge_chunks(&mut self, chunks: usize) -> Result<bool, CommandError> {
        let earliest = self.clock.earliest;
        let both = |directory: &Directory<'_>| {
            Ok([Timeline::Values, Timeline::Placeholders]
                .map(|timeline| directory.first_due(timeline, earliest, chunks)))
        };
        let Some(timelines) = self.search(both)? else {
            self.prefetch.offer_due(earliest);
            return Ok(false);
        };
        let mut has_more = false;
        for due in timelines {
            for name in &due.names {
                // A key that is due may still be within its grace period.
                self.delete_if_expired(name)?;
                has_more |= self.move_if_stale(name) && due.has_more;
            }
        }
        self.purge_debt.is_caught_up = !has_more;
        Ok(has_more)
    }

    /// Deletes the keys that expire first, until the bundle meets all `goals`, but at most the given number of
    /// `chunks`. It reads only the directory, so nothing but a purge may precede it in an attempt.
    pub fn evict(&mut self, goals: &[EvictionGoal], chunks: usize) -> Result<Evicted, CommandError> {
        let len = self.totals.len;
        if goals.iter().all(|goal| len as u64 <= goal.len_max) {
            return Ok(Evicted::default());
        }
        let due =
            self.search(|directory| Ok(directory.first_to_evict(len, goals, chunks)))?.unwrap_or_default();
        let mut count = 0;
        for name in &due.names {
            if self.record(name)?.is_some() && !self.move_if_stale(name) {
                self.write(name, None)?;
                self.note_event(Event::EVICTED, name);
                count += 1;
            }
            self.move_if_stale(name);
        }
        let has_stale = count < due.names.len() as u64;
        let is_short = !due.has_more && goals.iter().any(|goal| self.totals.len as u64 > goal.len_max);
        Ok(Evicted { count, has_more: (due.has_more || has_stale) && self.is_changed(), is_short })
    }

    /// The number of chunks of expired keys to purge after this attempt, beside its own, to keep pace with its writes.
    #[must_use]
    pub fn chunks_owed(&self) -> usize {
        let PurgeDebt { limits, count, len, is_caught_up } = self.purge_debt;
        if !self.is_bundle || is_caught_up {
            return 0;
        }
        chunks_of(DEBT_FACTOR * count, DEBT_FACTOR * len, limits).saturating_sub(1)
    }

    /// How many keys the attempt has deleted because they had expired.
    #[must_use]
    pub fn expired_count(&self) -> u64 {
        self.totals.expired_count
    }

    /// Whether the attempt has found an expired key that another server may still consider live.
    #[must_use]
    pub fn has_fresh_expiry(&self) -> bool {
        self.has_fresh_expiry
    }

    pub(super) fn has_expired(&mut self, record: &KeyRecord) -> bool {
        let Some(expires) = record.value.expires else { return false };
        self.uses_time = true;
        self.has_fresh_expiry |= (expires..=expires.saturating_add(FRESH_MS)).contains(&self.clock.earliest);
        self.clock.has_passed(expires, record.timekeeper)
    }

    fn delete_if_expired(&mut self, name: &Bytes) -> Result<(), CommandError> {
        match self.record(name)? {
            Some(record) if self.has_expired(&record) => self.write(name, None),
            Some(_) | None => Ok(()),
        }
    }

    /// Sends a touched key to the directory if its entry on a timeline is stale. Returns whether it is.
    fn move_if_stale(&mut self, name: &Bytes) -> bool {
        let Some(key) = self.contents.touched.get_mut(name) else { return false };
        let is_stale = key.record.as_ref().and_then(KeyRecord::expiry_key) != key.stored_expiry;
        key.must_move |= is_stale;
        self.totals.is_changed |= is_stale;
        is_stale
    }
}
