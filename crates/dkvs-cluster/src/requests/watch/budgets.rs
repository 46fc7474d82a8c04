//! Limits what all clients together may watch at one server.

use dkvs_metrics::Budget;

const WATCHED_KEYS_MAX: usize = 131_072;
const WATCH_BYTES_MAX: usize = 128 << 20;

#[derive(Clone, Debug)]
pub(crate) struct WatchBudgets {
    pub(crate) keys: Budget,
    pub(crate) bytes: Budget,
}

impl WatchBudgets {
    pub(crate) fn new() -> Self {
        Self { keys: Budget::new(WATCHED_KEYS_MAX), bytes: Budget::new(WATCH_BYTES_MAX) }
    }
}
