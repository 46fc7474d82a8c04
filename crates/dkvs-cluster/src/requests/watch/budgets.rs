//! Limits what all clients together may watch at one server.

use dkvs_metrics::Budget;
use dkvs_metrics::memory::{self, Share};

const WATCHED_KEYS_MAX: usize = 131_072;

#[derive(Clone, Debug)]
pub(crate) struct WatchBudgets {
    pub(crate) keys: Budget,
    pub(crate) bytes: Budget,
}

impl WatchBudgets {
    pub(crate) fn new() -> Self {
        Self { keys: Budget::new(WATCHED_KEYS_MAX), bytes: Budget::new(memory::share(Share::Watches)) }
    }
}
