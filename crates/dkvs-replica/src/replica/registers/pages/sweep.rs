//! The sweep: garbage collection of one register's pages by mark and sweep, concurrently with changes to the register.
//!
//! ```text
//!   PHASE    WORK
//!   begin    mark the held root and the pins; from now on every new page and every new pin is marked too
//!   visit    each stored page, parents first: a marked one is verified and marks its children, any other is deleted
//! ```
//! The *held* root is that of the register's newest state, and [pins](super::pins) name the trees that are being read
//! or received. Every later tree consists of marked and of new pages, so changes do not disturb the sweep. It may stop
//! at any point. If it cannot read a needed page, that page is *lost*, and it deletes nothing at lower levels of the
//! tree. Its [marks](super::marks) have a limit, whatever the size of the tree.
//!
//! A busy register is swept repeatedly. All sweeps of such a series but the first and the last take the ids from an
//! [inventory](super::inventory) (a list in memory) instead of a scan, unless the scrub (the background check for
//! corruption) or a failed read asks for verification.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_proto::message::Refusal;
use dkvs_proto::page::{DIRECTORY_LEVEL, HEAD_LEVEL, Page, PageId};
use dkvs_proto::register::Head;
use dkvs_storage::{Contents, KeyRange, Keyspace, ScanLimit, StoreError};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::held_root;
use super::marks::{Horizon, KeptAs, Marks};
use crate::disk::collection::{PageKeys, UNSWEPT, unswept_row, verified};
use crate::replica::{Replica, ReplicaError};

/// Pages in one read, and so deletions in one commit.
const SCAN_BATCH: ScanLimit = ScanLimit { entries_max: 1_024, bytes_max: 1 << 20 };

/// The bytes of long pages in one read.
const READ_LEN_MAX: usize = 2 << 20;

/// A sweep ends once it has found this many lost pages. The next sweep finds the rest.
const LOST_MAX: usize = 65_536;

/// A sweep is *fruitless* once it has kept more than `FRUITLESS_KEPT_MIN` pages, and more than `FRUITLESS_RATIO` for
/// each page that it has deleted.
const FRUITLESS_KEPT_MIN: usize = 65_536;
const FRUITLESS_RATIO: usize = 16;

/// A fruitless sweep rests this many times as long as it works.
const REST_FACTOR: u32 = 9;
const REST_MAX: Duration = Duration::from_secs(1);

/// A sweep that has begun. Dropping it stops it.
#[derive(Debug)]
pub struct Sweep {
    name: Bytes,
    keys: PageKeys,
    marks: Rc<RefCell<Marks>>,
    /// The ids of the pages that were stored when the sweep began, if they are known.
    inventory: Option<BTreeSet<PageId>>,
    has_tree: bool,
    /// The pages that are needed, but absent or corrupt.
    lost: Vec<PageId>,
    kept_count: usize,
    deleted_count: usize,
}

/// What a sweep knows of a page that it visits.
enum Found {
    Intact(Page),
    Corrupt,
    Absent,
    /// The page's content is not known: the inventory only lists it, or a scan has returned only its first bytes.
    /// Garbage is never read.
    Unread,
}

type FoundPages = Vec<(PageId, Found)>;

/// What a sweep does after some visits.
enum Next {
    Visit,
    MarkBeyond(Horizon),
    End,
}

impl Sweep {
    /// Whether the register held a tree when the sweep began. Without a tree, no command adds garbage.
    #[must_use]
    pub fn has_tree(&self) -> bool {
        self.has_tree
    }

    /// Limits the marks for each level of the tree.
    #[must_use]
    pub fn with_marks_max(self, count: usize) -> Self {
        self.marks.borrow_mut().count_max = count.max(1);
        self
    }

    /// Whether a kept page is read: to mark its children, or because the sweep verifies all.
    fn must_read(&self, id: PageId) -> bool {
        id.level() > 0 || self.inventory.is_none()
    }

    fn is_fruitless(&self) -> bool {
        self.kept_count > FRUITLESS_KEPT_MIN.max(FRUITLESS_RATIO * self.deleted_count)
    }

    /// Sorts the next pages into kept ones and garbage. An empty `pages` means that the store has no more.
    fn visit(&mut self, pages: FoundPages, kept: &mut Vec<PageId>, garbage: &mut Vec<PageId>) -> Next {
        if pages.is_empty() {
            return self.skip_to(None).unwrap_or(Next::End);
        }
        for (id, found) in pages {
            if let Some(next) = self.skip_to(Some(id)) {
                return next;
            }
            let mut marks = self.marks.borrow_mut();
            match (marks.reason(id), found) {
                (None, _) => garbage.push(id),
                (Some(_), Found::Intact(page)) => {
                    marks.keep_children(&page);
                    kept.push(id);
                }
                // The page was marked only after the reads, so it must be read in another visit.
                (Some(_), Found::Unread) if self.must_read(id) => return Next::Visit,
                (Some(_), Found::Unread) => kept.push(id),
                (Some(KeptAs::Pinned | KeptAs::New), Found::Absent) => {}
                // Keep the corrupt leaf: a caller that needs it will detect the corruption, and pull it.
                (Some(KeptAs::Pinned | KeptAs::New), Found::Corrupt) if id.level() == 0 => kept.push(id),
                (Some(_), Found::Absent | Found::Corrupt) => self.lost.push(id),
            }
            marks.pass(id);
        }
        Next::Visit
    }

