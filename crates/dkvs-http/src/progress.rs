//! Detects stalled connections: those without any traffic, and slow readers while memory is scarce, which means that
//! over half of a budget for values is in use.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::sleep;

use crate::memory::{SLOW_LEN, SLOW_TIME, ValueMemory};

/// A connection without progress is closed after this time, or up to twice as late.
const STILL_MAX: Duration = Duration::from_secs(30);

/// The progress of one connection. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionActivity(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// Bytes read and written.
    moved: AtomicU64,
    /// The timeout of the latest request.
    work_ms: AtomicU64,
    /// Whether the last write has found the socket full.
    is_blocked: AtomicBool,
    became_blocked: Notify,
    memory: ValueMemory,
}

impl ConnectionActivity {
    pub(crate) fn new(memory: ValueMemory) -> Self {
        Self(Arc::new(Shared {
            moved: 0.into(),
            work_ms: 0.into(),
            is_blocked: false.into(),
            became_blocked: Notify::new(),
            memory,
        }))
    }

    /// Counts transferred bytes. A long poll also calls this, because it is legitimately idle.
    pub(crate) fn count(&self, bytes: usize) {
        self.0.moved.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Lets the connection stay idle for `work` longer, because its request may take that long.
    pub(crate) fn allow_for(&self, work: Duration) {
        self.0.work_ms.store(u64::try_from(work.as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(crate) fn note_write(&self, written: &Poll<io::Result<usize>>) {
        self.0.is_blocked.store(written.is_pending(), Ordering::Relaxed);
        match written {
            Poll::Ready(written) => self.count(*written.as_ref().unwrap_or(&0)),
            Poll::Pending => self.0.became_blocked.notify_one(),
        }
    }

    /// Returns when the connection should be closed.
    pub(crate) async fn stalled(&self) {
        tokio::select! {
            () = self.stands_still() => {}
            () = self.reads_too_slowly() => {}
        }
    }

    async fn stands_still(&self) {
        let work = || Duration::from_millis(self.0.work_ms.load(Ordering::Relaxed));
        while self.moved_in(STILL_MAX + work()).await > 0 {}
    }

    /// Returns when the client is slow to read a response while others need its memory.
    async fn reads_too_slowly(&self) {
        let is_blocked = || self.0.is_blocked.load(Ordering::Relaxed);
        loop {
            while !is_blocked() {
                self.0.became_blocked.notified().await;
            }
            if self.moved_in(SLOW_TIME).await < SLOW_LEN && is_blocked() && self.0.memory.is_scarce() {
                return;
            }
        }
    }

    async fn moved_in(&self, time: Duration) -> u64 {
        let before = self.0.moved.load(Ordering::Relaxed);
        sleep(time).await;
        self.0.moved.load(Ordering::Relaxed) - before
    }
}
