//! Limits the memory of values in flight, so that a slow client costs only itself.
//!
//! - Short values are not counted. The limit on connections bounds them.
//! - Events have a budget of their own. They wait for it, and other requests would have to wait behind them.
//! - While a budget is more than half taken, clients that move their values slowly are cut off.

use std::sync::Arc;
use std::time::Duration;

use dkvs_metrics::{Budget, Permit};
use tokio::sync::Mutex;
use tokio::task::yield_now;

/// Each of the two budgets. It is raised if two of the longest values would not fit.
const BYTES_MAX: usize = 64 << 20;

const SHORT_LEN: usize = 8 << 10;

/// A client is slow if it moves fewer bytes than these in this time.
pub(crate) const SLOW_LEN: u64 = 64 << 10;
pub(crate) const SLOW_TIME: Duration = Duration::from_secs(1);

/// Clones share the budgets.
#[derive(Clone, Debug)]
pub(crate) struct ValueMemory {
    requests: Budget,
    events: Budget,
    event_turn: Arc<Mutex<()>>,
}

impl ValueMemory {
    pub(crate) fn new(value_len_max: usize) -> Self {
        let limit = BYTES_MAX.max(2 * value_len_max);
        Self { requests: Budget::new(limit), events: Budget::new(limit), event_turn: Arc::default() }
    }

    /// For the body of a request or a response. `None` if it does not fit now.
    pub(crate) fn try_take(&self, len: usize) -> Option<Permit> {
        if len <= SHORT_LEN { Some(self.requests.empty_permit()) } else { self.requests.try_take(len) }
    }

    /// Long events begin one at a time. All watchers of a key wake together, and requests must not wait until each of
    /// them has encoded its event.
    pub(crate) async fn take_for_event(&self, len: usize) -> Permit {
        if len <= SHORT_LEN {
            return self.events.empty_permit();
        }
        let permit = self.events.take(len).await;
        let _turn = self.event_turn.lock().await;
        yield_now().await;
        permit
    }

    /// Whether slow clients must give way.
    pub(crate) fn is_scarce(&self) -> bool {
        [&self.requests, &self.events].iter().any(|budget| budget.taken() > budget.limit() / 2)
    }
}