    /// Passes the marked pages that come before `next`. Returns what the sweep must do instead of visiting `next`, if
    /// anything.
    fn skip_to(&mut self, next: Option<PageId>) -> Option<Next> {
        let mut absent = Vec::new();
        let skipped = self.marks.borrow_mut().skip_to(next, &mut absent);
        // With an inventory, a skipped page need not be lost, because the inventory lacks the new pages.
        if self.inventory.is_none() {
            self.lost.extend(absent);
        }
        let level = match &skipped {
            Ok(()) => next.map(PageId::level),
            Err(Horizon(level)) => Some(*level),
        };
        // The children of a lost page have no marks and would be deleted, so the sweep must end before their level.
        let lacks_marks = self.lost.first().is_some_and(|lost| Some(lost.level()) > level);
        if lacks_marks || self.lost.len() >= LOST_MAX {
            return Some(Next::End);
        }
        skipped.err().map(Next::MarkBeyond)
    }
}

/// How a sweep has ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Swept {
    /// No further sweep is due.
    Clean,
    /// New or pinned pages need another sweep.
    Again,
    /// These pages are needed, but absent or corrupt.
    Lost(Vec<PageId>),
}

impl Replica {
    /// The next registers whose pages need a sweep. An empty name is the start.
    pub async fn unswept_registers(&self, after: &[u8]) -> Result<Vec<Bytes>, ReplicaError> {
        self.pages_committed().await?;
        let start = [&unswept_row(after)[..], &[0]].concat().into();
        let range = KeyRange { start, end: vec![UNSWEPT + 1].into(), is_reverse: false };
        let rows = self
            .read(move |contents| contents.scan_range(Keyspace::RegistersDue, &range, SCAN_BATCH))
            .await?;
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
        let root = held_root(state, name);
        let mut marks = Marks::new(root);
        marks.keep_roots(state.registers.pages.pinned(name));
        let marks = Rc::new(RefCell::new(marks));
        let pages = &mut state.registers.pages;
        pages.sweeps.insert(name.clone(), Rc::downgrade(&marks));
        Ok(Sweep {
            name: name.clone(),
            keys: PageKeys::of(name),
            marks,
            inventory: pages.inventories.begin(name),
            has_tree: root.is_some(),
            lost: Vec::new(),
            kept_count: 0,
            deleted_count: 0,
        })
    }

    /// Runs a sweep over all pages. Its deletions are committed after the state that it began with.
    pub async fn finish_sweep(&self, mut sweep: Sweep) -> Result<Swept, ReplicaError> {
        // If no further sweep is due, this one is the last of its series. It drops the inventory, and so verifies all
        // pages.
        let is_followed = sweep.marks.borrow().leaves_garbage;
        sweep.inventory.take_if(|_| !is_followed);
        loop {
            let began = Instant::now();
            match self.sweep_some(&mut sweep).await? {
                Next::Visit => {}
                Next::MarkBeyond(horizon) => self.mark_beyond(&mut sweep, &horizon).await?,
                Next::End => break,
            }
            self.pace_sweep(&sweep, began).await;
        }
        let state = &mut *self.state.borrow_mut();
        if sweep.lost.is_empty() && sweep.marks.borrow().leaves_garbage {
            state.registers.pages.inventories.complete(&sweep.name);
            return Ok(Swept::Again);
        }
        state.registers.pages.inventories.remove(&sweep.name);
        if !sweep.lost.is_empty() {
            return Ok(Swept::Lost(sweep.lost));
        }
        self.page_batch(state).delete(Keyspace::RegistersDue, unswept_row(&sweep.name));
        Ok(Swept::Clean)
    }

    /// Visits the next pages, and deletes the garbage among them.
    async fn sweep_some(&self, sweep: &mut Sweep) -> Result<Next, ReplicaError> {
        self.pages_committed().await?;
        let after = sweep.marks.borrow().passed;
        let pages = match &sweep.inventory {
            Some(inventory) => {
                // Yield, because a batch that finds all its pages in the cache would otherwise never await.
                yield_now().await;
                self.next_listed(sweep, inventory, after)
            }
            None => self.scan_pages(sweep.keys.after(after)).await?,
        };
        let is_needed = |id| sweep.must_read(id) && sweep.marks.borrow().reason(id).is_some();
        let pages = self.read_unread(sweep.keys, pages, is_needed).await?;
        // There must be no await between the visits and the deletions, because a page could be pinned in between.
        let mut kept = Vec::new();
        let mut garbage = Vec::new();
        let next = sweep.visit(pages, &mut kept, &mut garbage);
        sweep.kept_count += kept.len();
        sweep.deleted_count += garbage.len();
        self.delete_pages(sweep.keys, &garbage)?;
        self.state.borrow_mut().registers.pages.inventories.add(&sweep.name, kept);
        Ok(next)
    }

