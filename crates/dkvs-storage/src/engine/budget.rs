//! How much garbage the engine keeps before it collects some.
//!
//! To free a byte, a collection copies the live bytes around it. So keeping little garbage costs many writes, and the
//! budget depends on what is scarce:
//!
//! | the store | keeps garbage up to |
//! |---|---|
//! | is busy with flushes | half of its live bytes |
//! | is quiet | a fifth of them |
//! | nears the end of its disk | half of the space that is left for new data |

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::files::Dir;

const BUSY_SHARE: u64 = 2;
const QUIET_SHARE: u64 = 5;

/// Even on a full disk, no collection copies more than this many bytes for each one that it frees.
pub(crate) const COPIES_MAX: u64 = 64;

/// Background work leaves this much of the disk to the WAL, which must never find it full.
const FREE_BYTES_KEPT: u64 = 4 << 20;

/// Computes the current [`GarbageBudget`].
#[derive(Debug)]
pub(crate) struct Planner {
    dir: Dir,
    /// The server accepts no new data with less free space than this plus the space reserved for flushes and
    /// compactions.
    free_bytes_min: u64,
    quiet_after: Duration,
    last_flush: Mutex<Instant>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct GarbageBudget {
    pub(crate) is_quiet: bool,
    /// Bytes that background work may write.
    pub(crate) free_bytes: u64,
    /// Bytes of new data that the server may still accept.
    pub(crate) capacity: u64,
}

impl Planner {
    pub(crate) fn new(dir: Dir, free_bytes_min: u64, quiet_after: Duration) -> Self {
        Self { dir, free_bytes_min, quiet_after, last_flush: Mutex::new(Instant::now()) }
    }

    pub(crate) fn has_flushed(&self) {
        *self.last_flush.lock() = Instant::now();
    }

    pub(crate) fn budget(&self, reserved_bytes: u64) -> GarbageBudget {
        let free = self.dir.free_bytes().unwrap_or(u64::MAX);
        let last_flush = *self.last_flush.lock();
        GarbageBudget {
            is_quiet: last_flush.elapsed() >= self.quiet_after,
            free_bytes: free.saturating_sub(FREE_BYTES_KEPT),
            capacity: free.saturating_sub(self.free_bytes_min).saturating_sub(reserved_bytes),
        }
    }
}

impl GarbageBudget {
    /// The garbage allowed beside `live` bytes, for one of `parts` consumers that share the free space.
    pub(crate) fn garbage_max(self, live: u64, parts: usize) -> u64 {
        let share = if self.is_quiet { QUIET_SHARE } else { BUSY_SHARE };
        (live / share).min(self.space_for_garbage(parts))
    }

    /// The disk space for garbage, for one of `parts` consumers that share it.
    pub(super) fn space_for_garbage(self, parts: usize) -> u64 {
        self.capacity / 2 / parts as u64
    }
}
