//! The memory that the transactions and long reads of a front end have for pages.

use std::sync::Arc;

use dkvs_commands::pages::{PageCache, PageLimits};
use dkvs_metrics::Budget;
use tokio::sync::Semaphore;

const BESIDE_TURN_LEN_MAX: usize = 64 << 20;

/// Its clones share it, so the clients of all threads have one.
#[derive(Clone, Debug)]
pub struct PageMemory {
    pub(super) cache: PageCache,
    pub(super) limits: PageLimits,
    /// Only one reader at a time may keep pages up to the limit of a transaction.
    pub(super) large_turn: Arc<Semaphore>,
    /// What the other large readers share meanwhile.
    pub(super) beside_turn: Budget,
}

impl PageMemory {
    /// `limits` shape the pages that transactions make.
    #[must_use]
    pub fn new(cache_len_max: usize, limits: PageLimits) -> Self {
        Self {
            cache: PageCache::new(cache_len_max),
            limits,
            large_turn: Arc::new(Semaphore::new(1)),
            beside_turn: Budget::new(BESIDE_TURN_LEN_MAX),
        }
    }
}
