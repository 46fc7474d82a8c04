//! Ends an attempt on a bundle: it logs the changed keys, and writes the next slice of the
//! [checkpoint](crate::collections::bundle::log).
//!
//! The log's bytes, and the time that passes, run up a *debt* of orders for the cursor to pass. Commits pay it, so that
//! the log keeps about the length of one lap. A bundle that nobody writes has its debt paid by the purges, until its
//! log ends.
//!
//! These keys go straight to the directory:
//!
//! | a key | because |
//! |---|---|
//! | that has or had pages | a page may have only one parent |
//! | whose stale entry on a timeline a purge has met | the next purge would meet it again |
//! | that the commit's own slice passes | it would not be pending anyway |
//! | of a commit that exceeds a lap, or finds a long log with a large debt | the log must not grow without bound |
//! | of a bulk load | it will not be written again soon, so the log would only add a copy |
//! | of a commit that has fetched pages of a *sparse* bundle | the cursor would fetch its leaf again, and copy that for it alone |

use std::mem::take;

use bytes::Bytes;
use dkvs_proto::page::{Child, Descriptor};

use super::{Contents, Source, Totals, TouchedKey, WorkingCopy};
use crate::collections::bundle::directory;
use crate::collections::bundle::entry::order;
use crate::collections::bundle::log::head::{append, make_head};
use crate::collections::bundle::log::record::{Header, LAP, change_len_max, encode_change, encode_mark};
use crate::collections::bundle::log::{LAP_MS, Log, PendingKey};
use crate::error::CommandError;
use crate::transaction::AttemptPages;
use crate::tree::FILL_MAX;

/// The least debt for which a commit writes a slice. Each slice also copies a path of the directory.
const SLICE_MIN: u64 = LAP / 256;

/// The least debt for which a purge makes a commit of its own. The commits of a busy bundle leave less.
const IDLE_DEBT_MIN: u64 = LAP / 8;

/// A commit that finds more debt, and a log longer than a lap, logs no values.
const DEBT_MAX: u64 = LAP / 4;

/// A slice is written in *steps*, each with as many keys as a page may have entries. A purge makes this many, and
/// no more, because clients wait for its commit.
const PURGE_STEPS: usize = 2;

/// The slice of even the smallest commit may have a step's keys divided by this.
const SLICES_PER_STEP: usize = 8;

/// A cache's lap is at most its size divided by this, because owners weigh only its directory against other caches.
const LAPS_PER_CACHE: usize = 16;

/// A lap has a bundle's bytes divided by this, within [`SHORT_LAP_LEN`] and the front end's limit. The more keys a lap
/// has, the more of them share a leaf.
const LAPS_PER_BUNDLE: usize = 4;

/// The lap of a small bundle, which takes [`LAP_MS`] at most. A longer one may take longer in proportion.
const SHORT_LAP_LEN: usize = 8 << 20;

/// A bundle with more keys is *sparse*: few keys of a lap share a leaf, so the log helps only keys that are written
/// again and again.
const DENSE_KEYS_MAX: u64 = 1 << 22;

/// A commit that adds more bytes to its bundle is a bulk load.
const BULK_LEN: usize = 512 << 10;

/// How an attempt logs and checkpoints.
#[derive(Clone)]
pub(super) struct Pace {
    lap_len: usize,
    /// The bytes of the bundle before the attempt.
    bundle_len: usize,
    /// Whether the attempt has fetched pages of a sparse bundle.
    is_cold: bool,
    /// The keys of one step.
    step_count: usize,
    /// Whether a purge has asked to pay the debt.
    is_asked: bool,
}

impl Pace {
    pub(super) fn new(pages: &AttemptPages, totals: Totals) -> Self {
        let bundle_len = totals.len;
        let limits = pages.limits;
        let lap_len = limits.lap_len.min(SHORT_LAP_LEN.max(bundle_len / LAPS_PER_BUNDLE));
        let mut pace =
            Self { lap_len, bundle_len, is_cold: false, step_count: limits.entries_max, is_asked: false };
        pace.note_source(pages, totals);
        pace
    }

    pub(super) fn note_source(&mut self, pages: &AttemptPages, totals: Totals) {
        self.is_cold |= totals.key_count > DENSE_KEYS_MAX && pages.has_fetched();
    }

