//! Gives commands their pages: on the event loop while that is cheap, and otherwise on a thread of the store. Work on a
//! thread needs a [permit](super::permits), which limits how much of it runs at a time.

use std::cell::{Cell, LazyCell, RefCell};

use bytes::Bytes;
use dkvs_commands::tree::{PageCache, PageSource};
use dkvs_proto::page::{Page, PageId};
use dkvs_storage::Keyspace;

use super::permits::PagePermit;
use crate::disk::collection::{PageKeys, verified};
use crate::replica::{Replica, ReplicaError};

/// The extra work that is charged for a page that is not in the [`PageCache`], in addition to its bytes.
const UNCACHED_COST: usize = 2 << 10;

/// The result of work on a thread of the store.
#[derive(Debug)]
pub struct PagesRead<A> {
    /// What the work has returned.
    pub result: A,
    /// Whether the work has received all pages that it requested.
    pub is_complete: bool,
    /// The requested pages that are absent or corrupt.
    pub unreadable: Vec<PageId>,
}

/// A page source that tries the cache before `read`, and limits the work to a number of bytes.
struct LimitedSource<'a> {
    cache: &'a PageCache,
    read: &'a dyn Fn(PageId) -> Option<Page>,
    /// The permit that must cover the work; `None` on the event loop.
    permit: Option<&'a RefCell<PagePermit>>,
    len_max: usize,
    spent: Cell<usize>,
    is_complete: Cell<bool>,
}

impl Replica {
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
            // The work has missed a page, so its result is discarded.
            return None;
        }
        Some(result)
    }

    /// Runs work on a thread that may wait for the disk. It gets no more pages beyond `len_max` bytes.
    ///
    /// `prepare` creates the work once a permit is held. It is called again if the work had to wait for a permit for
    /// more work. A caller whose result takes much memory keeps the permit along with it.
    pub async fn with_pages_and_permit<A, W>(
        &self,
        name: &[u8],
        len_max: usize,
        mut prepare: impl FnMut() -> W,
    ) -> Result<(PagesRead<A>, PagePermit), ReplicaError>
    where
        A: Send + 'static,
        W: FnOnce(&dyn PageSource) -> A + Send + 'static,
    {
        self.pages_committed().await?;
        let mut known_work = 0;
        loop {
            let permit = self.page_permit(known_work).await;
            let (read, permit) = self.run_with_permit(permit, name, len_max, prepare()).await?;
            match permit.refused() {
                Some(work) => known_work = work,
                None => return Ok((read, permit)),
            }
        }
    }

    /// Reads a prefix of these pages for a pull or a download, up to `len_max` bytes. Pages that this server lacks are
    /// left out, and none is added to the cache.
    pub async fn read_page_run(
        &self,
        name: &[u8],
        ids: Vec<PageId>,
        len_max: usize,
    ) -> Result<Vec<Page>, ReplicaError> {
        self.pages_committed().await?;
        let _permit = self.page_permit(len_max).await;
        let cache = self.state.borrow().registers.pages.cache.clone();
        let keys = PageKeys::of(name);
        let reading = self.read(move |contents| {
            let mut pages = Vec::new();
            let mut len = 0;
            let mut has_corruption = false;
            for id in ids {
                match cache.peek(id).map_or_else(|| keys.read(contents, id), |page| Ok(Ok(Some(page))))? {
                    Ok(Some(page)) => {
                        len += page.bytes().len();
                        pages.push(page);
                    }
                    Ok(None) => {}
                    Err(_) => has_corruption = true,
                }
                if len >= len_max {
                    break;
                }
            }
            Ok((pages, has_corruption))
        });
        let (pages, has_corruption) = reading.await?;
        if has_corruption {
            self.ask_for_sweep(name);
        }
        Ok(pages)
    }

    /// Keeps those of these pages that the register has. The cache finds a page by its id alone, so a read may return
    /// another register's.
    pub async fn keep_own_pages(&self, name: &[u8], pages: Vec<Page>) -> Result<Vec<Page>, ReplicaError> {
        self.pages_committed().await?;
        let keys = PageKeys::of(name);
        let reading = self.read(move |contents| {
            let mut own = Vec::new();
            for page in pages {
                if matches!(keys.read(contents, page.id())?, Ok(Some(_))) {
                    own.push(page);
                }
            }
            Ok(own)
        });
        Ok(reading.await?)
    }

    async fn page_permit(&self, work: usize) -> PagePermit {
        let permits = self.state.borrow().registers.pages.permits.clone();
        permits.take(work).await
    }

    async fn run_with_permit<A: Send + 'static>(
        &self,
        permit: PagePermit,
        name: &[u8],
        len_max: usize,
        work: impl FnOnce(&dyn PageSource) -> A + Send + 'static,
    ) -> Result<(PagesRead<A>, PagePermit), ReplicaError> {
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
            let permit = RefCell::new(permit);
            let source =
                LimitedSource { permit: Some(&permit), ..LimitedSource::new(&cache, &read, len_max) };
            let result = work(&source);
            let read =
                PagesRead { result, is_complete: source.is_complete.get(), unreadable: unreadable.take() };
            failure.take().map_or(Ok((read, permit.into_inner(), has_corruption.get())), Err)
        });
        let (read, permit, has_corruption) = reading.await?;
        if has_corruption {
            self.ask_for_sweep(name);
        }
        Ok((read, permit))
    }
}

impl<'a> LimitedSource<'a> {
    fn new(cache: &'a PageCache, read: &'a dyn Fn(PageId) -> Option<Page>, len_max: usize) -> Self {
        Self { cache, read, permit: None, len_max, spent: Cell::new(0), is_complete: Cell::new(true) }
    }

    fn find(&self, id: PageId) -> Option<Page> {
        if let Some(page) = self.cache.page(id) {
            return Some(page);
        }
        self.spend(UNCACHED_COST);
        // Copy the page, because the store's bytes may share their memory with a whole block.
        let page = Page::read(Bytes::copy_from_slice((self.read)(id)?.bytes()))?;
        self.cache.insert(std::slice::from_ref(&page));
        Some(page)
    }

    fn spend(&self, len: usize) {
        self.spent.update(|spent| spent.saturating_add(len));
    }

    fn allows(&self, work: usize) -> bool {
        work <= self.len_max && self.permit.is_none_or(|permit| permit.borrow_mut().try_cover(work))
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
