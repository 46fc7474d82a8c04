//! Visits the pages of a tree so that children are stored before their parents.

use std::collections::BTreeMap;
use std::mem::take;

use super::{Page, PageId, total_len};

/// Most child pages in one fetch.
const FETCH_IDS_MAX: usize = 256;

/// Fetches a tree from the top down, and stores it from the bottom up.
///
/// The pages of a level lie on the disk in the order of their ids, which random writes make unrelated to their order in
/// the tree. So a walk may *gather* many parents before it descends, and then asks for all their children in that
/// order.
#[derive(Debug)]
pub struct Walk {
    /// The steps that follow, the last one first.
    steps: Vec<WalkStep>,
    /// Fetched pages without children. They are stored next.
    childless: Vec<Page>,
    /// The gathered parents, in the batches in which they were fetched.
    parents: Vec<Vec<Page>>,
    parents_len: usize,
    parents_len_max: usize,
}

/// What the caller of a [`Walk`] does next.
#[derive(Debug)]
pub enum WalkStep {
    /// Fetch the listed pages that the destination lacks, and report them with [`Walk::fetched`].
    Fetch(Vec<PageId>),
    /// Store these pages. The destination has all their children.
    Store(Vec<Page>),
}

impl Walk {
    /// A walk over the tree below `root`.
    #[must_use]
    pub fn new(root: PageId) -> Self {
        let steps = vec![WalkStep::Fetch(vec![root])];
        Self { steps, childless: Vec::new(), parents: Vec::new(), parents_len: 0, parents_len_max: 0 }
    }

    /// Lets the walk gather about `len` bytes of parents in each level. Without that, it holds one batch for each.
    pub fn gather(&mut self, len: usize) {
        self.parents_len_max = len;
    }

    /// The next action; `None` once the root is stored.
    pub fn step(&mut self) -> Option<WalkStep> {
        if !self.childless.is_empty() {
            return Some(WalkStep::Store(take(&mut self.childless)));
        }
        let has_more_parents = matches!(self.steps.last(), Some(WalkStep::Fetch(_)));
        if !self.parents.is_empty() && (self.parents_len >= self.parents_len_max || !has_more_parents) {
            self.descend();
        }
        self.steps.pop()
    }

    fn descend(&mut self) {
        let parents = take(&mut self.parents);
        self.parents_len = 0;
        let mut children =
            Vec::from_iter(parents.iter().flatten().flat_map(Page::children).map(|child| child.id));
        children.sort_unstable();
        self.steps.extend(parents.into_iter().map(WalkStep::Store));
        self.steps.extend(children.rchunks(FETCH_IDS_MAX).map(|ids| WalkStep::Fetch(ids.to_vec())));
    }

    /// Moves the ids of the following fetches into `ids`, until it has about `count`, or the next action is not a
    /// fetch.
    pub fn fetch_more(&mut self, ids: &mut Vec<PageId>, count: usize) {
        while ids.len() < count
            && let Some(WalkStep::Fetch(more)) =
                self.steps.pop_if(|action| matches!(action, WalkStep::Fetch(_)))
        {
            ids.extend(more);
        }
    }

    /// Reports the `pages` that were fetched of the `wanted` ones. The rest are requested again in a later action.
    pub fn fetched(&mut self, mut wanted: Vec<PageId>, pages: Vec<Page>) {
        let mut fetched: Vec<_> = pages.iter().map(Page::id).collect();
        fetched.sort_unstable();
        wanted.retain(|id| fetched.binary_search(id).is_err());
        if !wanted.is_empty() {
            self.steps.push(WalkStep::Fetch(wanted));
        }
        let parents;
        (parents, self.childless) = pages.into_iter().partition(|page| page.children().next().is_some());
        if !parents.is_empty() {
            self.parents_len += total_len(&parents);
            self.parents.push(parents);
        }
    }
}

/// Removes from `pages` and returns those that are reachable from `root` through `pages` alone, children first.
pub fn reachable(root: PageId, pages: &mut BTreeMap<PageId, Page>) -> Vec<Page> {
    let mut found = Vec::new();
    let mut open = Vec::from_iter(pages.remove(&root));
    while let Some(page) = open.pop() {
        open.extend(page.children().filter_map(|child| pages.remove(&child.id)));
        found.push(page);
    }
    found.reverse();
    found
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::page::PageIds;

    /// A tree whose 1,024 leaves were made in another order than they have in it, as after random writes.
    fn scattered_tree() -> (PageId, BTreeMap<PageId, Page>) {
        let mut ids = PageIds::default();
        let made = Vec::from_iter((0..1_024).map(|_| Page::new(ids.next(0), &[b"an entry"])));
        let mut level = Vec::from_iter((0..1_024).map(|place| made[place * 389 % 1_024].clone()));
        let mut all = level.clone();
        while level.len() > 1 {
            let mut parent = |children: &[Page]| {
                let entries = Vec::from_iter(children.iter().map(|child| child.as_child().encode()));
                Page::new(ids.next(children[0].id().level() + 1), &entries)
            };
            level = level.chunks(32).map(&mut parent).collect();
            all.extend(level.clone());
        }
        (level[0].id(), all.into_iter().map(|page| (page.id(), page)).collect())
    }

    /// The leaves in the order of their fetches, from a source that sends four pages at a time.
    fn fetched_leaves(gathered_len: usize) -> Vec<PageId> {
        let (root, tree) = scattered_tree();
        let mut walk = Walk::new(root);
        walk.gather(gathered_len);
        let mut fetched = Vec::new();
        let mut stored = BTreeSet::new();
        while let Some(step) = walk.step() {
            match step {
                WalkStep::Fetch(ids) => {
                    let pages = Vec::from_iter(ids.iter().take(4).map(|id| tree[id].clone()));
                    fetched.extend(pages.iter().map(Page::id).filter(|id| id.is_leaf()));
                    walk.fetched(ids, pages);
                }
                WalkStep::Store(pages) => {
                    assert!(pages.iter().flat_map(Page::children).all(|child| stored.contains(&child.id)));
                    stored.extend(pages.iter().map(Page::id));
                }
            }
        }
        assert!(stored.iter().eq(tree.keys()));
        fetched
    }

    #[test]
    fn a_walk_passes_over_the_disk_once_for_each_set_of_parents_that_it_may_gather() {
        let passes = |len| fetched_leaves(len).chunk_by(|before, after| before < after).count();
        assert_eq!([0, 16 << 10, usize::MAX].map(passes), [8, 2, 1]);
    }
}
