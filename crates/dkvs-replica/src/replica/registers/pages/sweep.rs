//! The sweep: garbage collection of one register's pages, by mark and sweep, beside its changes.
//!
//! ```text
//!   begin    note the held root and the pins; from now on every new page and every new pin is kept
//!   mark     read the inner pages below them, from the cache if it has them
//!   scan     read all pages in the order of their ids, which has parents first: verify the kept, delete the others
//! ```
//! Every later tree consists of marked and of new pages, so the sweep never has to look at the state again. It may stop
//! at any point. One that cannot mark deletes nothing.
//!
//! A busy register has one sweep after the other. Those between the first and the last take the ids from an
//! [inventory](super::inventory) instead of a scan, unless the scrub or a failed read asks for verification.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::Rc;

use bytes::Bytes;
use dkvs_commands::tree::PageCache;
use dkvs_proto::message::Refusal;
use dkvs_proto::page::{Page, PageId};
use dkvs_proto::register::Head;
use dkvs_storage::{Contents, KeyRange, Keyspace, ScanLimit, Store, StoreError};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::held_root;
use crate::disk::collection::{PageKeys, UNSWEPT, unswept_row, verified};
use crate::replica::{Replica, ReplicaError};

/// Inner pages in one read.
const MARK_STEP: usize = 256;

/// Pages in one read, and so deletions in one commit.
const SCAN_STEP: ScanLimit = ScanLimit { entries_max: 1_024, bytes_max: 1 << 20 };

/// A sweep that has begun. Dropping it stops it.
#[derive(Debug)]
pub struct Sweep {
    name: Bytes,
    keys: PageKeys,
    marks: Rc<RefCell<Marks>>,
    /// The pages at its beginning, if they are known.
    inventory: Option<BTreeSet<PageId>>,
    has_tree: bool,
}

impl Sweep {
    /// Whether the register held a tree at its beginning. Without one, no command adds garbage.
    #[doc(hidden)]
    #[must_use]
    pub fn has_tree(&self) -> bool {
        self.has_tree
    }
}

/// How a sweep has ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Swept {
    /// No further sweep is due.
    Clean,
    /// New or pinned pages need another one.
    Again,
    /// These pages are needed, but absent or corrupt.
    Lost(Vec<PageId>),
}

#[derive(Debug, Default)]
pub(super) struct Marks {
    kept: BTreeMap<PageId, KeptAs>,
    /// Kept inner pages whose children are not marked yet.
    open: Vec<PageId>,
    /// Pinned pages that are not marked yet.
    pinned: Vec<PageId>,
    pub(super) leaves_garbage: bool,
    /// Whether the next sweep has to verify the pages.
    pub(super) is_scan_due: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeptAs {
    /// The state or a stored page names it, so it must be on the disk.
    Reachable,
    /// It is pinned, and may be absent.
    Pinned,
    /// It was stored during the sweep.
    New,
}

impl Marks {
    /// The children of new pages are new too, or lie in a tree that is marked before the next deletion.
    pub(super) fn keep_new(&mut self, pages: &[Page]) {
        for page in pages {
            self.kept.entry(page.id()).or_insert(KeptAs::New);
        }
    }

    pub(super) fn keep_pinned(&mut self, ids: &[PageId]) {
        self.pinned.extend(ids.iter().filter(|id| !self.kept.contains_key(id)));
    }

    /// Returns whether the page was not marked before.
    fn mark(&mut self, id: PageId, kept: KeptAs) -> bool {
        match self.kept.get(&id) {
            None => self.kept.insert(id, kept),
            // A repeated proposal has stored an old page again, and nothing else may keep its children.
            Some(KeptAs::New) => self.kept.insert(id, KeptAs::Pinned),
            Some(KeptAs::Reachable | KeptAs::Pinned) => return false,
        };
        // A collection's leaves have no children. Those of a bundle's directory may, and their level is above 0.
        if id.level() > 0 {
            self.open.push(id);
        }
        true
    }

    fn mark_children(&mut self, page: &Page) {
        for child in page.children() {
            self.mark(child.id, KeptAs::Reachable);
        }
    }

