//! Limits the operations that a client has at the servers.
//!
//! Requests that a server cannot take yet wait in its socket. There they look lost, so the client repeats them, and
//! they expire just before their turn. With enough of them, the server finishes almost nothing. So further operations
//! wait here, where they cost the servers nothing, and where it is certain that they had no effect.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use crate::error::{Error, QuorumKind, QuorumReport, no_server};

/// An operation waits for this part of its time at most. The servers need the rest.
const WAIT_SHARE: u32 = 2;

/// Places for operations of one kind.
pub(crate) struct Window {
    places: Arc<Semaphore>,
    /// Keeps the time of waiting operations, because their own threads may have no timers.
    runtime: Handle,
}

impl Window {
    pub(crate) fn new(places: usize) -> Result<Self, Error> {
        if places == 0 {
            return Err(Error::Usage("operations_max is 0; it must be at least 1".into()));
        }
        let places = Arc::new(Semaphore::new(places.min(Semaphore::MAX_PERMITS)));
        Ok(Self { places, runtime: Handle::current() })
    }

    /// Takes a place for an operation with this timeout.
    pub(crate) async fn enter(&self, timeout: Duration) -> Result<OwnedSemaphorePermit, Error> {
        if let Ok(place) = self.places.clone().try_acquire_owned() {
            return Ok(place);
        }
        let (start, place) = (Instant::now(), self.places.clone().acquire_owned());
        let waiting = async move { timeout_at(start + timeout / WAIT_SHARE, place).await.ok()?.ok() };
        let not_sent = || QuorumReport { kind: QuorumKind::NotSent, ..no_server(Vec::new(), start) };
        self.runtime.spawn(waiting).await.ok().flatten().ok_or_else(|| Error::Unavailable(not_sent()))
    }
}
