//! Facts that all threads of a store share: whether it has failed, and how much waits for them.

use crate::StoreError;
use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

/// Commits wait while more full logs than this are on their way into the engine. Each one is in memory.
const FULL_LOGS_MAX: usize = 1;

/// The condition of a [`DiskStore`](crate::DiskStore).
#[derive(Debug, Default)]
pub(crate) struct Condition {
    /// The first failure.
    pub(crate) poison: OnceLock<Arc<str>>,
    /// Whether an `Interval` commit waits for a sync.
    pub(crate) is_unsynced: AtomicBool,
    /// Full logs that the engine does not have yet.
    pub(crate) full_logs: AtomicUsize,
}

impl Condition {
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        self.poison.get().map_or(Ok(()), |reason| Err(StoreError::Poisoned { reason: Arc::clone(reason) }))
    }

    /// Runs `work` unless something has failed before. A failure or a panic poisons the store for good.
    pub(crate) fn guarded<A>(
        &self,
        what: &str,
        work: impl FnOnce() -> Result<A, StoreError>,
    ) -> Result<A, StoreError> {
        self.check()?;
        let reason: Arc<str> = match catch_unwind(AssertUnwindSafe(work)) {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(error)) => format!("{what} failed: {error}").into(),
            Err(_) => format!("{what} panicked").into(),
        };
        tracing::error!(%reason, "the store takes no more writes until a restart, because one has failed");
        let _ = self.poison.set(Arc::clone(&reason));
        Err(StoreError::Unknown { reason })
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.full_logs.load(Ordering::Relaxed) > FULL_LOGS_MAX
    }
}
