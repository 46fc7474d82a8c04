//! Where the pages of a tree come from.

use std::collections::BTreeMap;

use dkvs_proto::page::{Page, PageId};

/// Where a run finds stored pages.
pub trait PageSource {
    /// `None` if the page is not at hand.
    fn page(&self, id: PageId) -> Option<Page>;

    /// Counts other work than reading stored pages, as so many bytes of them. `false` means that the run is over
    /// budget: an event loop has spent enough on it, and its caller repeats it on another thread.
    fn try_spend(&self, _len: usize) -> bool {
        true
    }
}

/// Pages in memory.
pub type PageMap = BTreeMap<PageId, Page>;

impl PageSource for PageMap {
    fn page(&self, id: PageId) -> Option<Page> {
        self.get(&id).cloned()
    }
}