    /// The next pages of one level in the inventory.
    fn next_listed(&self, sweep: &Sweep, inventory: &BTreeSet<PageId>, after: Option<PageId>) -> FoundPages {
        let cache = &self.state.borrow().registers.pages.cache;
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut ids = inventory.range((start, Bound::Unbounded)).copied().peekable();
        let level = ids.peek().map(|id| id.level());
        // A page that is only pinned may be absent from the disk, and then its children are not needed.
        let is_on_disk = |id| sweep.marks.borrow().reason(id) == Some(KeptAs::Reachable);
        let cached = |id| if sweep.must_read(id) && is_on_disk(id) { cache.peek(id) } else { None };
        let ids = ids.take(SCAN_BATCH.entries_max).take_while(|id| Some(id.level()) == level);
        ids.map(|id| (id, cached(id).map_or(Found::Unread, Found::Intact))).collect()
    }

    /// Marks the next pages of a level, from the roots and from all parents. The leaves of a bundle's directory link to
    /// the roots of collections, so they are parents of any lower level too. So is the head of a bundle's log.
    async fn mark_beyond(&self, sweep: &mut Sweep, horizon: &Horizon) -> Result<(), ReplicaError> {
        let Horizon(level) = *horizon;
        let pinned = self.state.borrow().registers.pages.pinned(&sweep.name);
        sweep.marks.borrow_mut().lift(horizon);
        sweep.marks.borrow_mut().keep_roots(pinned);
        self.pages_committed().await?;
        let linking = [HEAD_LEVEL, DIRECTORY_LEVEL].into_iter().filter(|linking| level < linking - 1);
        for parents in linking.chain(level.checked_add(1)) {
            let mut after = None;
            loop {
                let began = Instant::now();
                let pages = self.scan_pages(sweep.keys.in_level(parents, after)).await?;
                let pages = self.read_unread(sweep.keys, pages, |_| true).await?;
                let Some((last, _)) = pages.last() else { break };
                after = Some(*last);
                for (id, found) in pages {
                    match found {
                        Found::Intact(page) => sweep.marks.borrow_mut().keep_children(&page),
                        Found::Corrupt | Found::Absent | Found::Unread => sweep.lost.insert(0, id),
                    }
                }
                self.pace_sweep(sweep, began).await;
            }
        }
        Ok(())
    }

    /// Yields to clients, unless the sweep has to keep up with their changes. A fruitless sweep pauses much longer.
    /// Such a sweep frees little of a large tree, and is typically caused by a restart, an upload or the scrub.
    async fn pace_sweep(&self, sweep: &Sweep, began: Instant) {
        let is_short = sweep.kept_count + sweep.deleted_count <= SCAN_BATCH.entries_max;
        if is_short || sweep.marks.borrow().is_overtaken || self.was_full.get() {
            return;
        }
        if sweep.is_fruitless() {
            sleep((began.elapsed() * REST_FACTOR).min(REST_MAX)).await;
        } else {
            self.pieces.give_way(began).await;
        }
    }

    async fn scan_pages(&self, range: KeyRange) -> Result<FoundPages, StoreError> {
        let find = |(key, head): (Bytes, dkvs_storage::Head)| {
            let id = PageId::from_bytes(*key.last_chunk()?);
            if !head.is_whole() {
                return Some((id, Found::Unread));
            }
            Some((id, verified(id, head.bytes).map_or(Found::Corrupt, Found::Intact)))
        };
        self.read_for_sweep(move |contents| {
            Ok(contents
                .scan_range(Keyspace::Pages, &range, SCAN_BATCH)?
                .into_iter()
                .filter_map(find)
                .collect())
        })
        .await
    }

    /// Reads the unread pages that are needed. If they exceed the byte limit, the last pages are dropped from the list.
    async fn read_unread(
        &self,
        keys: PageKeys,
        mut pages: FoundPages,
        is_needed: impl Fn(PageId) -> bool,
    ) -> Result<FoundPages, StoreError> {
        let needs_read = |index: &usize| matches!(pages[*index], (id, Found::Unread) if is_needed(id));
        let indices: Vec<_> = (0..pages.len()).filter(needs_read).collect();
        if indices.is_empty() {
            return Ok(pages);
        }
        self.read_for_sweep(move |contents| {
            let mut len = 0;
            for index in indices {
                if len > READ_LEN_MAX {
                    pages.truncate(index);
                    break;
                }
                let (id, found) = &mut pages[index];
                *found = match keys.read(contents, *id)? {
                    Ok(Some(page)) => {
                        len += page.bytes().len();
                        Found::Intact(page)
                    }
                    Ok(None) => Found::Absent,
                    Err(_) => Found::Corrupt,
                };
            }
            Ok(pages)
        })
        .await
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
            state.registers.pages.deletion_commit = state.commits.next();
        }
        Ok(())
    }
}
