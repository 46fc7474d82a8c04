//! A *splice* removes and adds entries of a [tree](super::read) by copying: it writes the touched leaves and the paths
//! to them, each once.
//!
//! A subtree that is removed as a whole is not even read, nor is a long entry that only gets a neighbor. A page that
//! overflows is split evenly, and one that becomes sparse joins its right neighbor.

use std::borrow::Cow;
use std::ops::Range;

use dkvs_proto::page::{Child, ENTRY_OVERHEAD, Page, PageId, is_leaf_level, key_of};

use super::limits::SHRINKING_LEN_MAX;
use super::pager::Pager;
use super::read::{Branch, FILL_MAX, Node, Tree, covers, overlap};
use crate::error::CommandError;

/// A new tree's entries are packed in groups of this many, so that they need not all be in memory.
const BUILD_BATCH_LEN: usize = 4_096;

/// Limit on the bytes of entries in a *wide* leaf.
const WIDE_FILL_MAX: usize = 8_000;

type Entries<'a> = Vec<Cow<'a, [u8]>>;

/// Changes to a tree. All positions are those of the old tree.
pub(crate) struct Splice {
    /// The ranges to remove, in any order. They may overlap.
    pub(crate) removed: Vec<Range<usize>>,
    /// The entries to add, each before its position. Entries with the same position keep their order.
    pub(crate) added: Vec<(usize, Vec<u8>)>,
}

/// A splice on its way through the tree, from left to right.
struct Rewrite<'a> {
    tree: &'a Tree<'a>,
    removed: &'a [Range<usize>],
    added: &'a [(usize, Vec<u8>)],
    /// The splice is too large once the pager's new pages have more bytes.
    made_len_max: usize,
    wide_keys: Range<u64>,
}

impl Splice {
    /// Applies the splice, and returns the new root, which is the old one if no entry differs. `None` if no entry is
    /// left. Fails once it has made `len_max` bytes of pages.
    pub(crate) fn apply(self, tree: &Tree<'_>, len_max: usize) -> Result<Option<Child>, CommandError> {
        self.apply_widening(tree, len_max, 0..0)
    }

    /// Like [`apply`](Self::apply), but adjacent changed leaves with these keys join into wide ones. That pays if the
    /// changes are dense, because each page has a fixed cost. Any other splice splits the wide leaves that it changes.
    pub(crate) fn apply_widening(
        mut self,
        tree: &Tree<'_>,
        len_max: usize,
        wide_keys: Range<u64>,
    ) -> Result<Option<Child>, CommandError> {
        tree.pager.check()?;
        self.removed.retain(|removed| !removed.is_empty());
        self.removed.sort_unstable_by_key(|removed| removed.start);
        self.added.sort_by_key(|(position, _)| *position);
        let made_len_max = tree.pager.made_len.get().saturating_add(len_max);
        let mut rewrite =
            Rewrite { tree, removed: &self.removed, added: &self.added, made_len_max, wide_keys };
        let entries = tree.top().and_then(|top| rewrite.node(top, 0));
        tree.pager.check()?;
        let Some(entries) = entries else { return Ok(Some(tree.root)) };
        let root = root(tree.root.id.level(), entries, tree.pager);
        tree.pager.check()?;
        Ok(root)
    }
}

/// Makes a tree of entries. `None` if there are none.
pub(crate) fn build<'e>(
    entries: impl Iterator<Item: Into<Cow<'e, [u8]>>>,
    pager: &Pager<'_>,
) -> Option<Child> {
    build_from(0, entries, pager)
}

/// Like [`build`], with leaves of this level. The level distinguishes a bundle's directory from a collection.
pub(crate) fn build_from<'e>(
    level: u8,
    mut entries: impl Iterator<Item: Into<Cow<'e, [u8]>>>,
    pager: &Pager<'_>,
) -> Option<Child> {
    let mut leaves = Entries::new();
    loop {
        let mut batch: Entries<'_> = entries.by_ref().take(BUILD_BATCH_LEN).map(Into::into).collect();
        if pager.is_stopped() {
            return None;
        } else if batch.is_empty() {
            return root(level + 1, leaves, pager);
        }
        pack(level, &mut batch, &mut leaves, pager);
    }
}

