//! Finds the keys in which two versions of a bundle differ.
//!
//! ```text
//!   before ──> root ──┬──> leaf a            Both directories are opened level by level. Leaf b is in both, so
//!                     └──> leaf b <──┐       nobody reads it. Only the entries of a and a' are compared.
//!   after ───> root' ─┬──> leaf a'   │
//!                     └──────────────┘
//! ```
//! Each write changes a number in its key's directory entry, the *revision*, so the trees of large collections need not
//! be read. Keys are identified by their [order](crate::transaction::key_order), the hash by which the directory sorts
//! them. Several keys may share an order.
//!
//! The keys that are new in the log count too. So do those that the checkpoint has only moved to the directory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use dkvs_core::register::Value;
use dkvs_proto::page::{Child, DIRECTORY_LEVEL, Descriptor, Page, PageId, key_of};

use super::attempt_pages::AttemptPages;
use super::bundle_prefetch::{BundlePrefetch, younger_pages};
use super::miss::Miss;
use crate::collections::bundle::entry::{ABSENT_REVISION, KeyRecord};
use crate::collections::bundle::log::Log;
use crate::collections::bundle::log::record::LAP;
use crate::tree::{FILL_MAX, PageMap, PageSource, Pager};

/// Limits on the bytes of pages that one comparison reads, and that are kept for later comparisons.
const COMPARED_LEN_MAX: usize = 2 << 20;
const KEPT_LEN_MAX: usize = 4 << 20;

/// Compares each version of a bundle with the one before.
#[derive(Debug, Default)]
pub struct BundleComparer {
    /// The pages of the last version that comparisons have read. A cache drops a page once a commit replaces it, which
    /// is just when it is needed here.
    kept: PageMap,
    kept_len: usize,
    /// The log of the last version, whose head a cache drops in the same way.
    log: Option<Log>,
}

/// One version during a comparison.
struct Side {
    log: Option<Log>,
    /// The subtrees that may differ and are not read yet, each with the orders that it covers.
    open: BTreeMap<PageId, RangeInclusive<u64>>,
    read: Vec<Page>,
}

impl BundleComparer {
    /// The orders of the keys that may have been written or deleted, or `None` if that takes too many pages. It looks
    /// only at the ranges of orders that `is_wanted` accepts.
    ///
    /// # Errors
    /// If a page is missing.
    pub fn changed_keys(
        &mut self,
        before: Option<&Value>,
        after: Option<&Value>,
        is_wanted: impl Fn(RangeInclusive<u64>) -> bool,
        source: &AttemptPages,
    ) -> Result<Option<BTreeSet<u64>>, Miss> {
        let Some([old, new]) = self.read(before, after, &is_wanted, source)? else { return Ok(None) };
        let old_entries = old.entries(&is_wanted);
        let new_entries = new.entries(&is_wanted);
        let mut changed =
            Log::differences(old.log.as_ref(), new.log.as_ref(), |order| is_wanted(order..=order));
        changed.extend(old_entries.symmetric_difference(&new_entries).map(|entry| key_of(entry)));
        Ok(Some(changed))
    }

    /// The names of all keys that were written or deleted, or `None` if that takes too many pages. A key that is absent
    /// from both versions is found only while the log has its changes.
    ///
    /// # Errors
    /// If a page is missing.
    pub fn written_names(
        &mut self,
        before: Option<&Value>,
        after: Option<&Value>,
        source: &AttemptPages,
    ) -> Result<Option<BTreeSet<Bytes>>, Miss> {
        let has_keys = |orders: RangeInclusive<u64>| *orders.start() < LAP;
        let Some([old, new]) = self.read(before, after, has_keys, source)? else { return Ok(None) };
        let old_entries = old.entries(has_keys);
        let new_entries = new.entries(has_keys);
        let old_stored = revisions_in(old_entries.difference(&new_entries));
        let new_stored = revisions_in(new_entries.difference(&old_entries));
        let stored =
            old_stored.keys().chain(new_stored.keys()).map(|name| (Bytes::copy_from_slice(name), false));
        let names = Log::differing_names(old.log.as_ref(), new.log.as_ref()).into_iter().chain(stored);
        // A key that the checkpoint has only moved keeps its revision.
        let has_changed = |name: &[u8]| old.revision(name, &old_stored) != new.revision(name, &new_stored);
        let written = names.filter(|(name, is_written)| *is_written || has_changed(name));
        Ok(Some(written.map(|(name, _)| name).collect()))
    }

