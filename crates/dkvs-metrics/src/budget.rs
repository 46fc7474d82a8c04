//! The one type for limits that requests share: bytes, connections, requests in flight.
//!
//! A request holds its share as a [`Permit`], and releases it on drop. The caller chooses what happens at the limit:
//! [`Budget::try_take`] sheds load, [`Budget::take`] applies backpressure, and [`Budget::charge`] accounts for memory
//! that is already allocated. docs/internals/gauges.md lists all limits.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::gauge::{Gauge, Level};

/// A limit with its gauge. Clones share it.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    limit: usize,
    taken: AtomicUsize,
    gauge: Gauge,
    /// Tasks waiting on `changed`. While there are none, a release skips the notification and its lock.
    waiters: AtomicUsize,
    changed: Notify,
    /// Held by the first task in [`Budget::take`], so that small requests cannot starve a large one.
    queue: tokio::sync::Mutex<()>,
    overdrawn_at: Mutex<Option<Instant>>,
}

/// A share of a [`Budget`], released on drop.
#[derive(Debug)]
pub struct Permit {
    budget: Budget,
    amount: usize,
}

impl Budget {
    /// An unused budget.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        let (taken, waiters, changed, queue, overdrawn_at) = Default::default();
        Self(Arc::new(Shared {
            limit,
            taken,
            gauge: Gauge::new(limit),
            waiters,
            changed,
            queue,
            overdrawn_at,
        }))
    }

    /// The most that [`Budget::try_take`] and [`Budget::take`] grant in total.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.0.limit
    }

    /// The sum of all permits.
    #[must_use]
    pub fn taken(&self) -> usize {
        self.0.taken.load(SeqCst)
    }

    /// Whether nothing is left.
    #[must_use]
    pub fn is_used_up(&self) -> bool {
        self.taken() >= self.0.limit
    }

    /// A snapshot of its gauge, under this name.
    #[must_use]
    pub fn level(&self, name: &'static str) -> Level {
        Level { now: self.taken() as u64, ..self.0.gauge.level(name) }
    }

    /// An empty permit, which can [grow](Permit::try_grow).
    #[must_use]
    pub fn empty_permit(&self) -> Permit {
        self.permit(0)
    }

    /// Takes `amount` if it fits and no task is waiting on this budget.
    #[must_use]
    pub fn try_take(&self, amount: usize) -> Option<Permit> {
        if !self.try_add(amount) {
            return None;
        }
        Some(self.permit(amount))
    }

    /// Waits for `amount`, in FIFO order. An amount above the limit takes the whole budget.
    pub async fn take(&self, amount: usize) -> Permit {
        let amount = amount.min(self.0.limit);
        if !self.try_add(amount) {
            let _waiting = WaiterGuard::begin(&self.0);
            let _first = self.0.queue.lock().await;
            self.until(|| self.add_if_fits(amount)).await;
        }
        self.permit(amount)
    }

    /// Takes `amount` even beyond the limit.
    #[must_use]
    pub fn charge(&self, amount: usize) -> Permit {
        let before = self.0.taken.fetch_add(amount, SeqCst);
        self.0.gauge.rose_to(before + amount);
        if before <= self.0.limit && before + amount > self.0.limit {
            *self.0.overdrawn_at.lock() = Some(Instant::now());
            self.0.gauge.was_full();
            self.wake();
        }
        self.permit(amount)
    }

    /// Whether the budget is *overdrawn*: [`Budget::charge`] has taken more than the limit.
    #[must_use]
    pub fn is_overdrawn(&self) -> bool {
        self.taken() > self.0.limit
    }

    /// When charges went over the limit, if they still are.
    #[must_use]
    pub fn overdrawn_since(&self) -> Option<Instant> {
        let overdrawn_at = self.0.overdrawn_at.lock();
        let since = (*overdrawn_at)?;
        if self.is_overdrawn() { Some(since) } else { None }
    }

    /// Waits until [`Budget::is_overdrawn`] equals `is_overdrawn`. Use this only on budgets that are only charged,
    /// because [`Budget::try_take`] fails meanwhile.
    pub async fn until_overdrawn(&self, is_overdrawn: bool) {
        let _waiting = WaiterGuard::begin(&self.0);
        self.until(|| self.is_overdrawn() == is_overdrawn).await;
    }

    async fn until(&self, is_true: impl Fn() -> bool) {
        loop {
            // Subscribe before the check, so that no wakeup is lost.
            let changed = pin!(self.0.changed.notified());
            if is_true() {
                return;
            }
            changed.await;
        }
    }

    fn try_add(&self, amount: usize) -> bool {
        let is_added = self.0.waiters.load(SeqCst) == 0 && self.add_if_fits(amount);
        if !is_added {
            self.0.gauge.was_full();
        }
        is_added
    }

    fn add_if_fits(&self, amount: usize) -> bool {
        let added = |taken: usize| taken.checked_add(amount).filter(|sum| *sum <= self.0.limit);
        let Ok(before) = self.0.taken.fetch_update(SeqCst, SeqCst, added) else { return false };
        self.0.gauge.rose_to(before + amount);
        true
    }

    fn permit(&self, amount: usize) -> Permit {
        Permit { budget: self.clone(), amount }
    }

    fn wake(&self) {
        if self.0.waiters.load(SeqCst) > 0 {
            self.0.changed.notify_waiters();
        }
    }
}

