//! One budget for the memory that waits for clients: values that were read, replies that are not sent, and requests
//! that arrive meanwhile.
//!
//! Memory is charged when it is taken, even beyond the limit. While the budget is exhausted, nothing long is added:
//! reads of long values wait, connections read no requests ahead, and those whose clients have stalled are closed.
//! Short commands never wait for it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::failure::Failure;
use crate::metrics::Metrics;

/// A client that makes no progress for this time loses its connection when the budget is exhausted.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(2);

/// Reads fail when the budget has been exhausted for this time. Unfinished `MGET`s may hold all of it, and would wait
/// for each other for ever.
const EXHAUSTED_MAX: Duration = Duration::from_secs(5);

const EXHAUSTED: Failure =
    Failure::fixed("TRYAGAIN the memory for replies is taken by replies that clients have not read yet");

pub(crate) struct Budget {
    limit: usize,
    /// Wakes its receivers when the budget becomes exhausted or available.
    usage: watch::Sender<Usage>,
    metrics: Arc<Metrics>,
}

#[derive(Default)]
struct Usage {
    len: usize,
    exhausted_at: Option<Instant>,
}

/// Bytes that count against the budget until this is dropped.
pub(crate) struct Charge {
    budget: Arc<Budget>,
    len: usize,
}

impl Budget {
    pub(crate) fn new(limit: usize, metrics: Arc<Metrics>) -> Arc<Self> {
        Arc::new(Self { limit, usage: watch::Sender::default(), metrics })
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    pub(crate) fn charge(self: &Arc<Self>, len: usize) -> Charge {
        self.change(|before| before + len);
        Charge { budget: self.clone(), len }
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.usage.borrow().exhausted_at.is_some()
    }

    pub(crate) async fn exhausted(&self) {
        // The sender lives as long as `self`.
        let _ = self.usage.subscribe().wait_for(|usage| usage.exhausted_at.is_some()).await;
    }

    pub(crate) async fn available(&self) {
        let _ = self.usage.subscribe().wait_for(|usage| usage.exhausted_at.is_none()).await;
    }

    /// Waits until something long may be added.
    pub(crate) async fn admit(&self) -> Result<(), Failure> {
        let since = || self.usage.borrow().exhausted_at;
        while let Some(exhausted_at) = since() {
            if exhausted_at.elapsed() >= EXHAUSTED_MAX {
                return Err(EXHAUSTED);
            }
            let _ = timeout_at(exhausted_at + EXHAUSTED_MAX, self.available()).await;
        }
        Ok(())
    }

    fn change(&self, change: impl FnOnce(usize) -> usize) {
        self.usage.send_if_modified(|usage| {
            usage.len = change(usage.len);
            self.metrics.set_reply_bytes(usage.len);
            let is_exhausted = usage.len > self.limit;
            let has_changed = is_exhausted != usage.exhausted_at.is_some();
            if has_changed {
                usage.exhausted_at = is_exhausted.then(Instant::now);
            }
            has_changed
        });
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.change(|before| before - self.len);
    }
}
