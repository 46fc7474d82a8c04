//! Runs a read on a front end's event loop, with the pages that are cached there.

use std::cell::Cell;

use dkvs_core::register::Value;
use dkvs_proto::page::{Descriptor, Page, PageId, PageIds};

use super::miss::{Miss, Prefetch, read_ahead};
use crate::command::Command;
use crate::reply::Reply;
use crate::slot::Slot;
use crate::tree::{PageCache, PageLimits, PageSource, Pager};

/// The budget of one read, in bytes of pages. It covers only a few lookups, since a pipeline may have hundreds of
/// reads.
const WORK_MAX: usize = 32 << 10;

/// The bytes that a missing page is charged against `WORK_MAX`.
const USUAL_PAGE_LEN: usize = 1 << 10;

/// The bytes around a missing leaf that are fetched with it.
const NEIGHBORS_LEN: usize = 32 << 10;

/// A collection longer than this gets no read-ahead, since the cache may evict those pages before they are read.
const CACHED_WHOLE_LEN_MAX: usize = 4 << 20;

/// How a read on cached pages has ended.
#[derive(Debug)]
pub enum CachedOutcome {
    /// The read has the reply that an owner would give.
    Done(Reply),
    /// The read needs the pages that [`pages_to_cache`] names.
    PageMiss,
    /// The read is too much work for the event loop, or has failed. More pages would not help, so an owner must answer.
    OverBudget,
}

struct LimitedCache<'a> {
    pages: Option<&'a PageCache>,
    work: Cell<usize>,
}

/// Runs a command that changes nothing and [needs no time](Command::needs_time), on a short value or a descriptor.
#[must_use]
pub fn run_cached(command: &Command, value: Option<&Value>, pages: Option<&PageCache>) -> CachedOutcome {
    let mut slot = Slot::new(value.cloned(), 0);
    // Only commands on collections and bits can do much work. Any other read of a value without pages at most copies
    // it, and needs no budget.
    if !matches!(command, Command::Collection(_) | Command::Bits(_)) && Descriptor::root_of(value).is_none() {
        return CachedOutcome::Done(command.run(&mut slot));
    }
    let source = LimitedCache { pages, work: Cell::new(0) };
    let pager = Pager::new(&source, PageLimits::default(), PageIds::default());
    let reply = pager.guard(&mut slot, WORK_MAX, |slot| command.run_with(slot, Some(&pager)));
    let missing = pager.missing.take();
    if !missing.is_empty() && pages.is_some() && source.try_spend(missing.len() * USUAL_PAGE_LEN) {
        return CachedOutcome::PageMiss;
    }
    // An error may be caused by these narrow limits, so only an owner may report one.
    if matches!(reply, Reply::Error(_)) { CachedOutcome::OverBudget } else { CachedOutcome::Done(reply) }
}

/// What to fetch for a command that has [missed](CachedOutcome::PageMiss) pages, and for later ones like it.
#[must_use]
pub fn pages_to_cache(command: &Command, value: &Value, pages: &PageCache) -> Miss {
    let pager = Pager::new(pages, PageLimits::default(), PageIds::default());
    let mut slot = Slot::new(Some(value.clone()), 0);
    pager.guard(&mut slot, WORK_MAX, |slot| command.run_with(slot, Some(&pager)));
    if let Some(Descriptor { root, .. }) = Descriptor::of(value)
        && root.len <= CACHED_WHOLE_LEN_MAX
    {
        read_ahead(&pager, root, NEIGHBORS_LEN);
    }
    let mut prefetch = Prefetch::new(slot.value);
    prefetch.offer(command);
    prefetch.into_miss(pager.missing.take().into_iter().collect())
}

impl PageSource for LimitedCache<'_> {
    fn page(&self, id: PageId) -> Option<Page> {
        self.pages?.page(id).filter(|page| self.try_spend(page.bytes().len()))
    }

    fn try_spend(&self, len: usize) -> bool {
        self.work.update(|work| work.saturating_add(len));
        self.work.get() <= WORK_MAX
    }
}
