//! Removes the expired keys of a bundle, which is called *purging*, and evicts those that expire next. No server does
//! that, so front ends do it in their transactions, in bounded groups of keys called *chunks*.
//!
//! They read the timelines of the directory and of the log. An entry in the directory is *stale* if its key has been
//! deleted or has got another expiry since. Such a key is brought to the directory, which removes the entry.

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::eviction::EvictionGoal;
use dkvs_core::register::state::EXPIRY_GRACE_MS;
use dkvs_proto::page::Descriptor;

use super::{Contents, WorkingCopy};
use crate::collections::bundle::directory::{CHUNK_LEN, Directory, chunks_of};
use crate::collections::bundle::entry::{KeyRecord, Timeline};
use crate::error::CommandError;
use crate::events::Event;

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
}

/// What an attempt has written with an expiry, and so leaves for later purges.
#[derive(Clone, Copy, Default)]
pub(super) struct PurgeDebt {
    count: usize,
    len: usize,
    /// Whether a purge in this attempt has left nothing that could be purged now.
    is_caught_up: bool,
}

impl PurgeDebt {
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
    /// Deletes one chunk of the keys and placeholders that have expired. Returns whether another purge would probably
    /// delete more.
    ///
    /// # Errors
    /// If the directory is malformed.
    pub fn purge(&mut self) -> Result<bool, CommandError> {
        self.purge_chunks(1)
    }

    /// Like [`purge`](Self::purge), for the given number of `chunks`.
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
        let count_max = chunks * self.tree.page_limits().entries_max;
        for timeline in [Timeline::Values, Timeline::Placeholders] {
            let logged = self.first_logged(timeline, earliest, count_max);
            for (_, name) in &logged {
                has_more |= self.delete_if_expired(name)? && logged.len() == count_max;
            }
        }
        self.purge_debt.is_caught_up = !has_more;
        Ok(has_more)
    }

    /// Deletes the keys that expire first, until the bundle meets all `goals`, but at most the given number of
    /// `chunks`. It does not see the attempt's own expiries, so nothing but a purge may precede it.
    pub fn evict(&mut self, goals: &[EvictionGoal], chunks: usize) -> Result<Evicted, CommandError> {
        let len = self.totals.len;
        if goals.iter().all(|goal| len as u64 <= goal.len_max) {
            return Ok(Evicted::default());
        }
        let count_max = chunks * self.tree.page_limits().entries_max;
        // One extra key shows whether more must be evicted.
        let Some(mut candidates) = self.search(|directory| Ok(directory.first_expiring(count_max + 1)))?
        else {
            return Ok(Evicted::default());
        };
        candidates.extend(self.first_logged(Timeline::Values, WallMs::MAX, count_max + 1));
        candidates.sort();

        let average_len = len / usize::try_from(self.totals.key_count.max(1)).unwrap_or(usize::MAX);
        let mut missed_len = 0;
        let mut evicted = Evicted::default();
        for (index, (expiry, name)) in candidates.iter().enumerate() {
            let left_len = self.totals.len.saturating_sub(missed_len);
            if !goals.iter().any(|goal| goal.evicts(left_len as u64, Timeline::Values.time_of(*expiry))) {
                break;
            }
            if index == count_max || len.saturating_sub(left_len) > chunks * CHUNK_LEN {
                evicted.has_more = self.is_changed();
                break;
            }
            if self.record(name)?.is_some_and(|record| record.expiry_key() == Some(*expiry)) {
                self.totals.is_sealed = false;
                self.write(name, None)?;
                self.note_event(Event::EVICTED, name);
                evicted.count += 1;
            }
            self.move_if_stale(name);
            // After a page miss, assuming the average keeps this loop from asking for many more pages than it needs.
            missed_len += if self.contents.touched.contains_key(name) { 0 } else { average_len };
        }
        Ok(evicted)
    }

    /// The number of chunks of expired keys to purge after this attempt, beside its own, to keep pace with its writes.
    #[must_use]
    pub fn chunks_owed(&self) -> usize {
        let PurgeDebt { count, len, is_caught_up } = self.purge_debt;
        if !self.is_bundle || is_caught_up {
            return 0;
        }
        chunks_of(DEBT_FACTOR * count, DEBT_FACTOR * len, self.tree.page_limits()).saturating_sub(1)
    }

    /// Counts the keys that have an expiry. Unless the number is [known](Self::expiring_count), that reads the whole
    /// log.
    ///
    /// # Errors
    /// If the directory is malformed.
    pub fn count_expiring(&mut self) -> Result<u64, CommandError> {
        if let Some(count) = self.totals.expiring_count {
            return Ok(count);
        }
        self.write_directory()?;
        let count = self.count_due(WallMs::MAX)?;
        self.totals.expiring_count = Some(count);
        Ok(count)
    }

    /// The number of keys that have an expiry, if it was counted or [inherited](Self::inherit_expiring_count).
    #[must_use]
    pub fn expiring_count(&self) -> Option<u64> {
        self.totals.expiring_count
    }

    /// Takes that number from the working copy that has made the snapshot. Call this before any command.
    pub fn inherit_expiring_count(&mut self, count: Option<u64>) {
        self.totals.expiring_count = count;
        self.undo.totals.expiring_count = count;
    }

    /// The keys that expire before `time`. The changed keys must be in the directory.
    pub(super) fn count_due(&mut self, time: WallMs) -> Result<u64, CommandError> {
        let stored = self.search(|directory| Ok(directory.due(Timeline::Values, time).len()))?;
        let Contents { log, marked, .. } = &self.contents;
        let further = log.as_ref().map_or(0, |log| log.further_due(time, |name| !marked.contains(name)));
        Ok((stored.unwrap_or(0) as u64).saturating_add_signed(further))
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
        self.has_fresh_expiry |= (expires..=expires.saturating_add(FRESH_MS)).contains(&self.clock.earliest);
        self.clock.has_passed(expires, record.timekeeper)
    }

    fn first_logged(&self, timeline: Timeline, time: WallMs, count: usize) -> Vec<(u64, Bytes)> {
        self.contents.log.as_ref().map_or_else(Vec::new, |log| log.first_expiring(timeline, time, count))
    }

    /// Returns whether the key is gone.
    fn delete_if_expired(&mut self, name: &Bytes) -> Result<bool, CommandError> {
        match self.record(name)? {
            Some(record) if self.has_expired(&record) => self.write(name, None).map(|()| true),
            record => Ok(record.is_none()),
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