    /// Reads the logs of both versions, and the wanted pages in which their directories differ.
    fn read(
        &mut self,
        before: Option<&Value>,
        after: Option<&Value>,
        is_wanted: impl Fn(RangeInclusive<u64>) -> bool,
        source: &AttemptPages,
    ) -> Result<Option<[Side; 2]>, Miss> {
        let pager = Pager::new(source, source.limits, source.ids);
        let [old_root, new_root] = [before, after].map(|bundle| Some(Descriptor::of(bundle?)?.root));
        let open = |root: Option<Child>| match (root, &self.log) {
            (Some(root), Some(log)) if root.id == log.head() => Ok(Some(log.clone())),
            _ => source.open_log(root, &pager),
        };
        let (Ok(old_log), Ok(new_log)) = (open(old_root), open(new_root)) else {
            let missing = Vec::from_iter(pager.missing.take());
            return if missing.is_empty() { Ok(None) } else { Err(miss(before, after, missing)) };
        };
        let mut old = Side::new(old_root, old_log);
        let mut new = Side::new(new_root, new_log);
        let mut compared_len = 0;
        // Each iteration opens the highest remaining level: page ids sort parents before their children.
        while let Some(level) = old.open.keys().chain(new.open.keys()).min().map(|id| id.level()) {
            // A subtree that both versions share cannot differ.
            old.open.retain(|id, _| new.open.remove(id).is_none());
            let mut missing = Vec::new();
            for side in [&mut old, &mut new] {
                for (id, orders) in side.take_level(level).filter(|(_, orders)| is_wanted(orders.clone())) {
                    let page = self.kept.page(id).or_else(|| source.page(id));
                    compared_len += page.as_ref().map_or(FILL_MAX, |page| page.bytes().len());
                    if compared_len > COMPARED_LEN_MAX {
                        return Ok(None);
                    }
                    match page {
                        Some(page) => side.add(page, *orders.end()),
                        None => missing.push(id),
                    }
                }
            }
            if !missing.is_empty() {
                return Err(miss(before, after, missing));
            }
        }
        self.keep(&old.read, new.read.clone());
        self.log.clone_from(&new.log);
        Ok(Some([old, new]))
    }

    fn keep(&mut self, replaced: &[Page], added: Vec<Page>) {
        for page in replaced.iter().filter_map(|page| self.kept.remove(&page.id())) {
            self.kept_len -= page.bytes().len();
        }
        // A page that is replaced while none of its keys is wanted is never removed above, so only this reset frees it.
        if self.kept_len > KEPT_LEN_MAX - COMPARED_LEN_MAX {
            *self = Self::default();
        }
        for page in added {
            let len = page.bytes().len();
            if self.kept.insert(page.id(), page).is_none() {
                self.kept_len += len;
            }
        }
    }
}

impl Side {
    fn new(root: Option<Child>, log: Option<Log>) -> Self {
        let directory = log.as_ref().map_or(root, Log::directory);
        let open = directory.map(|root| (root.id, 0..=u64::MAX));
        Self { log, open: open.into_iter().collect(), read: Vec::new() }
    }

    /// The revision of a key, if it is pending or among those of the directory that are `stored`.
    fn revision(&self, name: &[u8], stored: &BTreeMap<&[u8], u64>) -> u64 {
        let revision = match self.log.as_ref().and_then(|log| log.find(name)) {
            Some(pending) => pending.record.map(|record| record.revision),
            None => stored.get(name).copied(),
        };
        revision.unwrap_or(ABSENT_REVISION)
    }

    fn take_level(&mut self, level: u8) -> impl Iterator<Item = (PageId, RangeInclusive<u64>)> + use<> {
        let (taken, lower): (BTreeMap<_, _>, _) =
            std::mem::take(&mut self.open).into_iter().partition(|(id, _)| id.level() == level);
        self.open = lower;
        taken.into_iter()
    }

    /// Keys with the same order may lie on both sides of a border, so the ranges of neighbors overlap there.
    fn add(&mut self, page: Page, last_order: u64) {
        let ends = page.subtrees().skip(1).map(|next| next.key).chain([last_order]);
        self.open
            .extend(page.subtrees().zip(ends).map(|(child, end)| (child.id, child.key..=end.max(child.key))));
        self.read.push(page);
    }

    fn entries(&self, is_wanted: impl Fn(RangeInclusive<u64>) -> bool) -> BTreeSet<&[u8]> {
        let leaves = self.read.iter().filter(|page| page.id().level() == DIRECTORY_LEVEL);
        leaves.flat_map(Page::entries).filter(|entry| is_wanted(key_of(entry)..=key_of(entry))).collect()
    }
}

fn revisions_in<'a>(entries: impl Iterator<Item = &'a &'a [u8]>) -> BTreeMap<&'a [u8], u64> {
    entries
        .filter_map(|entry| KeyRecord::split(entry))
        .map(|(name, record, _)| (name, record.revision))
        .collect()
}

/// The request for missing pages. If the new root is among them, it asks the owner for the other new pages too.
fn miss(before: Option<&Value>, after: Option<&Value>, ids: Vec<PageId>) -> Miss {
    if let Some(known) = Descriptor::root_of(before)
        && let Some((snapshot, root)) = after.zip(Descriptor::root_of(after))
        && ids.contains(&root)
    {
        return Miss { ids, ..younger_pages(snapshot, root, known) };
    }
    BundlePrefetch::default().into_miss(after.cloned(), ids)
}
