//! Finds keys in a bundle's tree, and writes the changed ones back with one *splice*, which copies each touched page
//! once.
//!
//! The tree searches by the first eight bytes of an entry, its *tree key*. Several names may share one. After the keys
//! come the *timelines*, which list the keys that have an expiry, the earliest first.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::Value;
use dkvs_proto::page::{Child, DIRECTORY_LEVEL, key_of};

use super::entry::{KeyRecord, Timeline, order};
use crate::collections::partition_point;
use crate::error::CommandError;
use crate::tree::{PageLimits, Pager, Splice, Tree, build_from};

/// Expired keys are removed in *chunks*, because removing them reads them. A chunk has as many keys as a page may have
/// entries, or this many bytes.
pub(super) const CHUNK_LEN: usize = 1 << 20;

pub(crate) struct Directory<'a> {
    pub(crate) tree: Tree<'a>,
}

/// The first keys on a timeline that are *due*: their expiry has passed, or they must be evicted.
#[derive(Default)]
pub(crate) struct DueKeys {
    pub(crate) names: Vec<Bytes>,
    /// Whether further ones are due.
    pub(crate) has_more: bool,
}

/// The keys that a batch of transactions has looked up, by name.
pub(crate) type TouchedKeys = BTreeMap<Bytes, TouchedKey>;

#[derive(Clone, Default)]
pub(crate) struct TouchedKey {
    /// The key's record, with the attempt's changes so far.
    pub(crate) record: Option<KeyRecord>,
    /// The number of the transaction that has written it last, if any has.
    pub(crate) written_in: Option<usize>,
    /// The position of the key's entry in the tree. For an absent key, the empty range where the entry belongs.
    positions: Range<usize>,
    /// The tree key of its expiry's entry in the tree.
    stored_expiry: Option<u64>,
}

impl TouchedKey {
    pub(crate) fn value(&self) -> Option<&Value> {
        self.record.as_ref().map(|record| &record.value)
    }
}

impl<'a> Directory<'a> {
    pub(crate) fn new(root: Child, pager: &'a Pager<'a>) -> Self {
        Self { tree: Tree::new(root, pager) }
    }

    pub(crate) fn look_up(&self, name: &[u8]) -> Result<TouchedKey, CommandError> {
        let (position, entry) = self.find(order(name), name);
        let decode =
            |entry| KeyRecord::decode(entry).map(|(_, record)| record).ok_or(CommandError::Malformed);
        let record = entry.map(decode).transpose()?;
        Ok(TouchedKey {
            positions: position..position + usize::from(record.is_some()),
            stored_expiry: record.as_ref().and_then(KeyRecord::expiry_key),
            written_in: None,
            record,
        })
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

/// Writes the changed keys to the directory, and returns its new root. `None` if no entry is left.
pub(crate) fn write(
    root: Option<Child>,
    touched: &TouchedKeys,
    pager: &Pager<'_>,
) -> Result<Option<Child>, CommandError> {
    let directory = root.map(|root| Directory::new(root, pager));
    let place = |key, name| directory.as_ref().map_or(0, |directory| directory.find(key, name).0);
    let mut splice = Splice { removed: Vec::new(), added: Vec::new() };
    for (name, key) in touched.iter().filter(|(_, key)| key.written_in.is_some()) {
        let record = key.record.as_ref();
        splice.removed.push(key.positions.clone());
        splice.added.extend(record.map(|record| (key.positions.start, record.encode(name))));
        if record.and_then(KeyRecord::expiry_key) != key.stored_expiry {
            splice.removed.extend(key.stored_expiry.map(|old| place(old, name)).map(|at| at..at + 1));
            let new = record.and_then(|record| record.encode_expiry(name));
            splice.added.extend(new.map(|entry| (place(key_of(&entry), name), entry)));
        }
    }
    // The entries were added in the order of their names, which this stable sort keeps among equal tree keys.
    splice.added.sort_by_key(|(_, entry)| key_of(entry));
    match &directory {
        Some(directory) => splice.apply(&directory.tree, pager.size_limits.change_len_max),
        None => Ok(build_from(DIRECTORY_LEVEL, splice.added.into_iter().map(|(_, entry)| entry), pager)),
    }
}
