//! The pages of this server's large collections.
//!
//! The *held* tree is the one that this server's newest state of the register names. The *index* is
//! `Keyspace::RegistersDue`, where a row can mark a register for a *sweep*, which deletes its unused pages. A pin
//! protects a tree from the sweep while it is read or received.
//!
//! # Invariants
//! 1. **Children first.** A page is stored only after its children, and deleted before them. So a stored page is a
//!    whole subtree, also after a crash.
//! 2. **No vote without the tree.** A state is accepted only if its root is stored, or arrives with it.
//! 3. **Only the [`sweep`] deletes pages.** It keeps the held tree, the [pinned](pins) ones, and what is stored
//!    meanwhile.
//! 4. If a register has more unused pages than its descriptor counts, it has a row in the index. Only a sweep removes
//!    that row.
//!
//! [`source`] gives commands their pages, [`permits`] limits that work, and [`sizes`] lists the largest collections.

pub(crate) mod source;

pub(crate) mod permits;

pub(crate) mod pins;

pub(crate) mod sweep;

mod marks;

mod inventory;

mod sizes;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use bytes::Bytes;
use dkvs_commands::tree::PageCache;
use dkvs_proto::message::pages::Delta;
use dkvs_proto::page::{Page, PageId, total_len};
use dkvs_proto::register::{Accepted, Head};
use dkvs_storage::{Batch, Keyspace, StoreError};

use self::inventory::Inventories;
use self::marks::{KeptAs, Marks};
use self::permits::PagePermits;
use self::pins::Pin;
use crate::disk::collection::{PageKeys, size_class, sized_row, unswept_row};
use crate::replica::{Replica, ReplicaState};

/// A disk with more bytes of pages than this waiting for a commit is not keeping up with the proposers.
const STAGED_LEN_MAX: usize = 4 << 20;

pub(in crate::replica) struct Pages {
    pub(in crate::replica) cache: PageCache,
    permits: PagePermits,
    /// Pages and rows of the index, for the next commit.
    pub(super) staged: Batch,
    /// The last commit that has any pages or rows.
    commit: u64,
    /// Bytes of pages in that commit.
    commit_len: usize,
    /// The last commit that deletes pages.
    deletion_commit: u64,
    /// The pins, by register and root.
    pins: BTreeMap<(Bytes, PageId), Rc<Pin>>,
    /// The sweeps under way.
    sweeps: BTreeMap<Bytes, Weak<RefCell<Marks>>>,
    inventories: Inventories,
    /// Whether the index has changed since the last [`Replica::take_page_news`].
    has_news: bool,
}

impl Pages {
    pub(super) fn new(cache_len_max: usize) -> Self {
        Self {
            cache: PageCache::new(cache_len_max),
            permits: PagePermits::new(),
            staged: Batch::new(),
            commit: 0,
            commit_len: 0,
            deletion_commit: 0,
            pins: BTreeMap::new(),
            sweeps: BTreeMap::new(),
            inventories: Inventories::default(),
            has_news: false,
        }
    }

    fn sweep_of(&self, name: &[u8]) -> Option<Rc<RefCell<Marks>>> {
        self.sweeps.get(name)?.upgrade()
    }
}

impl Replica {
    /// Whether the whole tree below `root` is known to be stored. The register must be cached.
    pub fn has_tree(&self, name: &Bytes, root: PageId) -> bool {
        held_root(&mut self.state.borrow_mut(), name) == Some(root) || self.whole_pin(name, root).is_some()
    }

    /// Whether a sweep has become due, or a collection has changed its size much, since the last call.
    pub fn take_page_news(&self) -> bool {
        std::mem::take(&mut self.state.borrow_mut().registers.pages.has_news)
    }

    /// Whether so many pages wait for the disk that it is cheaper to miss proposals, and to pull their result.
    pub fn lags_on_pages(&self) -> bool {
        let state = self.state.borrow();
        let pages = &state.registers.pages;
        pages.commit == state.commits.next() && pages.commit_len > STAGED_LEN_MAX
    }

    /// Has a register's pages swept, which also verifies them.
    pub(crate) fn ask_for_sweep(&self, name: &[u8]) {
        if self.admit_reclaim().is_ok() {
            let state = &mut *self.state.borrow_mut();
            self.stage_unswept(state, name);
            // A sweep that has an inventory (a list of the page ids) may skip reading the pages, so drop the inventory.
            state.registers.pages.inventories.remove(name);
        }
    }