    /// Marks below those of these pages that are cached, and returns the others. A page that is only pinned may be
    /// absent from the disk, and then its children are not needed. So the cache does not count for it.
    fn mark_cached(&mut self, mut ids: Vec<PageId>, cache: &PageCache) -> Vec<PageId> {
        ids.retain(|id| {
            let page = cache.peek(*id).filter(|_| self.kept[id] == KeptAs::Reachable);
            page.inspect(|page| self.mark_children(page)).is_none()
        });
        ids
    }

    /// The next inner pages to read. Pins come last, to tell whether they keep more than the held tree does.
    fn next_step(&mut self) -> Vec<PageId> {
        if self.open.is_empty() {
            for id in std::mem::take(&mut self.pinned) {
                self.leaves_garbage |= self.mark(id, KeptAs::Pinned);
            }
        }
        self.open.split_off(self.open.len().saturating_sub(MARK_STEP))
    }
}

impl<T: Store> Replica<T> {
    /// The next registers whose pages need a sweep. An empty name is the start.
    pub async fn unswept_registers(&self, after: &[u8]) -> Result<Vec<Bytes>, ReplicaError> {
        self.pages_committed().await?;
        let start = [&unswept_row(after)[..], &[0]].concat().into();
        let range = KeyRange { start, end: vec![UNSWEPT + 1].into(), is_reverse: false };
        let rows =
            self.read(move |contents| contents.scan_range(Keyspace::RegistersDue, &range, SCAN_STEP)).await?;
        Ok(rows.iter().map(|(row, _)| Bytes::copy_from_slice(&row[1..])).collect())
    }

    /// Begins a sweep, which will keep the present tree and all later ones.
    pub async fn begin_sweep(self: &Rc<Self>, name: &Bytes) -> Result<Sweep, ReplicaError> {
        self.load_register(name).await?;
        let state = &mut *self.state.borrow_mut();
        if Head::trusted(&state.registers.common.cache.newest(name)).is_some_and(|head| head.is_damaged) {
            return Err(ReplicaError::Damaged);
        }
        if state.registers.pages.sweep_of(name).is_some() {
            return Err(ReplicaError::Refused(Refusal::Overloaded));
        }
        let mut marks = Marks { pinned: state.registers.pages.pinned(name), ..Marks::default() };
        let root = held_root(state, name);
        if let Some(root) = root {
            marks.mark(root, KeptAs::Reachable);
        }
        let marks = Rc::new(RefCell::new(marks));
        state.registers.pages.sweeps.insert(name.clone(), Rc::downgrade(&marks));
        let inventory = state.registers.pages.inventories.take(name);
        Ok(Sweep { name: name.clone(), keys: PageKeys::of(name), marks, inventory, has_tree: root.is_some() })
    }

    /// Marks and scans. Its deletions are committed after the state that it began with.
    pub async fn finish_sweep(&self, mut sweep: Sweep) -> Result<Swept, ReplicaError> {
        let is_followed = sweep.marks.borrow().leaves_garbage;
        let lost = match sweep.inventory.take() {
            Some(inventory) if is_followed => self.sweep_inventory(&sweep, inventory).await?,
            Some(_) | None => self.sweep_store(&sweep).await?,
        };
        if !lost.is_empty() {
            return Ok(Swept::Lost(lost));
        }
        let state = &mut *self.state.borrow_mut();
        let marks = sweep.marks.borrow();
        if !marks.leaves_garbage {
            self.page_batch(state).delete(Keyspace::RegistersDue, unswept_row(&sweep.name));
            return Ok(Swept::Clean);
        }
        if !marks.is_scan_due {
            state.registers.pages.inventories.begin(&sweep.name, marks.kept.keys().copied());
        }
        Ok(Swept::Again)
    }