/// Copies a collection's tree to new pages, one path at a time. After a miss it still records the other missing pages.
pub(crate) fn copy(id: PageId, parent: Option<&Page>, pager: &Pager<'_>) -> Option<Child> {
    let page = pager.read_below(parent, id).filter(|_| !pager.is_stopped())?;
    if id.is_leaf() {
        return Some(pager.make(id.level(), &Vec::from_iter(page.entries())));
    }
    let children = Vec::from_iter(page.subtrees().map(|child| copy(child.id, Some(&page), pager)));
    let entries: Vec<_> =
        children.into_iter().map(|child| child.map(Child::encode)).collect::<Option<_>>()?;
    Some(pager.make(id.level(), &entries))
}

/// Adds entries at the end of a tree, and returns the new root.
pub(crate) fn append(
    mut root: Child,
    mut entries: impl Iterator<Item = Vec<u8>>,
    pager: &Pager<'_>,
) -> Result<Child, CommandError> {
    loop {
        let added: Vec<_> = entries.by_ref().take(BUILD_BATCH_LEN).map(|entry| (root.count, entry)).collect();
        if added.is_empty() {
            return Ok(root);
        }
        let splice = Splice { removed: Vec::new(), added };
        root = splice.apply(&Tree::new(root, pager), SHRINKING_LEN_MAX)?.ok_or(CommandError::Malformed)?;
    }
}

impl<'a> Rewrite<'a> {
    /// The new entries of a node whose first position is `start`. `None` if they are the old ones.
    fn node<'n>(&mut self, node: &'n Node, start: usize) -> Option<Entries<'n>>
    where
        'a: 'n,
    {
        let entries = if node.is_leaf() { self.leaf(node, start) } else { self.inner(node, start) };
        let is_same = entries.len() == node.page.count()
            && entries.iter().map(|entry| &**entry).eq(node.page.entries());
        if is_same { None } else { Some(entries) }
    }

    fn leaf<'n>(&mut self, leaf: &'n Node, start: usize) -> Entries<'n>
    where
        'a: 'n,
    {
        let mut entries = Entries::with_capacity(leaf.page.count() + 1);
        for (entry, position) in leaf.page.entries().zip(start..) {
            self.add_until(position, &mut entries);
            if !self.next_removal(position).is_some_and(|removed| removed.contains(&position)) {
                entries.push(entry.into());
            }
        }
        if start + leaf.page.count() == self.tree.root.count {
            self.add_until(usize::MAX, &mut entries);
        }
        entries
    }

    fn inner<'n>(&mut self, node: &'n Node, start: usize) -> Entries<'n>
    where
        'a: 'n,
    {
        let tree = self.tree;
        let level_below = node.page.id().level() - 1;
        let mut entries = Entries::with_capacity(node.page.count() + 1);
        // The entries of adjacent children that have changed. They are packed into new pages together.
        let mut loose = Entries::new();
        for (branch, entry) in node.branches(start).zip(node.page.entries()) {
            let positions = &branch.positions;
            let is_last = positions.end == tree.root.count;
            let gains = self.added.first().is_some_and(|(position, _)| *position < positions.end || is_last);
            let removal = self.next_removal(positions.start).filter(|removed| overlap(removed, positions));
            if !gains && removal.is_some_and(|removed| covers(removed, positions)) {
                continue;
            }
            if gains && removal.is_none() && branch.is_long_entry() {
                // No other entry fits a long entry's page, so that page is reused instead of copied.
                self.add_until(positions.start, &mut loose);
                self.pack(level_below, &mut loose, &mut entries);
                entries.push(entry.into());
                if is_last {
                    self.add_until(usize::MAX, &mut loose);
                }
                continue;
            }
            if (gains || removal.is_some())
                && let Some(changed) = self.branch(node, &branch)
            {
                if loose.is_empty() {
                    loose = changed;
                } else {
                    loose.extend(changed);
                }
                continue;
            }
            if !loose.is_empty() {
                // Too few changed entries for a page of their own join those of their right neighbor.
                if is_sparse(&loose, tree.pager)
                    && !branch.is_long_entry()
                    && let Some(neighbor) = tree.child(node, &branch)
                {
                    loose.extend(neighbor.page.entries().map(Cow::Borrowed));
                    continue;
                }
                self.pack(level_below, &mut loose, &mut entries);
            }
            // This child is unchanged, so the old and the new tree share it.
            entries.push(entry.into());
        }
        self.pack(level_below, &mut loose, &mut entries);
        entries
    }

    fn pack(&self, level: u8, entries: &mut Entries<'_>, parent: &mut Entries<'_>) {
        let is_wide =
            is_leaf_level(level) && entries.last().is_some_and(|last| self.wide_keys.contains(&key_of(last)));
        pack_within(if is_wide { WIDE_FILL_MAX } else { FILL_MAX }, level, entries, parent, self.tree.pager);
    }

    /// The new entries of a child, as [`node`](Self::node) returns them.
    fn branch<'n>(&mut self, parent: &'n Node, branch: &Branch) -> Option<Entries<'n>>
    where
        'a: 'n,
    {
        let tree = self.tree;
        if tree.pager.made_len.get() > self.made_len_max {
            tree.pager.stop(CommandError::ChangeTooLarge);
        }
        // A detached branch is read through a copy of its parent, so that its pages are freed afterwards. Leaves are
        // not detached, but freed with their parent, so that their entries need no copies.
        if !branch.child.id.is_leaf()
            && let Some(detached) = tree.detach(parent, branch)
        {
            let entries = self.child(&detached, branch)?;
            return Some(entries.into_iter().map(|entry| entry.into_owned().into()).collect());
        }
        self.child(parent, branch)
    }

    fn child<'n>(&mut self, parent: &'n Node, branch: &Branch) -> Option<Entries<'n>>
    where
        'a: 'n,
    {
        if !self.tree.pager.is_stopped()
            && let Some(child) = self.tree.child(parent, branch)
        {
            return self.node(child, branch.positions.start);
        }
        // The result will be discarded. The splice continues only to find the other missing pages.
        self.add_until(branch.positions.end.saturating_sub(1), &mut Entries::new());
        None
    }

    fn add_until<'n>(&mut self, position: usize, entries: &mut Entries<'n>)
    where
        'a: 'n,
    {
        while let [(before, entry), rest @ ..] = self.added
            && *before <= position
        {
            entries.push(entry.into());
            self.added = rest;
        }
    }

    /// The first removal that ends after `position`.
    fn next_removal(&mut self, position: usize) -> Option<&'a Range<usize>> {
        while let [removed, rest @ ..] = self.removed
            && removed.end <= position
        {
            self.removed = rest;
        }
        self.removed.first()
    }
}

