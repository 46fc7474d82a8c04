//! Finds keys in a bundle's tree, and writes the changed ones back with one *splice*, which copies each touched page
//! once.
//!
//! The tree searches by the first eight bytes of an entry, its *tree key*. Several names may share one. After the keys
//! come the *timelines*, which list the keys that have an expiry, the earliest first.

use std::ops::Range;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_proto::page::{Child, DIRECTORY_LEVEL, Page, PageId, key_of};

use super::entry::{KeyRecord, Timeline, order};
use crate::collections::partition_point;
use crate::error::CommandError;
use crate::tree::{PageLimits, Pager, Splice, Tree, build_from};

/// Expired keys are removed in *chunks*, because removing them reads them. A chunk has as many keys as a page may have
/// entries, or this many bytes.
pub(crate) const CHUNK_LEN: usize = 1 << 20;

/// A write is *dense* if it replaces a key for each this many bytes. Leaves that are wide already need fewer keys, so
/// that a steady load does not join and split them in turn.
const DENSE_SPACING_MAX: usize = 1_500;
const WIDE_SPACING_MAX: usize = 6_000;

/// Fewer keys say too little about the load.
const DENSE_COUNT_MIN: usize = 16;

pub(crate) struct Directory<'a> {
    pub(crate) tree: Tree<'a>,
}

/// The first keys on a timeline that are *due*: their expiry has passed.
#[derive(Default)]
pub(crate) struct DueKeys {
    pub(crate) names: Vec<Bytes>,
    /// Whether further ones are due.
    pub(crate) has_more: bool,
}

impl<'a> Directory<'a> {
    pub(crate) fn new(root: Child, pager: &'a Pager<'a>) -> Self {
        Self { tree: Tree::new(root, pager) }
    }

    /// A key's record. After a page miss the key seems absent.
    pub(crate) fn look_up(&self, name: &[u8]) -> Result<Option<KeyRecord>, CommandError> {
        let Tree { root, pager, .. } = self.tree;
        let missing_before = pager.missing.borrow().len();
        if let Some(record) = look_up_quickly(root, name, |parent, id| pager.read_below(parent, id)) {
            return Ok(record);
        }
        // Only the first miss needs its position, for reading ahead.
        if missing_before > 0 && pager.missing.borrow().len() > missing_before {
            return Ok(None);
        }
        let decode =
            |entry| KeyRecord::decode(entry).map(|(_, record)| record).ok_or(CommandError::Malformed);
        self.find(order(name), name).1.map(decode).transpose()
    }

    /// The first position whose tree key is at least this.
    pub(crate) fn seek(&self, key: u64) -> usize {
        self.tree.seek(&(0..self.tree.root.count), key)
    }

    /// The position after the last key.
    pub(crate) fn keys_end(&self) -> usize {
        self.seek(Timeline::Values.key(0))
    }

    /// The positions of the expiries before `time`.
    pub(crate) fn due(&self, timeline: Timeline, time: WallMs) -> Range<usize> {
        self.seek(timeline.key(0))..self.seek(timeline.key(time))
    }

    /// The first chunks of the keys on a timeline that expire before `time`.
    pub(crate) fn first_due(&self, timeline: Timeline, time: WallMs, chunks: usize) -> DueKeys {
        let due = self.due(timeline, time);
        // With a page missing, the positions are wrong, and would request pages that are not needed.
        if self.tree.pager.has_fault() {
            return DueKeys::default();
        }
        let count = due.len().min(chunks * self.tree.pager.limits.entries_max);
        let mut names = Vec::new();
        let mut len = 0;
        for entry in self.tree.entries(&(due.start..due.start + count)) {
            let name = KeyRecord::name_in(entry);
            names.push(Bytes::copy_from_slice(name));
            let position = self.seek(order(name));
            len += self.tree.len_of(&(position..position + 1));
            if len > chunks * CHUNK_LEN {
                break;
            }
        }
        DueKeys { has_more: names.len() < due.len(), names }
    }

    /// Whether a write that replaces the keys at these positions is dense. New keys do not count, because a bulk load
    /// is no sign that dense writes will follow.
    fn is_dense(&self, replaced: &[usize]) -> bool {
        let Some((&first, &last)) = replaced.iter().min().zip(replaced.iter().max()) else { return false };
        // With a page missing, the positions are wrong, and would request pages that are not needed.
        if replaced.len() < DENSE_COUNT_MIN || self.tree.pager.has_fault() {
            return false;
        }
        let is_wide = self.tree.is_in_wide_leaf(replaced[replaced.len() / 2]);
        let spacing_max = if is_wide { WIDE_SPACING_MAX } else { DENSE_SPACING_MAX };
        !self.tree.is_longer(&(first..last), replaced.len() * spacing_max)
    }

