//! Gives commands their pages: on the event loop while that is cheap, and otherwise on a thread of the store.

use std::cell::{Cell, LazyCell, RefCell};

use bytes::Bytes;
use dkvs_commands::tree::{PageCache, PageSource};
use dkvs_proto::page::{Page, PageId};
use dkvs_storage::{Keyspace, Store};

use super::permits::PageTurn;
use crate::disk::collection::{PageKeys, verified};
use crate::replica::{Replica, ReplicaError};

/// What a read of the page cache costs the event loop, counted in bytes of cached pages.
const UNCACHED_COST: usize = 2 << 10;

/// The result of work on a thread of the store.
#[derive(Debug)]
pub struct PagesRead<A> {
    /// What the work has returned.
    pub result: A,
    /// Whether it has got all pages that it asked for.
    pub is_complete: bool,
    /// Those that are absent or corrupt.
    pub unreadable: Vec<PageId>,
}

/// The cache in front of some way to read, up to a number of bytes.
struct LimitedSource<'a> {
    cache: &'a PageCache,
    read: &'a dyn Fn(PageId) -> Option<Page>,
    /// `None` on the event loop.
    turn: Option<&'a RefCell<PageTurn>>,
    len_max: usize,
    spent: Cell<usize>,
    is_complete: Cell<bool>,
}

impl<T: Store> Replica<T> {
    /// Runs `work` at once. `None` if it needs the disk, or is more work than `len_max` bytes of pages.
    pub fn with_pages_now<A>(
        &self,
        name: &[u8],
        len_max: usize,
        work: impl FnOnce(&dyn PageSource) -> A,
    ) -> Option<A> {
        let cache = self.state.borrow().registers.pages.cache.clone();
        let keys = LazyCell::new(|| PageKeys::of(name));
        let read = |id| verified(id, self.store.get_now(Keyspace::Pages, &keys.key(id))??);
        let source = LimitedSource::new(&cache, &read, len_max);
        let result = work(&source);
        if !source.is_complete.get() {
            // The work has missed a page, so its result does not count.
            return None;
        }
        Some(result)
    }

    /// Runs `work` on a thread that may wait for the disk. It gets no more pages beyond `len_max` bytes.
    #[deprecated(
        note = "it waits as long as the longest work that `len_max` allows: use `with_pages_in_turn`"
    )]
    pub async fn with_pages<A: Send + 'static>(
        &self,
        name: &[u8],
        len_max: usize,
        work: impl FnOnce(&dyn PageSource) -> A + Send + 'static,
    ) -> Result<PagesRead<A>, ReplicaError> {
        self.pages_committed().await?;
        let turn = self.page_turn(len_max).await;
        Ok(self.run_in_turn(turn, name, len_max, work).await?.0)
    }

    /// Runs work on a thread that may wait for the disk. It gets no more pages beyond `len_max` bytes.
    ///
    /// `prepare` makes the work when its turn has come, and again if that has to wait for a longer turn. A caller whose
    /// result takes much memory keeps the turn along with it.
    #[doc(hidden)]
    pub async fn with_pages_in_turn<A, W>(
        &self,
        name: &[u8],
        len_max: usize,
        mut prepare: impl FnMut() -> W,
    ) -> Result<(PagesRead<A>, PageTurn), ReplicaError>
    where
        A: Send + 'static,
        W: FnOnce(&dyn PageSource) -> A + Send + 'static,
    {
        self.pages_committed().await?;
        let mut known_work = 0;
        loop {
            let turn = self.page_turn(known_work).await;
            let (read, turn) = self.run_in_turn(turn, name, len_max, prepare()).await?;
            match turn.refused() {
                Some(work) => known_work = work,
                None => return Ok((read, turn)),
            }
        }
    }

    async fn page_turn(&self, work: usize) -> PageTurn {
        let turns = self.state.borrow().registers.pages.turns.clone();
        turns.take(work).await
    }

    async fn run_in_turn<A: Send + 'static>(
        &self,
        turn: PageTurn,
        name: &[u8],
        len_max: usize,
        work: impl FnOnce(&dyn PageSource) -> A + Send + 'static,
    ) -> Result<(PagesRead<A>, PageTurn), ReplicaError> {
        let cache = self.state.borrow().registers.pages.cache.clone();
        let keys = PageKeys::of(name);
        let reading = self.read(move |contents| {
            let unreadable = RefCell::new(Vec::new());
            let has_corruption = Cell::new(false);
            let failure = Cell::new(None);
            let read = |id| {
                match keys.read(contents, id) {
                    Ok(Ok(Some(page))) => return Some(page),
                    Ok(Ok(None)) => {}
                    Ok(Err(_)) => has_corruption.set(true),
                    Err(error) => failure.set(Some(error)),
                }
                unreadable.borrow_mut().push(id);
                None
            };
            let turn = RefCell::new(turn);
            let source = LimitedSource { turn: Some(&turn), ..LimitedSource::new(&cache, &read, len_max) };
            let result = work(&source);
            let read =
                PagesRead { result, is_complete: source.is_complete.get(), unreadable: unreadable.take() };
            failure.take().map_or(Ok((read, turn.into_inner(), has_corruption.get())), Err)
        });
        let (read, turn, has_corruption) = reading.await?;
        if has_corruption {
            self.ask_for_sweep(name);
        }
        Ok((read, turn))
    }
}

impl<'a> LimitedSource<'a> {
    fn new(cache: &'a PageCache, read: &'a dyn Fn(PageId) -> Option<Page>, len_max: usize) -> Self {
        Self { cache, read, turn: None, len_max, spent: Cell::new(0), is_complete: Cell::new(true) }
    }

    fn find(&self, id: PageId) -> Option<Page> {
        if let Some(page) = self.cache.page(id) {
            return Some(page);
        }
        self.spend(UNCACHED_COST);
        // A copy, because the store's bytes may share their memory with a whole block.
        let page = Page::read(Bytes::copy_from_slice((self.read)(id)?.bytes()))?;
        self.cache.insert(std::slice::from_ref(&page));
        Some(page)
    }

    fn spend(&self, len: usize) {
        self.spent.update(|spent| spent.saturating_add(len));
    }

    fn allows(&self, work: usize) -> bool {
        work <= self.len_max && self.turn.is_none_or(|turn| turn.borrow_mut().try_cover(work))
    }
}

impl PageSource for LimitedSource<'_> {
    fn page(&self, id: PageId) -> Option<Page> {
        let page = if self.allows(self.spent.get().saturating_add(1)) { self.find(id) } else { None };
        match &page {
            Some(page) => self.spend(page.bytes().len()),
            None => self.is_complete.set(false),
        }
        page
    }

    fn try_spend(&self, len: usize) -> bool {
        self.spend(len);
        if !self.allows(self.spent.get()) {
            self.is_complete.set(false);
            return false;
        }
        true
    }
}
