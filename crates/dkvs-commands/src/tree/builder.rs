//! Builds a tree from left to right, and hands its pages out as they become complete. It holds one batch of entries for
//! each level, whatever the size of the tree.

use std::borrow::Cow;

use dkvs_proto::page::{Child, DIRECTORY_LEVEL, ENTRY_OVERHEAD, Page, PageIds};

use super::limits::PageLimits;
use super::pager::Pager;
use super::source::PageMap;
use super::splice::pack;

/// A tree whose entries arrive in their order. The children of the pages in a batch are all in earlier batches.
#[derive(Debug)]
pub struct TreeBuilder {
    ids: PageIds,
    batch_len: usize,
    leaf_level: u8,
    /// The leaves' level comes first.
    levels: Vec<Level>,
    batches: Vec<Vec<Page>>,
}

/// The entries of one level that are in no page yet.
#[derive(Debug, Default)]
struct Level {
    entries: Vec<Cow<'static, [u8]>>,
    len: usize,
}

impl TreeBuilder {
    /// A batch ends after `batch_len` bytes, which must be enough for several children.
    #[must_use]
    pub fn new(ids: PageIds, batch_len: usize) -> Self {
        Self { ids, batch_len, leaf_level: 0, levels: Vec::new(), batches: Vec::new() }
    }

    /// Like [`new`](Self::new), for the directory of a bundle.
    #[must_use]
    pub fn for_directory(ids: PageIds, batch_len: usize) -> Self {
        Self { leaf_level: DIRECTORY_LEVEL, ..Self::new(ids, batch_len) }
    }

    /// Adds the next entry, and returns the batches that are complete. Mostly there are none.
    pub fn push(&mut self, entry: Vec<u8>) -> Vec<Vec<Page>> {
        self.add(0, entry.into());
        std::mem::take(&mut self.batches)
    }

    /// The root, and the remaining batches, of which the last has only the root. `None` if no entry was added.
    #[must_use]
    pub fn into_root(mut self) -> Option<(Child, Vec<Vec<Page>>)> {
        let mut level = 0;
        let root = loop {
            match &self.levels[usize::from(level)..] {
                [] => return None,
                [top] if level > 0 && top.entries.len() == 1 => break Child::decode(&top.entries[0])?,
                _ => self.end_batch(level),
            }
            level += 1;
        };
        Some((root, self.batches))
    }

    /// A full batch ends only when another entry follows. So no batch has the root before `into_root`.
    fn add(&mut self, level: u8, entry: Cow<'static, [u8]>) {
        match self.levels.get(usize::from(level)) {
            None => self.levels.push(Level::default()),
            Some(waiting) if waiting.len >= self.batch_len => self.end_batch(level),
            Some(_) => {}
        }
        let waiting = &mut self.levels[usize::from(level)];
        waiting.len += entry.len() + ENTRY_OVERHEAD;
        waiting.entries.push(entry);
    }

    fn end_batch(&mut self, level: u8) {
        let mut waiting = std::mem::take(&mut self.levels[usize::from(level)]);
        let stored = PageMap::new();
        let pager = Pager::new(&stored, PageLimits::default(), self.ids);
        let mut children = Vec::new();
        pack(self.leaf_level + level, &mut waiting.entries, &mut children, &pager);
        self.ids = pager.ids.get();
        self.batches.push(pager.made.take().into_values().collect());
        for child in children {
            self.add(level + 1, child);
        }
    }
}