impl Permit {
    /// The amount held.
    #[must_use]
    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Takes `more` as [`Budget::try_take`] does. Returns whether it succeeded.
    pub fn try_grow(&mut self, more: usize) -> bool {
        let is_added = self.budget.try_add(more);
        self.amount += if is_added { more } else { 0 };
        is_added
    }

    /// Waits for `more` as [`Budget::take`] does.
    pub async fn grow(&mut self, more: usize) {
        self.amount += std::mem::take(&mut self.budget.take(more).await.amount);
    }

    /// Like [`Permit::try_grow`], but caps the permit at the budget's limit.
    pub fn try_grow_capped(&mut self, more: usize) -> bool {
        self.try_grow(more.min(self.budget.limit().saturating_sub(self.amount)))
    }

    /// Releases the whole amount, and leaves the permit empty.
    pub fn release(&mut self) {
        if self.amount > 0 {
            self.budget.0.taken.fetch_sub(std::mem::take(&mut self.amount), SeqCst);
            self.budget.wake();
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.release();
    }
}

/// Counts a task as a waiter until dropped, so that cancellation is safe.
struct WaiterGuard<'a>(&'a Shared);

impl<'a> WaiterGuard<'a> {
    fn begin(shared: &'a Shared) -> Self {
        shared.waiters.fetch_add(1, SeqCst);
        Self(shared)
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.waiters.fetch_sub(1, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use futures::poll;

    use super::*;

    #[test]
    fn a_permit_counts_until_it_is_dropped_and_may_grow_to_the_limit() {
        let budget = Budget::new(3);
        let mut two = budget.try_take(2).unwrap();
        assert!(budget.try_take(2).is_none() && !two.try_grow(5));
        assert!(two.try_grow_capped(5) && budget.try_take(1).is_none());
        drop(two);
        assert_eq!(budget.level("test"), Level { name: "test", now: 0, peak: 3, limit: 3, full: 3 });
    }

    #[tokio::test]
    async fn small_requests_do_not_overtake_a_large_one_unless_it_gives_up() {
        let budget = Budget::new(3);
        let one = budget.take(1).await;
        let (mut large, mut small) = (Box::pin(budget.take(9)), Box::pin(budget.take(1)));
        assert!(poll!(&mut large).is_pending() && poll!(&mut small).is_pending());
        assert!(budget.try_take(1).is_none());
        drop(one);
        assert_eq!(poll!(&mut large).map(|permit| permit.amount()), Poll::Ready(3));
        assert!(poll!(&mut small).is_ready());

        let _one = budget.take(1).await;
        let (mut large, mut small) = (Box::pin(budget.take(3)), Box::pin(budget.take(1)));
        assert!(poll!(&mut large).is_pending() && poll!(&mut small).is_pending());
        drop(large);
        assert!(poll!(&mut small).is_ready() && budget.try_take(2).is_some());
    }

    #[tokio::test]
    async fn charges_overdraw_the_budget_and_wake_those_who_watch() {
        let budget = Budget::new(3);
        let (_three, mut overdrawn) = (budget.charge(3), pin!(budget.until_overdrawn(true)));
        assert!(poll!(&mut overdrawn).is_pending() && budget.overdrawn_since().is_none());
        let (one, mut within) = (budget.charge(1), pin!(budget.until_overdrawn(false)));
        assert!(poll!(overdrawn).is_ready() && poll!(&mut within).is_pending());
        assert!(budget.overdrawn_since().is_some());
        drop(one);
        assert!(poll!(within).is_ready() && budget.overdrawn_since().is_none());
    }
}