    /// Reads all pages, and deletes those that are not kept. Returns the needed ones that are absent or corrupt.
    async fn sweep_store(&self, sweep: &Sweep) -> Result<Vec<PageId>, ReplicaError> {
        let keys = sweep.keys;
        let mut lost = Vec::new();
        let mut after = None;
        loop {
            let began = Instant::now();
            self.pages_committed().await?;
            let stored = self.read_for_sweep(move |contents| scan(contents, keys, after)).await?;
            // The rest of a long sweep may wait, unless it has to keep up with changes.
            if after.is_some() && !stored.is_empty() && !sweep.marks.borrow().leaves_garbage {
                self.pieces.give_way(began).await;
            }
            let unreadable = self.mark(sweep).await?;
            if !unreadable.is_empty() {
                return Ok(unreadable);
            }
            // No wait may come between the end of the marking and the deletions.
            let last = stored.last_key_value().map(|(id, _)| *id);
            let scanned = (
                after.map_or(Bound::Unbounded, Bound::Excluded),
                last.map_or(Bound::Unbounded, Bound::Included),
            );
            let kept = &sweep.marks.borrow().kept;
            let needed = kept.range(scanned).filter(|(_, kept)| **kept == KeptAs::Reachable);
            lost.extend(needed.map(|(id, _)| *id).filter(|id| stored.get(id) != Some(&true)));
            self.delete_pages(keys, &Vec::from_iter(stored.into_keys().filter(|id| !kept.contains_key(id))))?;
            if last.is_none() {
                break;
            }
            after = last;
        }
        Ok(lost)
    }

    /// Deletes the pages of an inventory that are not kept. Returns those that it cannot mark.
    async fn sweep_inventory(
        &self,
        sweep: &Sweep,
        inventory: BTreeSet<PageId>,
    ) -> Result<Vec<PageId>, ReplicaError> {
        let mut ids = inventory.into_iter().peekable();
        while ids.peek().is_some() {
            // A step without garbage waits for nothing else.
            yield_now().await;
            self.pages_committed().await?;
            let unreadable = self.mark(sweep).await?;
            if !unreadable.is_empty() {
                return Ok(unreadable);
            }
            // No wait may come between the end of the marking and the deletions.
            let kept = &sweep.marks.borrow().kept;
            let step = ids.by_ref().take(SCAN_STEP.entries_max);
            self.delete_pages(sweep.keys, &Vec::from_iter(step.filter(|id| !kept.contains_key(id))))?;
        }
        Ok(Vec::new())
    }

    /// Marks until nothing is open, or returns the pages that keep it from that.
    async fn mark(&self, Sweep { keys, marks, .. }: &Sweep) -> Result<Vec<PageId>, StoreError> {
        let keys = *keys;
        let mut unreadable = Vec::new();
        loop {
            let ids = marks.borrow_mut().next_step();
            if ids.is_empty() {
                return Ok(unreadable);
            }
            let ids = marks.borrow_mut().mark_cached(ids, &self.state.borrow().registers.pages.cache);
            if ids.is_empty() {
                yield_now().await;
                continue;
            }
            let read = self.read_for_sweep(move |contents| {
                ids.into_iter().map(|id| Ok((id, keys.read(contents, id)?))).collect()
            });
            let read: Vec<_> = read.await?;
            let mut marks = marks.borrow_mut();
            for (id, page) in read {
                match page {
                    Ok(Some(page)) => marks.mark_children(&page),
                    Ok(None) if marks.kept[&id] == KeptAs::Pinned => {}
                    Ok(None) | Err(_) => unreadable.push(id),
                }
            }
        }
    }

    async fn read_for_sweep<A: Send + 'static>(
        &self,
        reading: impl FnOnce(&dyn Contents) -> Result<A, StoreError> + Send + 'static,
    ) -> Result<A, StoreError> {
        let _permit = self.sweep_reads.acquire().await;
        self.read(reading).await
    }

    fn delete_pages(&self, keys: PageKeys, ids: &[PageId]) -> Result<(), ReplicaError> {
        self.admit_reclaim()?;
        let state = &mut *self.state.borrow_mut();
        state.registers.pages.cache.remove(ids);
        for id in ids {
            self.page_batch(state).delete(Keyspace::Pages, keys.key(*id));
        }
        Ok(())
    }
}

/// The next stored pages, and whether each is intact.
fn scan(
    contents: &dyn Contents,
    keys: PageKeys,
    after: Option<PageId>,
) -> Result<BTreeMap<PageId, bool>, StoreError> {
    let mut stored = BTreeMap::new();
    for (key, head) in contents.scan_range(Keyspace::Pages, &keys.after(after), SCAN_STEP)? {
        let Some(id) = key.last_chunk().copied().map(PageId::from_bytes) else { continue };
        let page =
            if head.is_whole() { verified(id, head.bytes) } else { keys.read(contents, id)?.ok().flatten() };
        stored.insert(id, page.is_some());
    }
    Ok(stored)
}
