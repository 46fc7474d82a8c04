//! State that all threads of a store share: failure, shutdown and backlog. After a failed write the store is
//! *poisoned*: it refuses all writes until it is reopened.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::backpressure::Backpressure;
use crate::{StoreError, Usage};

/// The pause before a retry after a failed read, or after running out of space or descriptors.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Condition {
    /// The first failure.
    pub(crate) poison: OnceLock<Arc<str>>,
    /// Whether a commit with `Durability::Interval` waits for a sync.
    pub(crate) is_unsynced: AtomicBool,
    /// Bytes of all WAL segments.
    pub(crate) wal_bytes: AtomicU64,
    pub(crate) backpressure: Backpressure,
    /// Why the last attempt to flush a segment, or to start a new one, has failed, if it has.
    obstacle: Mutex<Option<StoreError>>,
    pub(crate) usage: Arc<Usage>,
    is_closing: Mutex<bool>,
    /// Wakes the threads that pause.
    news: Condvar,
}

impl Condition {
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        self.poison.get().map_or(Ok(()), |reason| Err(StoreError::Poisoned { reason: Arc::clone(reason) }))
    }

    /// Runs `work` unless the store is poisoned. A failure poisons the store until it is reopened.
    pub(crate) fn guarded<A>(
        &self,
        what: &str,
        work: impl FnOnce() -> Result<A, StoreError>,
    ) -> Result<A, StoreError> {
        self.check()?;
        let reason: Arc<str> = match work() {
            Ok(done) => return Ok(done),
            Err(error) => format!("{what} failed: {error}").into(),
        };
        tracing::error!(%reason, "the store takes no more writes until a restart, because one has failed");
        let _ = self.poison.set(Arc::clone(&reason));
        Err(StoreError::Unknown { reason })
    }

    /// Like [`Self::guarded`], for retryable work. A failed read does not poison the store, nor does running out of
    /// space or descriptors. `is_logged` limits the log to one line for a series of such failures. Returns `None` after
    /// any failure.
    pub(crate) fn attempt<A>(
        &self,
        what: &str,
        is_logged: &mut bool,
        work: impl FnOnce() -> Result<A, StoreError>,
    ) -> Option<A> {
        let attempt = || match work() {
            Err(error) if error.is_shortage() || error.unreadable_file().is_some() => {
                if !std::mem::replace(is_logged, true) {
                    tracing::warn!(%error, "{what} has to wait, and will be tried again");
                }
                Ok(None)
            }
            done => {
                *is_logged = false;
                done.map(Some)
            }
        };
        self.guarded(what, attempt).ok().flatten()
    }

    /// Like [`Self::attempt`], for work whose failure makes the WAL grow. Keeps the error for [`Self::stalled_by`].
    pub(crate) fn attempt_for_wal<A>(
        &self,
        what: &str,
        is_logged: &mut bool,
        work: impl FnOnce() -> Result<A, StoreError>,
    ) -> Option<A> {
        self.attempt(what, is_logged, || {
            let result = work();
            *self.obstacle.lock() = result.as_ref().err().cloned();
            result
        })
    }

    /// See [`Store::stalled_by`](crate::Store::stalled_by).
    pub(crate) fn stalled_by(&self) -> Option<StoreError> {
        if !self.backpressure.is_nearly_full() {
            return None;
        }
        self.obstacle.lock().clone()
    }

    /// Sleeps until woken or for `time`. Returns whether the thread should continue.
    pub(crate) fn pause(&self, time: Duration) -> bool {
        let mut is_closing = self.is_closing.lock();
        if !*is_closing {
            self.news.wait_for(&mut is_closing, time);
        }
        !*is_closing && self.check().is_ok()
    }

    /// Wakes all paused threads, for example because there are new tables.
    pub(crate) fn wake(&self) {
        self.news.notify_all();
    }

    pub(crate) fn close(&self) {
        *self.is_closing.lock() = true;
        self.wake();
    }
}
