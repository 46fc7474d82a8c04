//! Limits the memory of values in flight, so that a slow client harms only itself.
//!
//! - Short values are not counted. The limit on connections bounds them.
//! - A body reserves memory as it arrives, and is refused if it gets none. So no body waits for another.
//! - One value at a time may exceed the budget: it has the *overdraft*. So some body always completes, however many
//!   compete, and siblings can be read even if their JSON is longer than the whole budget.
//! - Server-sent events have a budget of their own, because they wait for memory, and other requests would queue behind
//!   them.
//! - While a budget is more than half used, memory is *scarce*, and clients that transfer their values slowly are
//!   disconnected.

use std::sync::Arc;
use std::time::Duration;

use dkvs_metrics::memory::{self, Share};
use dkvs_metrics::{Budget, Permit};
use tokio::sync::Mutex;
use tokio::task::yield_now;

const SHORT_LEN: usize = 8 << 10;

/// A client is slow if it transfers fewer than `SLOW_LEN` bytes in `SLOW_TIME`.
pub(crate) const SLOW_LEN: u64 = 64 << 10;
pub(crate) const SLOW_TIME: Duration = Duration::from_secs(1);

/// The memory budgets for values. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct ValueMemory {
    requests: Budget,
    overdraft: Budget,
    events: Budget,
    event_queue: Arc<Mutex<()>>,
}

/// The memory for the body of a request or a response, released on drop.
pub(crate) struct Reservation {
    bytes: Permit,
    overdraft: Option<Permit>,
}

impl Reservation {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.amount() == 0 && self.overdraft.is_none()
    }
}

impl ValueMemory {
    pub(crate) fn new(value_len_max: usize) -> Self {
        // The share is halved, because requests and events each have a budget. With the overdraft, two of the longest
        // values always fit.
        let limit = (memory::share(Share::HttpValues) / 2).max(value_len_max);
        Self {
            requests: Budget::new(limit),
            overdraft: Budget::new(1),
            events: Budget::new(limit),
            event_queue: Arc::default(),
        }
    }

    pub(crate) fn empty_reservation(&self) -> Reservation {
        Reservation { bytes: self.requests.empty_permit(), overdraft: None }
    }

    /// Reserves `len` bytes. `None` if they do not fit now.
    pub(crate) fn try_take(&self, len: usize) -> Option<Reservation> {
        let mut reserved = self.empty_reservation();
        if !self.try_grow(&mut reserved, len) {
            return None;
        }
        Some(reserved)
    }

    /// Whether `len` bytes fit the budget now, without the overdraft.
    pub(crate) fn could_take(&self, len: usize) -> bool {
        len <= SHORT_LEN || self.requests.taken() + len <= self.requests.limit()
    }

    /// Raises a reservation to `len` bytes. Returns whether they fit.
    pub(crate) fn try_grow(&self, reserved: &mut Reservation, len: usize) -> bool {
        let more = len.saturating_sub(reserved.bytes.amount());
        if len <= SHORT_LEN || reserved.overdraft.is_some() || reserved.bytes.try_grow(more) {
            return true;
        }
        reserved.overdraft = self.overdraft.try_take(1);
        reserved.overdraft.is_some()
    }

    /// Waits for the memory for an event. Long events then start one at a time: all watchers of a key wake together,
    /// and requests must not wait until each of them has encoded its event.
    pub(crate) async fn take_for_event(&self, len: usize) -> Permit {
        if len <= SHORT_LEN {
            return self.events.empty_permit();
        }
        let permit = self.events.take(len).await;
        let _guard = self.event_queue.lock().await;
        yield_now().await;
        permit
    }

    /// Whether memory is so scarce that slow clients are disconnected.
    pub(crate) fn is_scarce(&self) -> bool {
        [&self.requests, &self.overdraft, &self.events]
            .iter()
            .any(|budget| budget.taken() > budget.limit() / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: usize = 64 << 20;

    #[test]
    fn one_of_the_bodies_that_fill_the_budget_can_always_complete() {
        let memory = ValueMemory::new(0);
        let [mut first, mut second] = [(); 2].map(|()| memory.try_take(BYTES_MAX / 2).unwrap());
        assert!(!memory.could_take(SHORT_LEN + 1) && memory.could_take(SHORT_LEN));
        assert!(memory.try_grow(&mut first, BYTES_MAX / 2 + 1));
        assert!(!memory.try_grow(&mut second, BYTES_MAX / 2 + 1));
        assert!(memory.try_grow(&mut first, BYTES_MAX));
    }

    #[test]
    fn one_response_at_a_time_may_be_longer_than_the_budget_and_leaves_it_to_others() {
        let memory = ValueMemory::new(0);
        let long = memory.try_take(2 * BYTES_MAX).unwrap();
        assert!(memory.try_take(2 * BYTES_MAX).is_none() && memory.is_scarce());
        let _other = memory.try_take(BYTES_MAX).unwrap();
        drop(long);
        assert!(memory.try_take(2 * BYTES_MAX).is_some());
    }
}