    /// The debt of the time between two commits.
    fn debt_after(&self, ms: u64) -> u64 {
        let lap_ms = LAP_MS * self.lap_len.max(SHORT_LAP_LEN) as u64 / SHORT_LAP_LEN as u64;
        LAP.div_ceil(lap_ms) * ms.min(lap_ms)
    }

    /// The debt of a record with `len` bytes. A short one counts as more, which bounds the number of records.
    fn debt_of(&self, len: usize) -> u64 {
        let len = len.max(FILL_MAX.min(self.lap_len / 16));
        LAP / self.lap_len.max(1) as u64 * len.min(self.lap_len) as u64
    }
}

impl WorkingCopy<'_> {
    /// Whether the snapshot has a log.
    #[must_use]
    pub fn has_log(&self) -> bool {
        self.contents.log.is_some()
    }

    /// Keeps the log short enough for a cache that evicts beyond `len` bytes.
    pub fn limit_log_to_cache(&mut self, len: usize) {
        self.pace.lap_len = self.pace.lap_len.min(len / LAPS_PER_CACHE);
    }

    /// Makes the commit write its keys straight to the directory, and no slice unless that is
    /// [asked for](Self::checkpoint). Its deletions then free their space at once.
    pub fn bypass_log(&mut self) {
        self.pace.lap_len = 0;
    }

    /// Makes the commit pay the debt of an idle log. Returns whether there is one, so that more may be left to pay.
    pub fn checkpoint(&mut self) -> bool {
        let debt = if self.has_log() { self.debt() } else { 0 };
        self.pace.is_asked = debt >= IDLE_DEBT_MIN;
        self.totals.is_changed |= self.pace.is_asked;
        self.pace.is_asked
    }

    /// Stores the changed keys. Returns the new head, unless the bundle is left without a log and has no writer.
    pub(super) fn write_changes(&mut self) -> Result<Option<Child>, CommandError> {
        if !self.is_bundle || !self.totals.is_changed {
            return Ok(None);
        }
        if let Some(fault) = self.log_fault {
            return Err(fault.into());
        }
        let last = self.contents.log.as_ref().map(Log::header).unwrap_or_default();
        let logged_len = self.choose_logged(last);
        let debt = self.debt() + if logged_len > 0 { self.pace.debt_of(logged_len) } else { 0 };
        let mut next = Header { debt: debt.min(LAP), ..last };
        self.write_slice(&mut next)?;

        let mut changes = Vec::new();
        for (name, key) in take(&mut self.contents.touched).into_iter().filter(|(_, key)| key.is_dirty()) {
            let order = order(&name);
            if key.must_move || last.passes(order, next) {
                self.contents.touched.insert(name, key);
            } else {
                changes.push((order, encode_change(order, &name, key.record.as_ref(), key.stored_expiry)));
            }
        }
        // A fold takes its changes faster in the order of its index.
        changes.sort_unstable();
        self.write_directory()?;
        if self.has_missed() {
            return Ok(None);
        }

        let is_pending = |orders| !self.contents.pending(orders, 1, |_| true).0.is_empty();
        if changes.is_empty() && !next.next_orders(LAP - last.way_to(next)).into_iter().any(is_pending) {
            self.contents.log = None;
            return self.write_head_without_log();
        }
        let marked = self.contents.marked.iter().map(|name| (order(name), name));
        let marks = marked.filter(|(order, _)| !last.passes(*order, next));
        // A key that was marked and then written again has both, and its later change must win.
        let marks = marks.map(|(order, name)| encode_mark(order, name));
        let changes = Vec::from_iter(marks.chain(changes.into_iter().map(|(_, change)| change)));
        self.write_head(next, &changes)
    }

    /// Sends the changed keys that cannot be logged to the directory. Returns the bytes of the others.
    fn choose_logged(&mut self, last: Header) -> usize {
        let mut len = 0;
        for (name, key) in self.contents.touched.iter_mut().filter(|(_, key)| key.is_dirty()) {
            key.must_move |= key.source == Source::Tree || Descriptor::root_of(key.value()).is_some();
            len += if key.must_move { 0 } else { change_len_max(name, key.record.as_ref()) };
        }
        // The debt of a pause is no reason to bypass a short log.
        let is_long = |log: &Log| log.len() > self.pace.lap_len;
        let is_behind = last.debt > DEBT_MAX && self.contents.log.as_ref().is_some_and(is_long);
        let is_bulk = self.totals.len > self.pace.bundle_len + BULK_LEN;
        if len <= self.pace.lap_len && !(is_behind || is_bulk || self.pace.is_cold) {
            return len;
        }
        self.contents.touched.values_mut().for_each(|key| key.must_move = key.is_dirty());
        0
    }

    /// The debt that the last record has left, and that of the time since. A bundle without keys owes its whole log.
    fn debt(&self) -> u64 {
        if self.totals.key_count == 0 {
            return LAP;
        }
        let Contents { root, log, .. } = &self.contents;
        let now = self.tree.began_at();
        let (debt, since) = match log {
            Some(log) => (log.header().debt, log.written_at()),
            None => (0, root.map_or(now, |root| root.id.made_at())),
        };
        // A clock that is behind the last writer's must not keep the log for ever.
        LAP.min(debt + self.pace.debt_after(now.abs_diff(since)))
    }

    /// Pays as much of the debt as a commit should take, and moves the cursor so far.
    fn write_slice(&mut self, header: &mut Header) -> Result<(), CommandError> {
        let Pace { lap_len, step_count, is_asked, .. } = self.pace;
        let mut count_left = if is_asked {
            PURGE_STEPS * step_count
        } else if lap_len == 0 || header.debt < SLICE_MIN {
            0
        } else {
            // It may write twice the commit's own keys, so that a debt shrinks, and no client waits for all of it.
            step_count.div_ceil(SLICES_PER_STEP) + 2 * self.contents.touched.len()
        };
        while header.debt > 0 && count_left > 0 {
            let [orders, _] = header.next_orders(header.debt);
            let is_current = |name: &[u8]| !self.contents.touched.get(name).is_some_and(TouchedKey::is_dirty);
            let (keys, end) = self.contents.pending(orders.clone(), step_count.min(count_left), is_current);
            self.write_pending(&keys)?;
            header.cursor = header.cursor.wrapping_add(end - orders.start);
            header.debt -= end - orders.start;
            count_left = if self.tree.is_full() { 0 } else { count_left.saturating_sub(keys.len()) };
        }
        Ok(())
    }

    fn write_pending(&mut self, keys: &[PendingKey]) -> Result<(), CommandError> {
        if keys.is_empty() {
            return Ok(());
        }
        let root = self.contents.root;
        if self.has_missed() {
            // The attempt will be repeated, so it only looks for the pages that it would miss next time.
            self.search(|directory| keys.iter().try_for_each(|key| directory.look_up(&key.name).map(drop)))?;
            return Ok(());
        }
        let records: Vec<(&Bytes, _)> = keys.iter().map(|key| (&key.name, key.record.as_ref())).collect();
        match self.tree.attempt(None, |pager| directory::write(root, &records, pager))? {
            Some(root) => self.contents.root = root,
            None => keys.iter().for_each(|key| self.prefetch.offer_key(&key.name)),
        }
        Ok(())
    }

    fn write_head(&mut self, header: Header, changes: &[Vec<u8>]) -> Result<Option<Child>, CommandError> {
        let Contents { root, log, .. } = &self.contents;
        self.tree.attempt(None, |pager| {
            let mut parts = log.as_ref().map_or_else(Vec::new, |log| log.parts_before(header));
            if !changes.is_empty() || log.as_ref().is_none_or(|log| log.header().cursor != header.cursor) {
                let number = log.as_ref().map_or(0, |log| log.header().number + 1);
                append(&mut parts, Header { number, ..header }, changes, pager);
            }
            Ok(make_head(*root, &parts, &self.writer_pages, pager))
        })
    }

    fn write_head_without_log(&mut self) -> Result<Option<Child>, CommandError> {
        if self.writer_pages.links().is_empty() {
            return self.anchor_if_empty().map(|()| None);
        }
        self.tree.attempt(None, |pager| Ok(make_head(self.contents.root, &[], &self.writer_pages, pager)))
    }
}
