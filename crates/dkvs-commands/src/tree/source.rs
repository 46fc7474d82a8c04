//! Where the pages of a tree come from.

use std::collections::BTreeMap;

use dkvs_proto::page::{Page, PageId};

/// Where an attempt at some commands finds stored pages.
pub trait PageSource {
    /// Returns a stored page, or `None` if it is not available.
    fn page(&self, id: PageId) -> Option<Page>;

    /// Charges work other than reading stored pages, measured in bytes of pages. `false` means that the attempt is over
    /// budget: an event loop has spent enough on it, and its caller repeats it on another thread.
    fn try_spend(&self, _len: usize) -> bool {
        true
    }

    /// Finds a page for a descent. A source that fetches can use the parent to read ahead.
    fn look_up(&self, id: PageId, _parent: Option<&Page>) -> PageLookup {
        self.page(id).map_or(PageLookup::Missing, PageLookup::Found)
    }

    /// Offers the attempt's new pages, which have `len` bytes. Returns whether the source has taken them all. They are
    /// stored pages from then on.
    fn take_new_pages(&self, _pages: &mut PageMap, _len: usize) -> bool {
        false
    }
}

/// What a [`PageSource`] answers when an attempt asks it for a page.
#[derive(Debug)]
pub enum PageLookup {
    /// The page that was asked for.
    Found(Page),
    /// The page is not available. The attempt's caller may fetch it, and repeat the attempt.
    Missing,
    /// The source gives no more pages, so the attempt must stop.
    Ended,
}

/// Pages in memory.
pub type PageMap = BTreeMap<PageId, Page>;

impl PageSource for PageMap {
    fn page(&self, id: PageId) -> Option<Page> {
        self.get(&id).cloned()
    }
}
