//! One memory budget for the long requests and the queued `MULTI` commands of all connections.
//!
//! A request reserves its memory before it is read, and keeps it until it has run. Without memory it waits, and its
//! socket is not read meanwhile. But RESP reveals a request's length only argument by argument, so partly read requests
//! could deadlock. One of them at a time may therefore exceed the budget: it holds the *overdraft*.
//!
//! The requests of one database may reserve only half of the budget when they begin. So if a large script or
//! transaction blocks one database, the requests that wait behind it leave the other half to other databases.

use std::sync::Arc;
use std::time::Duration;

use dkvs_core::numbering::NUMBER_MAX;
use dkvs_metrics::{Budget, Permit};
use dkvs_resp::ProtocolError;
use tokio::time::timeout;

/// A request is refused after waiting this long, which can happen behind clients that stall in mid-request.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// How often a request that waits for the overdraft checks whether the budget has enough memory again.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

const TOO_LONG: ProtocolError =
    ProtocolError::TooBig("request or transaction: the limit is redis_request_bytes_max");
const CROWDED: ProtocolError =
    ProtocolError::TooBig("requests at the same time: the limit is redis_request_bytes_max");

/// A handle to the budget. Clones share the same budget.
#[derive(Clone)]
pub(crate) struct RequestBudget {
    bytes: Budget,
    overdraft: Budget,
    by_database: Arc<[Budget]>,
}

/// The memory of one connection's request, released on drop.
pub(crate) struct RequestPermit {
    bytes: Permit,
    overdraft: Option<Permit>,
    _of_database: Option<Permit>,
}

impl RequestBudget {
    pub(crate) fn new(limit: usize) -> Self {
        let by_database = (0..=NUMBER_MAX).map(|_| Budget::new(limit / 2)).collect();
        Self { bytes: Budget::new(limit), overdraft: Budget::new(1), by_database }
    }

    /// Waits until `permit` covers `len` bytes of a request to database `db`.
    pub(crate) async fn cover(
        &self,
        permit: &mut Option<Box<RequestPermit>>,
        db: u8,
        len: usize,
    ) -> Result<(), ProtocolError> {
        if len > self.bytes.limit() {
            return Err(TOO_LONG);
        }
        let covering = async {
            if let Some(permit) = permit {
                self.grow(permit, len).await;
            } else {
                let _of_database = Some(self.by_database[usize::from(db)].take(len).await);
                let bytes = self.bytes.take(len).await;
                *permit = Some(Box::new(RequestPermit { bytes, overdraft: None, _of_database }));
            }
        };
        timeout(WAIT_MAX, covering).await.map_err(|_| CROWDED)
    }

    /// Charges `len` bytes to a connection whose client has disconnected. Its writes still run, so its buffers and
    /// short requests stay in memory. The connection limit normally bounds that memory, but a new client may take this
    /// connection's slot. Returns `None` if more than half of the budget would be in use: the rest is kept for the
    /// long requests of connected clients.
    pub(crate) fn try_keep(&self, len: usize) -> Option<Box<RequestPermit>> {
        if self.bytes.taken() + len > self.bytes.limit() / 2 {
            return None;
        }
        Some(Box::new(RequestPermit { bytes: self.bytes.charge(len), overdraft: None, _of_database: None }))
    }

    /// Grows `permit` to `len` bytes. This request does not queue behind those that have not begun, because they may be
    /// waiting for the memory that it already holds.
    async fn grow(&self, permit: &mut RequestPermit, len: usize) {
        let more = len.saturating_sub(permit.bytes.amount());
        if more == 0 {
            return;
        }
        while permit.overdraft.is_none() && self.bytes.taken() + more > self.bytes.limit() {
            permit.overdraft = timeout(CHECK_INTERVAL, self.overdraft.take(1)).await.ok();
        }
        permit.bytes = self.bytes.charge(len);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn of_the_requests_that_fill_the_budget_one_can_always_complete() {
        let budget = RequestBudget::new(10);
        let [mut first, mut second, mut third] = [None, None, None];
        budget.cover(&mut first, 1, 5).await.unwrap();
        budget.cover(&mut second, 2, 5).await.unwrap();
        let mut new = pin!(budget.cover(&mut third, 3, 1));
        assert!(poll!(&mut new).is_pending());

        budget.cover(&mut first, 1, 10).await.unwrap();
        {
            let mut growing = pin!(budget.cover(&mut second, 2, 10));
            assert!(poll!(&mut growing).is_pending());
            drop(first);
            growing.await.unwrap();
        }
        drop(second);
        new.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn the_waiting_requests_of_one_database_leave_memory_to_the_others() {
        let budget = RequestBudget::new(10);
        let [mut first, mut second, mut other] = [None, None, None];
        budget.cover(&mut first, 16, 4).await.unwrap();
        let mut waiting = pin!(budget.cover(&mut second, 16, 4));
        assert!(poll!(&mut waiting).is_pending());
        budget.cover(&mut other, 0, 4).await.unwrap();
        drop(first);
        waiting.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_is_refused_if_it_can_never_fit_or_others_stall() {
        let budget = RequestBudget::new(10);
        let refusal = async |len| budget.cover(&mut None, 1, len).await.unwrap_err().to_string();
        assert_eq!(refusal(11).await, TOO_LONG.to_string());
        let mut stalled = None;
        budget.cover(&mut stalled, 2, 10).await.unwrap();
        assert_eq!(refusal(1).await, CROWDED.to_string());
    }
}
