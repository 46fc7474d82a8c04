//! Hedged requests (Dean and Barroso 2013, *The Tail at Scale*): if an owner is late, a read also asks another owner.
//!
//! An answer is late once it takes longer than the owner's recent round trips explain, and at least 3 ms. When
//! all owners are slow, hedges would only add to their load, so they have a budget.

use std::future::poll_fn;
use std::task::Poll;

use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{Answered, CallError, Calling};
use futures::{FutureExt, Stream, StreamExt};
use tokio::time::Instant;

use crate::driver::Driver;
use crate::routing::snapshot::Snapshot;

/// What a read learns about one of its calls.
pub(crate) enum Event {
    Ended(Result<Answered, CallError>),
    /// The answer is late, and the call is still in flight.
    Late(Calling),
}

/// Waits until a call ends. With `may_be_late`, it also returns as soon as the call is late.
pub(crate) async fn next_event(call: Result<Calling, CallError>, may_be_late: bool) -> Event {
    let mut call = match call {
        Ok(call) => call,
        Err(error) => return Event::Ended(Err(error)),
    };
    let mut has_begun = false;
    let ended = poll_fn(|cx| match call.poll_unpin(cx) {
        Poll::Ready(answered) => Poll::Ready(Some(answered)),
        Poll::Pending if std::mem::replace(&mut has_begun, true) && may_be_late && call.is_late() => {
            Poll::Ready(None)
        }
        Poll::Pending => Poll::Pending,
    });
    ended.await.map_or_else(|| Event::Late(call), Event::Ended)
}

impl Driver {
    /// Lets the calls that a hedged read no longer needs finish in the background. While they are pending, other reads
    /// avoid their owners. Their outcomes also distinguish a silent owner from a distant one.
    pub(super) fn follow_stragglers(
        &self,
        snapshot: &Snapshot,
        calls: impl Stream<Item = (ServerIndex, Instant, Event)> + Send + 'static,
    ) {
        let driver = self.clone();
        let ring = snapshot.ring.id();
        self.spawn(calls.for_each_concurrent(None, move |(owner, began, event)| {
            let driver = driver.clone();
            async move {
                let answered = match event {
                    Event::Ended(answered) => answered,
                    Event::Late(call) => call.await,
                };
                let snapshot = driver.snapshot();
                match answered {
                    _ if snapshot.ring.id() != ring => {}
                    Ok(_) => driver.note_answer(&snapshot, owner, began),
                    Err(CallError::Absent(_) | CallError::Silent(_)) => snapshot.suspect(owner),
                    Err(_) => {}
                }
            }
        }));
    }
}
