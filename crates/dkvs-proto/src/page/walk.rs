//! Visits the pages of a tree so that children are stored before their parents.

use std::collections::BTreeMap;

use super::{Page, PageId};

/// Most child pages in one fetch.
const FETCH_IDS_MAX: usize = 256;

/// Fetches a tree from the top down, and stores it from the bottom up. It holds one batch of pages for each level.
#[derive(Debug)]
pub struct Walk(Vec<WalkStep>);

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
        Self(vec![WalkStep::Fetch(vec![root])])
    }

    /// The next action; `None` once the root is stored.
    pub fn step(&mut self) -> Option<WalkStep> {
        self.0.pop()
    }

    /// Moves the ids of the following fetches into `ids`, until it has about `count`, or the next action is not a
    /// fetch.
    #[doc(hidden)]
    pub fn fetch_more(&mut self, ids: &mut Vec<PageId>, count: usize) {
        while ids.len() < count
            && let Some(WalkStep::Fetch(more)) = self.0.pop_if(|action| matches!(action, WalkStep::Fetch(_)))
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
            self.0.push(WalkStep::Fetch(wanted));
        }
        let children: Vec<_> = pages.iter().flat_map(Page::children).map(|child| child.id).collect();
        self.0.push(WalkStep::Store(pages));
        self.0.extend(children.rchunks(FETCH_IDS_MAX).map(|ids| WalkStep::Fetch(ids.to_vec())));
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
