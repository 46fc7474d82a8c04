//! Finds the keys to evict from a bundle that is a cache: the first on its *timeline*, the part of its directory that
//! lists the keys by expiry.
//!
//! An owner only [estimates](expiry_runs) them, to weigh them against the values of its other caches. A front end then
//! [lists](Directory::first_expiring) and deletes them.

use std::ops::Range;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_proto::page::{Descriptor, PageIds, key_of};

use super::directory::{Directory, chunks_of};
use super::entry::{KeyRecord, Timeline, order};
use super::log::head::directory_below;
use crate::tree::{PageLimits, PageSource, Pager};

/// The estimate groups consecutive keys into runs. A run has as many keys as precede it, divided by this. So a million
/// keys need about 200 runs.
const RUN_DIVISOR: usize = 16;

/// Consecutive keys on a bundle's timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpiryRun {
    /// The expiry of its last key.
    pub expires: WallMs,
    /// An estimate of the run's bytes. An overestimate only slows eviction, but an underestimate evicts from other
    /// caches instead.
    pub len: u64,
}

/// The first keys that expire in a bundle, until they have about `len` bytes, or all of them. `None`
/// if a page is missing or malformed. It leaves out the keys that are only in the log.
#[must_use]
pub fn expiry_runs(bundle: Descriptor, len: u64, source: &dyn PageSource) -> Option<Vec<ExpiryRun>> {
    let pager = Pager::new(source, PageLimits::default(), PageIds::default());
    pager.read(bundle.root.id)?;
    let Some(root) = directory_below(bundle.root, source) else { return Some(Vec::new()) };
    let directory = Directory::new(root, &pager);
    let average_len = bundle.flat_len as u64 / bundle.key_count().max(1);
    let timeline = directory.expiries();
    let mut runs = Vec::new();
    let mut found_len = 0;
    let mut end = timeline.start;
    while end < timeline.end && found_len < len {
        let count = ((end - timeline.start) / RUN_DIVISOR).clamp(1, timeline.end - end);
        end += count;
        let last = directory.tree.entries(&(end - 1..end)).pop()?;
        let last_len = directory.freed_len(last)?;
        // Only the run's last key is measured. A few long values may have most of the bytes, and that key is seldom one
        // of them. So each other key counts as at least the average.
        let others_len = (count as u64 - 1) * last_len.max(average_len);
        let run = ExpiryRun { expires: Timeline::Values.time_of(key_of(last)), len: last_len + others_len };
        found_len += run.len;
        runs.push(run);
    }
    pager.check().ok().map(|()| runs)
}

/// The number of *chunks*, bounded groups of keys, to evict in order to free what a commit has added to a bundle. The
/// evicted keys may all be of average length, however long the commit's own keys are.
#[must_use]
pub fn chunks_added(before: Option<Descriptor>, after: Descriptor, limits: PageLimits) -> usize {
    let len = after.flat_len.saturating_sub(before.map_or(0, |before| before.flat_len));
    let count = after.key_count().saturating_sub(before.map_or(0, |before| before.key_count()));
    let average_len = (after.flat_len as u64 / after.key_count().max(1)).max(1);
    let count = count.max(len as u64 / average_len);
    chunks_of(usize::try_from(count).unwrap_or(usize::MAX), len, limits)
}

impl Directory<'_> {
    /// The first `count` values that expire, each with its tree key on the timeline.
    pub(crate) fn first_expiring(&self, count: usize) -> Vec<(u64, Bytes)> {
        let timeline = self.expiries();
        // With a page missing, the positions are wrong, and would request pages that are not needed.
        if self.tree.pager.has_fault() {
            return Vec::new();
        }
        let entries = self.tree.entries(&(timeline.start..timeline.end.min(timeline.start + count)));
        entries
            .into_iter()
            .map(|entry| (key_of(entry), Bytes::copy_from_slice(KeyRecord::name_in(entry))))
            .collect()
    }

    /// The positions of the expiries of all values.
    fn expiries(&self) -> Range<usize> {
        self.keys_end()..self.seek(Timeline::Placeholders.key(0))
    }

    /// The bytes that are freed by evicting the key of this timeline entry. `None` if a page is missing.
    fn freed_len(&self, expiry: &[u8]) -> Option<u64> {
        let name = KeyRecord::name_in(expiry);
        let entry = self.find(order(name), name).1?;
        Some(KeyRecord::decode(entry)?.1.stored_len(name) as u64)
    }
}
