//! Lists and counts the keys of a bundle. A listing first writes the changed keys to the directory, and then reads
//! that, merged with the pending keys of the log.

use std::ops::Range;

use bytes::Bytes;
use dkvs_core::register::Kind;
use dkvs_core::register::state::{EXPIRY_GRACE_MS, NO_TIMEKEEPER};
use dkvs_proto::page::key_of;

use super::WorkingCopy;
use crate::collections::bundle::entry::KeyRecord;
use crate::collections::bundle::log::PendingKey;
use crate::collections::bundle::log::record::LAP;
use crate::error::CommandError;
use crate::tree::Route;

/// `RANDOMKEY` examines this many entries first, and doubles that while none is a live key.
const SAMPLE_COUNT: usize = 4;

/// `RANDOMKEY` draws among this many pending keys. That covers a hundred names that differ only in their last digits.
const DRAWN_COUNT: usize = 128;

impl WorkingCopy<'_> {
    /// The number of keys, without those whose expiry and grace period are over, even before they are purged.
    pub fn count(&mut self) -> Result<u64, CommandError> {
        self.begin_listing()?;
        let expired = self.count_due(self.clock.earliest.saturating_sub(EXPIRY_GRACE_MS))?;
        Ok(self.totals.key_count.saturating_sub(expired))
    }

    /// Visits about `count` keys from a cursor on, or until `visit` returns `false`. Returns the cursor after all of
    /// them, which is 0 at the end.
    pub fn scan(
        &mut self,
        cursor: u64,
        count: usize,
        visit: impl FnMut(&[u8], Kind) -> bool,
    ) -> Result<u64, CommandError> {
        self.begin_listing()?;
        // A cursor is a hash of names, so it cannot point between two names with the same hash.
        let end = self.search(|directory| {
            let last = directory.seek(cursor).saturating_add(count.max(1) - 1);
            if last.saturating_add(1) >= directory.keys_end() {
                return Ok(None);
            }
            Ok(Some(directory.tree.key(last).ok_or(CommandError::Malformed)?.saturating_add(1)))
        })?;
        let Some(end) = end else { return Ok(0) };
        let (pending, end) = self.contents.pending(cursor..end.unwrap_or(LAP), count.max(1), |_| true);
        self.visit(cursor..end, pending, visit)?;
        Ok(if end < LAP { end } else { 0 })
    }

    /// The first key from a random place on.
    pub fn random_key(&mut self, random: u64) -> Result<Option<Bytes>, CommandError> {
        self.begin_listing()?;
        // The key count also covers the keys that only the log has.
        let position = usize::try_from(random % self.totals.key_count.max(1)).unwrap_or(0);
        let stored = self.search(|directory| {
            Ok(if position < directory.keys_end() { directory.tree.key(position) } else { None })
        })?;
        let first = stored.flatten().or_else(|| self.random_pending(random)).unwrap_or(0);
        let mut found = None;
        let mut count = SAMPLE_COUNT;
        for mut cursor in [first, 0] {
            while found.is_none() && !self.tree.has_missed() {
                cursor = self.scan(cursor, count, |name, _| {
                    found = Some(Bytes::copy_from_slice(name));
                    false
                })?;
                count = count.saturating_mul(2);
                if cursor == 0 {
                    break;
                }
            }
        }
        Ok(found)
    }

    /// The order of a pending key. Orders come in clusters, so it draws among several keys after a random one.
    fn random_pending(&self, random: u64) -> Option<u64> {
        let start = random / (u64::MAX / LAP + 1);
        let pending = |orders| self.contents.pending(orders, DRAWN_COUNT, |_| true).0;
        let keys = [start..LAP, 0..start].into_iter().flat_map(pending).take(DRAWN_COUNT);
        let orders = Vec::from_iter(keys.map(|key| key.order));
        let index = random.checked_rem(orders.len() as u64)?;
        Some(orders[usize::try_from(index).ok()?])
    }

    fn begin_listing(&mut self) -> Result<(), CommandError> {
        self.drop_replaced_pages()?;
        self.write_directory()
    }

    /// Visits the live keys with these orders, of which the log has `pending`. Expired keys may be too many to delete
    /// here, so they are only skipped, once they have expired by every server's clock.
    fn visit(
        &mut self,
        orders: Range<u64>,
        pending: Vec<PendingKey>,
        mut visit: impl FnMut(&[u8], Kind) -> bool,
    ) -> Result<(), CommandError> {
        let clock = self.clock;
        let is_live = |record: &KeyRecord| {
            !record.is_placeholder()
                && !record.value.expires.is_some_and(|expires| clock.has_passed(expires, NO_TIMEKEEPER))
        };
        let mut visit_key = |name: &[u8], record: Option<&KeyRecord>| {
            record
                .filter(|record| is_live(record))
                .is_none_or(|record| visit(name, record.value.kind.shown()))
        };
        let mut pending = pending.into_iter().peekable();
        let mut goes_on = true;
        let mut visit_entry = |_, entry: &[u8]| {
            let Some((name, stored, _)) = KeyRecord::split(entry) else { return true };
            let mut stored = Some(stored);
            while goes_on
                && let Some(key) = pending.next_if(|key| (key.order, &key.name[..]) <= (key_of(entry), name))
            {
                stored.take_if(|_| key.name == name);
                goes_on = visit_key(&key.name, key.record.as_ref());
            }
            goes_on = goes_on && visit_key(name, stored.as_ref());
            goes_on
        };
        let passed = self.search(|directory| {
            let [start, end] = [orders.start.min(orders.end), orders.end].map(|order| directory.seek(order));
            directory.tree.pass(&Route::Forward(start..end.max(start)), &mut visit_entry)
        })?;
        if passed.is_some() && goes_on {
            pending.all(|key| visit_key(&key.name, key.record.as_ref()));
        }
        Ok(())
    }
}
