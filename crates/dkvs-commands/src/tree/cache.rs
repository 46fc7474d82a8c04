//! A cache of pages, for owners and for front ends.
//!
//! An id names the same bytes for ever, so the cache needs no invalidation. A cached page does not prove that any disk
//! has it.

use std::sync::Arc;

use dkvs_proto::page::{Page, PageId};
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::unsync::{Cache, DefaultLifecycle};
use rustc_hash::FxBuildHasher;

use super::source::PageSource;

/// The memory of a cached page beside its bytes.
const ENTRY_LEN: u64 = 128;

/// A cache for the pages of any registers. Clones share the same cache.
#[derive(Clone, Debug)]
pub struct PageCache(Arc<Mutex<Cache<PageId, Page, ByLen, FxBuildHasher>>>);

#[derive(Clone)]
struct ByLen;

impl PageCache {
    /// A cache of at most `len_max` bytes.
    #[must_use]
    pub fn new(len_max: usize) -> Self {
        let cache = Cache::with(
            // The expected number of pages, which have about 1 KiB each.
            len_max / 1_024 + 1,
            len_max as u64,
            ByLen,
            FxBuildHasher,
            DefaultLifecycle::default(),
        );
        Self(Arc::new(Mutex::new(cache)))
    }

    /// The bytes that the cached pages use.
    #[must_use]
    pub fn used_len(&self) -> usize {
        usize::try_from(self.0.lock().weight()).unwrap_or(usize::MAX)
    }

    /// Finds a page without marking it as used.
    #[must_use]
    pub fn peek(&self, id: PageId) -> Option<Page> {
        self.0.lock().peek(&id).cloned()
    }

    /// Adds pages, and evicts others if necessary.
    pub fn insert(&self, pages: &[Page]) {
        let mut cache = self.0.lock();
        for page in pages {
            cache.insert(page.id(), page.clone());
        }
    }

    /// Drops pages that nobody will need again.
    pub fn remove(&self, ids: &[PageId]) {
        let mut cache = self.0.lock();
        for id in ids {
            cache.remove(id);
        }
    }
}

impl PageSource for PageCache {
    fn page(&self, id: PageId) -> Option<Page> {
        self.0.lock().get(&id).cloned()
    }
}

impl Weighter<PageId, Page> for ByLen {
    fn weight(&self, _: &PageId, page: &Page) -> u64 {
        ENTRY_LEN + page.bytes().len() as u64
    }
}
