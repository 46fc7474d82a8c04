//! Admits reads of long values in the order in which they began.
//!
//! A pipeline's replies leave in that order. If a later value took the reply budget first, an earlier read would wait
//! for memory that only its own reply can free.

use std::collections::BTreeSet;

use tokio::sync::watch;

/// The numbers of the reads that have neither ended nor been admitted.
#[derive(Default)]
pub(super) struct ReadOrder(watch::Sender<BTreeSet<u64>>);

/// A read's place in the order, until it is dropped.
pub(super) struct Place<'a> {
    order: &'a ReadOrder,
    number: u64,
}

impl ReadOrder {
    pub(super) fn enter(&self) -> Place<'_> {
        let mut number = 0;
        self.0.send_modify(|waiting| {
            number = waiting.last().map_or(0, |last| last + 1);
            waiting.insert(number);
        });
        Place { order: self, number }
    }
}

impl Place<'_> {
    pub(super) fn is_first(&self) -> bool {
        self.order.0.borrow().first() == Some(&self.number)
    }

    pub(super) async fn until_first(&self) {
        // The sender outlives this place, so the wait cannot fail.
        let _ = self.order.0.subscribe().wait_for(|waiting| waiting.first() == Some(&self.number)).await;
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.order.0.send_modify(|waiting| {
            waiting.remove(&self.number);
        });
    }
}
