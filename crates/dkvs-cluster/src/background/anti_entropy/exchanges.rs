//! Limits the concurrent record exchanges of one anti-entropy pass. An *exchange* sends records to the peer or fetches
//! them, and holds permits while it is under way.

use std::cell::Cell;

use dkvs_proto::message::client::OwnerAnswer;
use dkvs_replica::ReplicaError;
use dkvs_storage::StoreError;
use futures::stream::{Stream, StreamExt};
use tokio::sync::{Semaphore, SemaphorePermit};

const RECORDS_AT_ONCE: usize = 32;

/// Why a pass stopped early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Halt {
    #[error("the other server: {0:?}")]
    NotAnswered(OwnerAnswer),
    #[error("the other server is busy with another anti-entropy pass")]
    Busy,
    #[error("one of the two servers has not read its records yet")]
    NotBuilt,
    #[error("this server: {0}")]
    Local(#[from] ReplicaError),
    #[error("another part of the anti-entropy pass has failed")]
    Over,
}

impl From<StoreError> for Halt {
    fn from(error: StoreError) -> Self {
        Self::Local(error.into())
    }
}

/// Permits for exchanges. The first failure closes them: running exchanges finish, and no new one starts.
pub(crate) struct ExchangePermits {
    pub(crate) permits: Semaphore,
    /// A single permit that serializes transfers once the peer has reported overload.
    serial: Semaphore,
    pub(crate) is_serial: Cell<bool>,
}

impl ExchangePermits {
    pub(crate) fn new(is_serial: bool) -> Self {
        Self {
            permits: Semaphore::new(RECORDS_AT_ONCE),
            serial: Semaphore::new(1),
            is_serial: Cell::new(is_serial),
        }
    }

    /// Takes the single permit if transfers are serialized. Fails once the pass has halted.
    pub(crate) async fn serial_permit(&self) -> Result<Option<SemaphorePermit<'_>>, OwnerAnswer> {
        if self.permits.is_closed() {
            return Err(OwnerAnswer::TimedOut);
        }
        if !self.is_serial.get() {
            return Ok(None);
        }
        self.serial.acquire().await.map(Some).map_err(|_| OwnerAnswer::TimedOut)
    }

    /// Waits for all exchanges, and returns the first failure.
    pub(crate) async fn finish(
        &self,
        mut under_way: impl Stream<Item = Result<(), Halt>> + Unpin,
    ) -> Result<(), Halt> {
        let mut first = Ok(());
        while let Some(done) = under_way.next().await {
            if let Err(halt) = done {
                self.permits.close();
                self.serial.close();
                // `Over` only follows from another failure, so that failure replaces it.
                if matches!(first, Ok(()) | Err(Halt::Over)) {
                    first = Err(halt);
                }
            }
        }
        first
    }
}

#[cfg(test)]
mod tests {
    use futures::stream::FuturesUnordered;
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn after_a_failure_the_exchanges_under_way_end_and_nothing_more_begins() {
        let limits = ExchangePermits::new(false);
        let (begun, ended) = (Cell::new(0), Cell::new(0));
        let exchange = async |number| {
            let _permit = limits.permits.acquire().await.map_err(|_| Halt::Over)?;
            begun.set(begun.get() + 1);
            yield_now().await;
            if number == 1 {
                return Err(Halt::NotAnswered(OwnerAnswer::TimedOut));
            }
            yield_now().await;
            ended.set(ended.get() + 1);
            Ok(())
        };
        let exchanges: FuturesUnordered<_> = (0..100).map(exchange).collect();
        let done = limits.finish(exchanges).await;
        assert!(matches!(done, Err(Halt::NotAnswered(OwnerAnswer::TimedOut))), "{done:?}");
        let (begun, ended) = (begun.get(), ended.get());
        assert!((RECORDS_AT_ONCE..=2 * RECORDS_AT_ONCE).contains(&begun), "{begun}");
        assert_eq!(ended, begun - 1, "all but the one that failed");
        assert!(limits.serial_permit().await.is_err(), "nothing more is sent");
    }
}
