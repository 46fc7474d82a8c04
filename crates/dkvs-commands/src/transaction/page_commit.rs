//! A page commit ends a transaction on a large collection or a bundle. It carries the new pages, so no command runs
//! twice.
//!
//! ```text
//!   snapshot ──> root ──┬──> leaf a            new:      root', leaf a'
//!                       └──> leaf b <──┐       replaced: root, leaf a
//!   commit ────> root' ─┬──> leaf a'   │       kept:     leaf b, which is a child of a replaced page
//!                       └──────────────┘
//! ```
//! The *snapshot* is the value on which the transaction has run. Owners vote for the commit if they have that tree. So
//! the commit may reference only its own pages and those of that snapshot, and the proposer checks that. A page in a
//! client's cache may be on no disk.

use dkvs_core::register::Value;
use dkvs_proto::page::{Child, Descriptor, Page, PageId, reachable, total_len};
use dkvs_proto::wire;
use rustc_hash::{FxHashMap, FxHashSet};
use serde::{Deserialize, Serialize};

use crate::error::CommandError;
use crate::reply::Reply;
use crate::slot::{Slot, optional_value};
use crate::tree::{CHANGE_LEN_MAX, PageCache, PageMap, Pager, fits_proposal};

/// A new tree, as its difference from the register's present one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageCommit {
    /// The new descriptor, with its kind and its expiry.
    #[serde(with = "optional_value")]
    value: Option<Value>,
    #[serde(with = "wire::list")]
    pages: Vec<Page>,
    /// The pages of the snapshot that have children, and are not in the new tree, parents first.
    #[serde(with = "wire::list")]
    replaced: Vec<PageId>,
    /// The replaced pages without children. They are not sent, because only the client's cache needs them.
    #[serde(skip)]
    replaced_leaves: Vec<PageId>,
    /// Whether the pages exceed a proposal. It is not sent, because the proposer checks that itself.
    #[serde(skip)]
    is_too_large: bool,
}

impl PageCommit {
    /// The commit of an attempt that has led from `snapshot` to `value`. `None` if `value` has no pages.
    pub(super) fn of(
        snapshot: Option<&Value>,
        value: Value,
        mut made: PageMap,
        read: &PageMap,
    ) -> Option<Self> {
        let root = Descriptor::of(&value)?.root.id;
        let pages = reachable(root, &mut made);
        let children = pages.iter().flat_map(Page::children).map(|child| child.id);
        let named: FxHashSet<_> = children.chain([root]).collect();

        // The walk descends from the snapshot's root through the replaced pages, and stops at the kept ones. `read` has
        // all pages on that way: the transaction can know a kept page only from its parent, so it has read the whole
        // path to it.
        let mut replaced = Vec::new();
        let mut open = Vec::from_iter(Descriptor::root_of(snapshot));
        while let Some(id) = open.pop() {
            if !named.contains(&id)
                && let Some(page) = read.get(&id)
            {
                replaced.push(id);
                open.extend(page.children().map(|child| child.id));
            }
        }
        let (replaced, replaced_leaves) =
            replaced.into_iter().partition(|id| read[id].children().next().is_some());
        let is_too_large = !fits_proposal(pages.iter(), snapshot, Some(&value));
        Some(Self { value: Some(value), pages, replaced, replaced_leaves, is_too_large })
    }

    /// Whether the commit's pages are too large for any proposal.
    #[must_use]
    pub fn is_too_large(&self) -> bool {
        self.is_too_large
    }

    /// Frees the pages of an already encoded commit if they are too many for a cache. Returns whether it did.
    pub fn free_if_huge(&mut self) -> bool {
        let is_huge = self.carried_len() > CHANGE_LEN_MAX;
        if is_huge {
            self.pages = Vec::new();
        }
        is_huge
    }

    /// Brings a client's cache to the new tree, once that is decided.
    pub fn update_cache(&self, cache: &PageCache) {
        cache.remove(&self.replaced);
        cache.remove(&self.replaced_leaves);
        cache.insert(&self.pages);
    }

    pub(super) fn pages(&self) -> &[Page] {
        &self.pages
    }

    pub(crate) fn carried_len(&self) -> usize {
        total_len(&self.pages)
    }

    /// Runs the commit at the proposer, whose pager collects the pages for the owners.
    pub(crate) fn run(&self, slot: &mut Slot, pager: Option<&Pager<'_>>) -> Result<Reply, CommandError> {
        let (value, pager) = self.value.as_ref().zip(pager).ok_or(CommandError::Malformed)?;
        let mut descriptor = Descriptor::of(value).ok_or(CommandError::Malformed)?;
        let snapshot = slot.value.as_ref().and_then(Descriptor::of);
        pager.spend(self.carried_len());
        pager.check()?;
        if !self.is_whole(descriptor.root, snapshot.map(|snapshot| snapshot.root), pager) {
            return Err(CommandError::Malformed);
        }
        for page in &self.pages {
            pager.add(page.clone());
        }
        if let Some(snapshot) = snapshot {
            // The proposer's counts of replaced bytes and of sweeps are kept. Only it updates them, so a client that
            // has guessed its snapshot from its own last commit has older figures.
            descriptor.garbage = snapshot.garbage;
            descriptor.generation = snapshot.generation;
        }
        slot.replace(Some(Value { bytes: descriptor.encode(), ..*value }));
        Ok(Reply::Ok)
    }

    /// Whether each link of the new tree leads to a page of its own, which is new or lies below `snapshot`.
    fn is_whole(&self, root: Child, snapshot: Option<Child>, pager: &Pager<'_>) -> bool {
        let by_id = |child: Child| (child.id, child);
        // `unlinked` has the pages that the new tree may link to, each only once.
        let mut unlinked = FxHashMap::from_iter(snapshot.map(by_id));
        for id in &self.replaced {
            if unlinked.remove(id).is_none() {
                return false;
            }
            let Some(page) = pager.read(*id) else { return false };
            unlinked.extend(page.children().map(by_id));
        }
        for page in &self.pages {
            if unlinked.insert(page.id(), page.as_child()).is_some() {
                return false;
            }
        }
        let mut links = self.pages.iter().flat_map(Page::children).chain([root]);
        links.all(|link| unlinked.remove(&link.id) == Some(link))
    }
}
