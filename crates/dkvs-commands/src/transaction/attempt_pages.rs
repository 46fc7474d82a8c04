//! The stored pages that a client has available for one attempt at a transaction. An attempt that lacks a page is
//! repeated once that page is fetched.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use dkvs_proto::page::{DIRECTORY_LEVEL, Page, PageId, PageIds, total_len};

use super::attempt_source::{AttemptSource, Delivery};
use crate::collections::bundle::log::Log;
use crate::collections::bundle::log::cache::LogCache;
use crate::error::CommandError;
use crate::tree::{FILL_MAX, LongAttempt, PageCache, PageLimits, PageMap, PageSource, Pager, SizeLimits};

/// Even commands that do not depend on each other may need this many attempts with a page miss. Read-ahead begins after
/// them.
const MISSED_RUNS_USUAL: u32 = 2;

/// The least and the most bytes that an attempt wants to read ahead.
const READ_AHEAD_MIN: usize = 16 << 10;
const READ_AHEAD_MAX: usize = 4 << 20;

/// Limits on *waste*, the bytes that are read ahead and not used: for each byte that is needed, and in total.
const WASTE_RATIO_MAX: usize = 3;
const WASTE_MAX: usize = 128 << 20;

/// A tree up to this size has no limit on waste, because fetching all of it costs less than repeating a slow script.
const SMALL_TREE_LEN_MAX: usize = 1 << 20;

/// After this many attempts with a page miss, each further attempt allows more waste: `REPEATED_PAGE_LEN` bytes for
/// each page that it has to read again.
const MISSED_RUNS_MANY: u32 = 64;
const REPEATED_PAGE_LEN: usize = 4 << 10;

/// What one transaction has fetched. It keeps these pages to its end, so it makes progress even if the cache is too
/// small.
#[derive(Clone, Debug, Default)]
pub struct FetchedPages {
    /// The pages.
    pub pages: Arc<PageMap>,
    /// The total bytes of the pages.
    pub len: usize,
    /// How many attempts on the present snapshot have missed a page.
    pub missed_attempts: u32,
}

/// The source of a [`WorkingCopy`](super::WorkingCopy). At most one attempt on it may be committed.
#[derive(Debug)]
pub struct AttemptPages {
    fetched: FetchedPages,
    cache: Option<PageCache>,
    /// The folded logs, and the stored number of the bundle among them.
    logs: Option<(LogCache, u8)>,
    /// The ids for new pages.
    pub(super) ids: PageIds,
    pub(super) limits: PageLimits,
    /// The pages that the attempt has read. Its page commit needs them again, whatever the cache evicts.
    pub(super) read: RefCell<PageMap>,
    /// The rest of the budget, in bytes of pages. `None` once the attempt is over budget.
    work_left: Cell<Option<usize>>,
    pub(super) size_limits: SizeLimits,
    /// The source that takes the place of the fetched pages in a *long attempt*, which has its own thread and waits for
    /// missing pages.
    long_attempt: Option<LongAttempt>,
}

impl AttemptPages {
    /// `ids` must be unique to this commit.
    #[must_use]
    pub fn new(fetched: FetchedPages, cache: Option<PageCache>, ids: PageIds, limits: PageLimits) -> Self {
        Self {
            fetched,
            cache,
            logs: None,
            ids,
            limits,
            read: RefCell::default(),
            work_left: Cell::new(Some(usize::MAX)),
            size_limits: SizeLimits::SHORT,
            long_attempt: None,
        }
    }

    /// Lets attempts on the bundle `db` share the work of folding its log.
    #[must_use]
    pub fn with_logs(self, logs: LogCache, db: u8) -> Self {
        Self { logs: Some((logs, db)), ..self }
    }

    /// The log of the bundle with this head, if it has one.
    pub(super) fn open_log(
        &self,
        head: Option<&Page>,
        pager: &Pager<'_>,
    ) -> Result<Option<Log>, CommandError> {
        let (logs, db) = self.logs.clone().unwrap_or_default();
        logs.open(db, head, pager)
    }

