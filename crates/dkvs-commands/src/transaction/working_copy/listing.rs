//! Lists and counts the keys of a bundle. A listing first writes the changed keys to the directory, and then reads
//! that.

use std::ops::Range;

use bytes::Bytes;
use dkvs_core::register::Kind;
use dkvs_core::register::state::{EXPIRY_GRACE_MS, NO_TIMEKEEPER};

use super::WorkingCopy;
use crate::collections::bundle::entry::{KeyRecord, Timeline};
use crate::error::CommandError;
use crate::tree::Route;

/// `RANDOMKEY` examines this many entries first, and doubles that while none is a live key.
const SAMPLE_COUNT: usize = 4;

impl WorkingCopy<'_> {
    /// The number of keys, without those whose expiry and grace period are over, even before they are purged.
    pub fn count(&mut self) -> Result<u64, CommandError> {
        self.begin_listing()?;
        let time = self.clock.earliest.saturating_sub(EXPIRY_GRACE_MS);
        let expired = self.search(|directory| Ok(directory.due(Timeline::Values, time).len()))?;
        Ok(self.totals.key_count.saturating_sub(expired.unwrap_or(0) as u64))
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
        let part = self.search(|directory| {
            let start = directory.seek(cursor);
            let keys_end = directory.keys_end();
            let last = start.saturating_add(count.max(1) - 1);
            if last >= keys_end {
                return Ok((start..keys_end, 0));
            }
            // A cursor is a hash of names, so it cannot point between two names with the same hash.
            let next = directory.tree.key(last).ok_or(CommandError::Malformed)?.saturating_add(1);
            let end = directory.seek(next);
            Ok((start..end, if end < keys_end { next } else { 0 }))
        })?;
        let (positions, next) = part.unwrap_or_default();
        self.visit(positions, visit)?;
        Ok(next)
    }

    /// The first key from a random place on.
    pub fn random_key(&mut self, random: u64) -> Result<Option<Bytes>, CommandError> {
        self.begin_listing()?;
        let keys_end = self.search(|directory| Ok(directory.keys_end()))?.unwrap_or(0);
        let first = usize::try_from(random % keys_end.max(1) as u64).unwrap_or(0);
        let mut found = None;
        let mut count = SAMPLE_COUNT;
        for mut rest in [first..keys_end, 0..first] {
            while found.is_none() && !rest.is_empty() && !self.tree.has_missed() {
                let end = rest.end.min(rest.start + count);
                self.visit(rest.start..end, |name, _| {
                    found = Some(Bytes::copy_from_slice(name));
                    false
                })?;
                rest.start = end;
                count *= 2;
            }
        }
        Ok(found)
    }

    fn begin_listing(&mut self) -> Result<(), CommandError> {
        self.uses_time = true;
        self.drop_replaced_pages()?;
        self.write_directory()
    }

    /// Visits the live keys at these positions. Expired keys may be too many to delete here, so they are only skipped,
    /// once they have expired by every server's clock.
    fn visit(
        &mut self,
        positions: Range<usize>,
        mut visit: impl FnMut(&[u8], Kind) -> bool,
    ) -> Result<(), CommandError> {
        let clock = self.clock;
        let is_live = |record: &KeyRecord| {
            !record.is_placeholder()
                && !record.value.expires.is_some_and(|expires| clock.has_passed(expires, NO_TIMEKEEPER))
        };
        let mut visit_entry = |_, entry: &[u8]| match KeyRecord::split(entry) {
            Some((name, record, _)) if is_live(&record) => visit(name, record.value.kind.shown()),
            Some(_) | None => true,
        };
        self.search(|directory| directory.tree.pass(&Route::Forward(positions), &mut visit_entry)).map(drop)
    }
}
