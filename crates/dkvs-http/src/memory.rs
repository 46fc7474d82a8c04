//! Limits the memory of values in flight, so that a slow client harms only itself.
//!
//! - Short values are not counted. The limit on connections bounds them.
//! - A body reserves memory as it arrives. If there is none, it waits for its turn, and its client waits for TCP.
//! - A read that finds no memory for its value drops it, waits for its turn, and reads again.
//! - One value at a time may exceed the budget: it has the *overdraft*. So some body always completes, however many
//!   compete, and siblings can be read even if their JSON is longer than the whole budget.
//! - Server-sent events have a budget of their own, because all watchers of a key wake together, and other requests
//!   would queue behind them.
//! - While a budget is more than half used, memory is *scarce*, and clients that transfer their values slowly are
//!   disconnected.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dkvs_metrics::memory::{self, Share};
use dkvs_metrics::{Budget, Outcome, Permit};
use tokio::sync::Mutex;
use tokio::task::yield_now;
use tokio::time::timeout;

use crate::answer::{Early, no_capacity};

const SHORT_LEN: usize = 8 << 10;

/// What is reserved for a value whose first read has failed.
const UNKNOWN_LEN: usize = 8 << 20;

/// A request that has waited this long for memory is refused.
const WAIT_MAX: Duration = Duration::from_secs(10);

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
    /// How many reads have found a long value.
    long_reads: Arc<AtomicU64>,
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
            long_reads: Arc::default(),
        }
    }

    pub(crate) fn empty_reservation(&self) -> Reservation {
        Reservation { bytes: self.requests.empty_permit(), overdraft: None }
    }

    /// Whether `len` bytes fit the budget now, without the overdraft.
    pub(crate) fn could_take(&self, len: usize) -> bool {
        len <= SHORT_LEN || self.requests.taken() + len <= self.requests.limit()
    }

    /// Raises a reservation to `len` bytes. Returns whether they fit.
    pub(crate) fn try_grow(&self, reserved: &mut Reservation, len: usize) -> bool {
        let more = len.saturating_sub(reserved.bytes.amount());
        if len <= SHORT_LEN || more == 0 || reserved.overdraft.is_some() || reserved.bytes.try_grow(more) {
            return true;
        }
        reserved.overdraft = self.overdraft.try_take(1);
        reserved.overdraft.is_some()
    }

    /// Waits until a reservation has `len` bytes, or the overdraft.
    pub(crate) async fn grow(&self, reserved: &mut Reservation, len: usize) -> Result<(), Early> {
        let Reservation { bytes, overdraft } = reserved;
        let more = len.saturating_sub(bytes.amount());
        let turn = async {
            tokio::select! {
                biased;
                () = bytes.grow(more), if len <= self.requests.limit() => {}
                permit = self.overdraft.take(1) => *overdraft = Some(permit),
            }
        };
        // Boxed, so that this rare path does not enlarge every request's future.
        Box::pin(timeout(WAIT_MAX, turn)).await.map_err(|_| no_capacity())
    }

    /// Runs `read`, and reserves the `len` of its result.
    pub(crate) async fn read<A, F: Future<Output = Result<A, Early>>>(
        &self,
        read: impl Fn() -> F,
        len: fn(&A) -> usize,
    ) -> Result<(A, Reservation), Early> {
        let mut reserved = self.empty_reservation();
        let long_reads = self.long_reads.load(Ordering::Relaxed);
        let needed = match read().await {
            Ok(found) => {
                let len = len(&found);
                if len > SHORT_LEN {
                    self.long_reads.fetch_add(1, Ordering::Relaxed);
                }
                if self.try_grow(&mut reserved, len) {
                    return Ok((found, reserved));
                }
                len
            }
            // The read may only have timed out behind the long values of others.
            Err((Outcome::Unavailable, _)) if self.long_reads.load(Ordering::Relaxed) != long_reads => {
                UNKNOWN_LEN
            }
            Err(failure) => return Err(failure),
        };
        self.grow(&mut reserved, needed).await?;
        Ok((read().await?, reserved))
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

    fn try_take(memory: &ValueMemory, len: usize) -> Option<Reservation> {
        let mut reserved = memory.empty_reservation();
        memory.try_grow(&mut reserved, len).then_some(reserved)
    }

    #[test]
    fn one_of_the_bodies_that_fill_the_budget_can_always_complete() {
        let memory = ValueMemory::new(0);
        let [mut first, mut second] = [(); 2].map(|()| try_take(&memory, BYTES_MAX / 2).unwrap());
        assert!(!memory.could_take(SHORT_LEN + 1) && memory.could_take(SHORT_LEN));
        assert!(memory.try_grow(&mut first, BYTES_MAX / 2 + 1));
        assert!(!memory.try_grow(&mut second, BYTES_MAX / 2 + 1));
        assert!(memory.try_grow(&mut first, BYTES_MAX));
    }

    #[test]
    fn one_response_at_a_time_may_be_longer_than_the_budget_and_leaves_it_to_others() {
        let memory = ValueMemory::new(0);
        let long = try_take(&memory, 2 * BYTES_MAX).unwrap();
        assert!(try_take(&memory, 2 * BYTES_MAX).is_none() && memory.is_scarce());
        let _other = try_take(&memory, BYTES_MAX).unwrap();
        drop(long);
        assert!(try_take(&memory, 2 * BYTES_MAX).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_read_is_repeated_only_if_long_values_have_arrived_meanwhile() {
        let memory = ValueMemory::new(0);
        for (other_len, is_repeated) in [(SHORT_LEN, false), (SHORT_LEN + 1, true)] {
            let has_failed = std::cell::Cell::new(false);
            let fails_once = || async {
                yield_now().await;
                if has_failed.replace(true) { Ok(1) } else { Err((Outcome::Unavailable, no_capacity().1)) }
            };
            let (read, _) = futures::future::join(
                memory.read(fails_once, |len| *len),
                memory.read(async || Ok(other_len), |len| *len),
            )
            .await;
            assert_eq!(read.is_ok(), is_repeated);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_of_reads_takes_turns_and_gives_up_if_no_memory_comes_free() {
        let memory = ValueMemory::new(0);
        let sending = std::cell::Cell::new(0);
        let respond = async |_| {
            let (_, _reserved) = memory.read(async || Ok(BYTES_MAX / 4), |len| *len).await.ok()?;
            sending.update(|count| count + 1);
            tokio::time::sleep(WAIT_MAX / 20).await;
            Some(sending.replace(sending.get() - 1))
        };
        let at_once: Option<Vec<_>> =
            futures::future::join_all((0..32).map(&respond)).await.into_iter().collect();
        assert_eq!(at_once.unwrap().into_iter().max(), Some(5), "four in the budget, and the overdraft");

        let _held = [(); 2].map(|()| try_take(&memory, BYTES_MAX).unwrap());
        assert_eq!(respond(0).await, None);
    }
}