    /// Gives an attempt on an event loop a budget of work, in bytes of pages.
    #[must_use]
    pub fn with_work_max(self, len: usize) -> Self {
        Self { work_left: Cell::new(Some(len)), ..self }
    }

    /// Fails a transaction as too large once all its attempts together have had about `count` commands. Its caller then
    /// runs it again as a long step, without that limit.
    #[must_use]
    pub fn with_commands_max(self, count: usize) -> Self {
        let commands_max = count / (self.fetched.missed_attempts as usize + 1);
        Self { size_limits: SizeLimits { commands_max, ..self.size_limits }, ..self }
    }

    /// Makes this a long attempt, with the limits and the page source of `long_attempt`.
    #[must_use]
    pub fn with_long_attempt(self, mut long_attempt: LongAttempt) -> Self {
        long_attempt.shared.clone_from(&self.cache);
        Self { size_limits: long_attempt.size_limits(), long_attempt: Some(long_attempt), ..self }
    }

    /// The rest of the work budget. `None` once the attempt has exceeded it: pages then seem to be missing.
    #[must_use]
    pub fn work_left(&self) -> Option<usize> {
        self.work_left.get()
    }

    /// Whether an earlier attempt has missed pages in the cache.
    pub(super) fn has_fetched(&self) -> bool {
        self.fetched.len > 0
    }

    pub(super) fn source(&self) -> &dyn AttemptSource {
        match &self.long_attempt {
            Some(long_attempt) => long_attempt,
            None => self,
        }
    }

    /// How many bytes around a missing leaf are worth fetching with it.
    ///
    /// A script that pops until it gets nil would otherwise need an attempt for each leaf. The amount doubles with each
    /// attempt, as long as the script uses what it gets, or its attempts cost more than the pages would.
    pub(super) fn read_ahead_len(&self, tree_len: usize) -> usize {
        let Some(doublings) = self.fetched.missed_attempts.checked_sub(MISSED_RUNS_USUAL) else { return 0 };
        let wanted = READ_AHEAD_MIN.saturating_mul(2_usize.saturating_pow(doublings));
        if tree_len <= SMALL_TREE_LEN_MAX {
            return wanted.min(READ_AHEAD_MAX);
        }
        let read = self.read.borrow();
        let needed = total_len(read.values());
        // A script that makes scattered lookups, and stops at the first nil, finds only one missing leaf in each
        // attempt. Its time would be quadratic, so the allowed waste grows with the pages that its attempts read again.
        let repeated_pages =
            read.len().saturating_mul(self.fetched.missed_attempts.saturating_sub(MISSED_RUNS_MANY) as usize);
        let waste = (WASTE_RATIO_MAX * needed).max(repeated_pages.saturating_mul(REPEATED_PAGE_LEN));
        let allowed = needed + waste.min(WASTE_MAX);
        wanted.min(allowed.saturating_sub(self.fetched.len)).min(READ_AHEAD_MAX)
    }

    fn find(&self, id: PageId) -> Option<Page> {
        let mut read = self.read.borrow_mut();
        if let Some(page) = read.page(id) {
            return Some(page);
        }
        let page = self.fetched.pages.page(id).or_else(|| self.cache.as_ref()?.page(id))?;
        read.insert(id, page.clone());
        Some(page)
    }
}

impl PageSource for AttemptPages {
    fn page(&self, id: PageId) -> Option<Page> {
        let page = self.find(id)?;
        // A lookup bisects a wide leaf, so it costs no more than in any other.
        let len_max = if id.level() == DIRECTORY_LEVEL { FILL_MAX } else { usize::MAX };
        if self.try_spend(page.bytes().len().min(len_max)) { Some(page) } else { None }
    }

    fn try_spend(&self, len: usize) -> bool {
        self.work_left.update(|left| left?.checked_sub(len));
        self.work_left().is_some()
    }
}

impl AttemptSource for AttemptPages {
    fn deliver(&self, _: PageId, _: &Pager<'_>) -> Result<Delivery, CommandError> {
        Ok(Delivery::InCommit { read: self.read.take() })
    }
}
