//! How long a command's client still waits. The client's connection lowers that, wherever the command is by then.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;

/// What a command shares with those who may end its wait.
pub(crate) struct Patience {
    /// Blocked commands are served in this order.
    pub(crate) place: Place,
    level: Mutex<Level>,
    has_blocked: AtomicBool,
    blocked: Notify,
}

/// When a command has reached its first server, and a number that breaks ties.
pub(crate) type Place = (Instant, u64);

/// The levels only descend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Level {
    /// The command must not begin any more.
    Gone,
    /// The command runs, and replies even if it finds nothing.
    Runs,
    /// The command waits until it finds something.
    Blocks,
}

impl Patience {
    pub(crate) fn new(since: Instant, level: Level, has_blocked: bool) -> Arc<Self> {
        static NUMBERS: AtomicU64 = AtomicU64::new(0);
        Arc::new(Self {
            place: (since, NUMBERS.fetch_add(1, Ordering::Relaxed)),
            level: Mutex::new(level),
            has_blocked: has_blocked.into(),
            blocked: Notify::new(),
        })
    }

    pub(crate) fn level(&self) -> Level {
        *self.level.lock()
    }

    /// Returns whether the level was higher.
    pub(crate) fn lower(&self, level: Level) -> bool {
        let mut present = self.level.lock();
        let was_higher = *present > level;
        *present = level.min(*present);
        was_higher
    }

    pub(crate) fn has_blocked(&self) -> bool {
        self.has_blocked.load(Ordering::Acquire)
    }

    pub(crate) async fn until_blocked(&self) {
        if !self.has_blocked() {
            self.blocked.notified().await;
        }
    }

    pub(crate) fn note_blocked(&self) {
        if !self.has_blocked.swap(true, Ordering::AcqRel) {
            self.blocked.notify_one();
        }
    }
}
