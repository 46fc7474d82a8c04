//! Hinted handoff within a datacenter: one hint per message, with a window that limits the messages in flight.

use std::cell::Cell;

use dkvs_replica::ReplicaError;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::HintPage;
use super::delivery::{Courier, Delivery};

const WINDOW_MAX: usize = 16;

/// How many hints may be under way to one peer. Overload or a timeout shrinks the window to 1, and each acknowledgement
/// grows it by 1. With a fixed window, the first hints would always fill an overloaded peer, and starve the rest.
pub(super) struct Window(Cell<usize>);

impl Window {
    pub(super) fn new() -> Self {
        Self(Cell::new(WINDOW_MAX))
    }

    fn len(&self) -> usize {
        self.0.get()
    }

    fn adapt(&self, delivery: Delivery) {
        match delivery {
            Delivery::Done => self.0.set((self.len() + 1).min(WINDOW_MAX)),
            Delivery::Refused => {}
            Delivery::RetryLater | Delivery::GiveUp => self.0.set(1),
        }
    }
}

/// Delivers a page of hints, and returns the worst outcome.
pub(super) async fn send_page(
    courier: Courier<'_>,
    window: &Window,
    page: HintPage,
) -> Result<Delivery, ReplicaError> {
    let mut hints = page.into_iter();
    let mut in_flight = FuturesUnordered::new();
    let mut worst = Delivery::Done;
    loop {
        while worst != Delivery::GiveUp
            && in_flight.len() < window.len()
            && let Some((key, hint)) = hints.next()
        {
            in_flight.push(courier.deliver(key, hint));
        }
        let Some(delivery) = in_flight.next().await.transpose()? else { return Ok(worst) };
        window.adapt(delivery);
        worst = worst.max(delivery);
    }
}
