//! Gives commands their pages: on the event loop while that is cheap, and otherwise on a thread of the store.

use std::cell::{Cell, LazyCell, RefCell};

use bytes::Bytes;
use dkvs_commands::pages::{PageCache, PageSource};
use dkvs_proto::page::{Page, PageId};
use dkvs_storage::{Keyspace, Store};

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
    len_left: Cell<usize>,
    is_complete: Cell<bool>,
}

impl<T: Store> Replica<T> {
    /// Runs `work` at once. `None` if it needs the disk, or more than `len_max` bytes of pages.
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
    pub async fn with_pages<A: Send + 'static>(
        &self,
        name: &[u8],
        len_max: usize,
        work: impl FnOnce(&dyn PageSource) -> A + Send + 'static,
    ) -> Result<PagesRead<A>, ReplicaError> {
        self.pages_committed().await?;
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
            let source = LimitedSource::new(&cache, &read, len_max);
            let result = work(&source);
            let read =
                PagesRead { result, is_complete: source.is_complete.get(), unreadable: unreadable.take() };
            failure.take().map_or(Ok((read, has_corruption.get())), Err)
        });
        let (read, has_corruption) = reading.await?;
        if has_corruption {
            self.ask_for_sweep(name);
        }
        Ok(read)
    }
}

impl<'a> LimitedSource<'a> {
    fn new(cache: &'a PageCache, read: &'a dyn Fn(PageId) -> Option<Page>, len_max: usize) -> Self {
        Self { cache, read, len_left: Cell::new(len_max), is_complete: Cell::new(true) }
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
        self.len_left.update(|left| left.saturating_sub(len));
    }
}

impl PageSource for LimitedSource<'_> {
    fn page(&self, id: PageId) -> Option<Page> {
        let page = if self.len_left.get() > 0 { self.find(id) } else { None };
        match &page {
            Some(page) => self.spend(page.bytes().len()),
            None => self.is_complete.set(false),
        }
        page
    }

    fn try_spend(&self, len: usize) -> bool {
        if len > self.len_left.get() {
            self.len_left.set(0);
            self.is_complete.set(false);
            return false;
        }
        self.spend(len);
        true
    }
}