/// The root above the entries of one level. A root with a single child is replaced by that child.
fn root(mut level: u8, mut entries: Entries<'_>, pager: &Pager<'_>) -> Option<Child> {
    while is_leaf_level(level) || entries.len() > 1 {
        let mut parents = Entries::new();
        pack(level, &mut entries, &mut parents, pager);
        entries = parents;
        let Some(above) = level.checked_add(1) else {
            pager.fail(CommandError::Malformed);
            return None;
        };
        level = above;
    }
    let mut root = Child::decode(entries.first()?)?;
    while !root.id.is_leaf()
        && let Some(page) = pager.read(root.id).filter(|page| page.count() == 1)
    {
        root = page.children().next()?;
    }
    Some(root)
}

/// Moves entries into pages of about equal length, and adds those to `parent`.
pub(super) fn pack(level: u8, entries: &mut Entries<'_>, parent: &mut Entries<'_>, pager: &Pager<'_>) {
    pack_within(FILL_MAX, level, entries, parent, pager);
}

fn pack_within(
    fill_max: usize,
    level: u8,
    entries: &mut Entries<'_>,
    parent: &mut Entries<'_>,
    pager: &Pager<'_>,
) {
    let mut rest = &entries[..];
    let mut rest_len = fill(rest);
    while !rest.is_empty() && !pager.is_stopped() {
        let target = rest_len / rest_len.div_ceil(fill_max);
        let mut count = 0;
        let mut len = 0;
        for entry in rest.iter().take(rest.len().div_ceil(rest.len().div_ceil(pager.limits.entries_max))) {
            let longer = len + entry.len() + ENTRY_OVERHEAD;
            if count > 0 && (len >= target || longer > fill_max) {
                break;
            }
            count += 1;
            len = longer;
        }
        parent.push(pager.make(level, &rest[..count]).encode().into());
        rest = &rest[count..];
        rest_len -= len;
    }
    entries.clear();
}

fn is_sparse(entries: &[Cow<'_, [u8]>], pager: &Pager<'_>) -> bool {
    fill(entries) < FILL_MAX / 4 && 2 * entries.len() < pager.limits.entries_max
}

fn fill(entries: &[Cow<'_, [u8]>]) -> usize {
    entries.iter().map(|entry| entry.len() + ENTRY_OVERHEAD).sum()
}