    /// Whether a proposed state may be accepted, with these new pages.
    pub(super) fn has_pages_for(&self, name: &Bytes, proposed: &Accepted, delta: Option<&Delta>) -> bool {
        let has_base = |delta: &Delta| delta.base.is_none_or(|base| self.has_tree(name, base));
        proposed
            .descriptor()
            .is_none_or(|descriptor| delta.is_some_and(has_base) || self.has_tree(name, descriptor.root.id))
    }

    /// Stages the pages and rows for a register whose state is about to change from `before` to `after`.
    pub(super) fn stage_tree(
        &self,
        state: &mut ReplicaState,
        name: &[u8],
        before: &Bytes,
        after: &Bytes,
        delta: Option<&Delta>,
    ) {
        let was = Accepted::descriptor_in(before);
        let is = Accepted::descriptor_in(after);
        let base = delta.and_then(|delta| delta.base);
        let is_descendant =
            was.zip(is).is_some_and(|(was, is)| was.root == is.root || base == Some(was.root.id));
        let needs_sweep = match (was, is) {
            (Some(was), Some(is)) => {
                // A full disk cannot wait until there is enough garbage for a regular sweep.
                let needs_space = self.was_full.get() && was.root != is.root;
                // A tree that does not build on the held one leaves uncounted garbage. The generation changes when the
                // counted garbage is worth a sweep.
                !is_descendant || was.generation != is.generation || needs_space
            }
            (Some(_), None) => true,
            // A corrupt state may have had pages.
            (None, _) => Head::trusted(before).is_some_and(|head| head.is_damaged),
        };
        if needs_sweep {
            self.stage_unswept(state, name);
        }
        if let Some(marks) = state.registers.pages.sweep_of(name) {
            let mut marks = marks.borrow_mut();
            marks.root = is.map(|is| is.root.id);
            if !is_descendant && let Some(is) = is {
                // The new tree does not build on the held one. Only a pin has protected it so far, and the pin may end
                // now.
                marks.bases.insert(base.unwrap_or(is.root.id));
            }
            marks.is_overtaken |= was.is_some_and(|was| is.is_none_or(|is| is.generation != was.generation));
        }
        if was.map(size_class) != is.map(size_class) {
            state.registers.pages.has_news = true;
            let batch = self.page_batch(state);
            if let Some(was) = was {
                batch.delete(Keyspace::RegistersDue, sized_row(name, size_class(was)));
            }
            if let Some(is) = is {
                batch.put(Keyspace::RegistersDue, sized_row(name, size_class(is)), Bytes::new());
            }
        }
        // If the root stays the same, all of its pages are here already.
        let has_new_root = is.is_some_and(|is| was.is_none_or(|was| was.root != is.root));
        if has_new_root && let Some(delta) = delta {
            self.stage_pages(state, name, &delta.pages);
            state.registers.pages.cache.insert(&delta.pages);
        }
    }

    /// Stages pages for the next commit. Their children must be safe from a sweep.
    fn stage_pages(&self, state: &mut ReplicaState, name: &[u8], pages: &[Page]) {
        if pages.is_empty() {
            return;
        }
        let keys = PageKeys::of(name);
        state.change_bytes += total_len(pages);
        let batch = self.page_batch(state);
        for page in pages {
            batch.put(Keyspace::Pages, keys.key(page.id()), page.bytes().clone());
        }
        state.registers.pages.commit_len += total_len(pages);
        state.registers.pages.inventories.add(name, pages.iter().map(Page::id));
        if let Some(marks) = state.registers.pages.sweep_of(name) {
            // Their children are new too, or lie in a tree that the sweep keeps.
            marks.borrow_mut().keep(pages.iter().map(Page::id), KeptAs::New);
        }
    }

    fn stage_unswept(&self, state: &mut ReplicaState, name: &[u8]) {
        self.page_batch(state).put(Keyspace::RegistersDue, unswept_row(name), Bytes::new());
        state.registers.pages.has_news = true;
        if let Some(marks) = state.registers.pages.sweep_of(name) {
            marks.borrow_mut().leaves_garbage = true;
        }
    }

    fn page_batch<'a>(&self, state: &'a mut ReplicaState) -> &'a mut Batch {
        self.wake_commit_task();
        let pages = &mut state.registers.pages;
        if pages.commit != state.commits.next() {
            pages.commit = state.commits.next();
            pages.commit_len = 0;
        }
        &mut pages.staged
    }

    /// Waits until reads of the store see all pages that were staged so far, and none that were deleted.
    async fn pages_committed(&self) -> Result<(), StoreError> {
        let commit = self.state.borrow().registers.pages.commit;
        self.done(commit).await
    }
}

fn held_root(state: &mut ReplicaState, name: &[u8]) -> Option<PageId> {
    Accepted::descriptor_in(&state.registers.common.cache.newest(name)).map(|descriptor| descriptor.root.id)
}
