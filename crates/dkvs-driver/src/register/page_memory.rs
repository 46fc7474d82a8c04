//! The memory that the transactions and long reads of a front end have for the B-tree pages of large collections and
//! bundles.

use std::sync::Arc;

use dkvs_commands::transaction::LogCache;
use dkvs_commands::tree::{PageCache, PageLimits};
use dkvs_metrics::Budget;
use dkvs_metrics::memory::{self, Share};
use tokio::sync::Semaphore;

/// The most background fetches at once. The limit is low, because they are wasted if collections do not fit the cache.
const BACKGROUND_FETCHES_MAX: usize = 4;

/// The folded logs of bundles get the memory for pages divided by this. A fold takes about twice the bytes of its log.
const LOGS_DIVISOR: usize = 4;

/// A front end's page cache and budgets. Clones share them, so that the clients of all threads use the same memory.
#[derive(Clone, Debug)]
pub struct PageMemory {
    /// The pages that recent transactions have read or written.
    pub cache: PageCache,
    pub(crate) logs: LogCache,
    /// The bytes of one lap of all bundles that are being written.
    laps_len: usize,
    pub(super) limits: PageLimits,
    /// A reader that needs more memory than `shared_budget` gives it must hold this permit. So only one reader at a
    /// time keeps pages up to the limit of a transaction.
    pub(super) large_permit: Arc<Semaphore>,
    /// The budget of bytes that the readers without `large_permit` share.
    pub(super) shared_budget: Budget,
    /// Limits the background fetches of pages that cached reads have missed.
    pub(crate) background_fetches: Budget,
}

impl PageMemory {
    /// Creates the memory with `len_max` bytes for the cache and the logs, and pages of the default sizes.
    #[must_use]
    pub fn with_cache_of(len_max: usize) -> Self {
        let logs_len = len_max / LOGS_DIVISOR;
        Self { laps_len: logs_len / 2, ..Self::new(len_max - logs_len, PageLimits::default()) }
    }

    /// Creates the memory. `limits` sets the sizes of the pages that transactions create.
    #[must_use]
    pub fn new(cache_len_max: usize, limits: PageLimits) -> Self {
        let cache = PageCache::new(cache_len_max);
        Self {
            logs: LogCache::beside(cache.clone()),
            laps_len: usize::MAX,
            cache,
            limits,
            large_permit: Arc::new(Semaphore::new(1)),
            shared_budget: Budget::new(memory::share(Share::Readers)),
            background_fetches: Budget::new(BACKGROUND_FETCHES_MAX),
        }
    }

    /// The sizes of the trees that transactions make.
    #[must_use]
    pub fn limits(&self) -> PageLimits {
        PageLimits {
            lap_len: self.limits.lap_len.min(self.laps_len / self.logs.count().max(1)),
            ..self.limits
        }
    }
}