    /// The position where this entry is or belongs, and the entry if it is there.
    pub(crate) fn find(&self, key: u64, name: &[u8]) -> (usize, Option<&[u8]>) {
        let (mut position, mut entry) = self.tree.find(&(0..self.tree.root.count), key);
        if entry.is_some_and(|entry| KeyRecord::name_in(entry) < name) {
            let end = self.seek(key.saturating_add(1));
            position =
                partition_point(position + 1..end, |at| KeyRecord::name_in(self.tree.entry(at)) < name);
            entry = if position < end { Some(self.tree.entry(position)) } else { None };
        }
        (position, entry.filter(|entry| KeyRecord::name_in(entry) == name))
    }
}

/// The number of chunks that `count` keys with `len` bytes in total fill.
pub(crate) fn chunks_of(count: usize, len: usize, limits: PageLimits) -> usize {
    count.div_ceil(limits.entries_max).max(len.div_ceil(CHUNK_LEN))
}

/// A key's record in the directory below `root`. `None` if `read` lacks a page, or the key may be in another leaf.
///
/// This repeats the descent of [`Tree`] for speed, since nearly each command pays for it. It neither counts positions
/// nor keeps its path, and so takes about a quarter of the instructions.
fn look_up_quickly(
    root: Child,
    name: &[u8],
    read: impl Fn(Option<&Page>, PageId) -> Option<Page>,
) -> Option<Option<KeyRecord>> {
    let key = order(name);
    let mut page = read(None, root.id)?;
    while !page.id().is_leaf() {
        let index = page.partition_point(|_, first| first <= key).saturating_sub(1);
        page = read(Some(&page), Child::decode(page.entry(index)?)?.id)?;
    }
    let later = (page.partition_point(|_, other| other < key)..).map_while(|index| page.entry(index));
    match later.take_while(|entry| key_of(entry) == key).find(|entry| KeyRecord::name_in(entry) == name) {
        Some(entry) => Some(Some(KeyRecord::decode(entry)?.1)),
        // Names with this hash may begin in an earlier leaf.
        None if key_of(page.entry(0)?) == key => None,
        None => Some(None),
    }
}

/// Writes or deletes these keys, and returns the directory's new root. `None` if no entry is left.
pub(crate) fn write(
    root: Option<Child>,
    keys: &[(&Bytes, Option<&KeyRecord>)],
    pager: &Pager<'_>,
) -> Result<Option<Child>, CommandError> {
    let directory = root.map(|root| Directory::new(root, pager));
    let find = |key, name| directory.as_ref().map_or((0, None), |directory| directory.find(key, name));
    let mut splice = Splice { removed: Vec::new(), added: Vec::new() };
    let mut replaced = Vec::new();
    for &(name, record) in keys {
        let (position, stored) = find(order(name), name);
        splice.removed.extend(stored.map(|_| position..position + 1));
        replaced.extend(stored.and(record).map(|_| position));
        splice.added.extend(record.map(|record| (position, record.encode(name))));
        let stored_expiry = stored.and_then(KeyRecord::split).and_then(|(_, stored, _)| stored.expiry_key());
        if record.and_then(KeyRecord::expiry_key) != stored_expiry {
            splice.removed.extend(stored_expiry.map(|old| find(old, name).0).map(|at| at..at + 1));
            let new = record.and_then(|record| record.encode_expiry(name));
            splice.added.extend(new.map(|entry| (find(key_of(&entry), name).0, entry)));
        }
    }
    splice.added.sort_by(|(_, a), (_, b)| {
        key_of(a).cmp(&key_of(b)).then_with(|| KeyRecord::name_in(a).cmp(KeyRecord::name_in(b)))
    });
    match &directory {
        Some(directory) => {
            // The timelines stay narrow, because the expiries of neighbors are scattered over them.
            let wide_end = if directory.is_dense(&replaced) { Timeline::Values.key(0) } else { 0 };
            splice.apply_widening(&directory.tree, pager.size_limits.change_len_max, 0..wide_end)
        }
        None => Ok(build_from(DIRECTORY_LEVEL, splice.added.into_iter().map(|(_, entry)| entry), pager)),
    }
}
