//! Slows commits down to the pace at which WAL segments are flushed.
//!
//! A *segment* is one file of the WAL. A full one stays in memory until it is *flushed* to the LSM trees, so there is a
//! limit to how many may wait. If commits ran at full speed up to that limit, each would then wait for a whole flush,
//! and on a slow disk requests would time out. So commits are delayed before the limit is reached, each by the time
//! that its own bytes take to flush.
//!
//! | full segments | a commit waits |
//! |---|---|
//! | 0 or 1 | not at all |
//! | 2 | for the flush time of its bytes, so that the backlog stays as it is |
//! | 3 | four times as long, so that it shrinks |
//! | 4 or more | until a flush ends |
//!
//! If no new segment can be created, the active one keeps growing. It then counts as the number of full segments that
//! its length amounts to.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const BACKLOG_UNDELAYED_MAX: u32 = 1;
const BACKLOG_MAX: u32 = 4;

/// An overfull segment counts as its length divided by `log_bytes_max`. The divisor is at least this many bytes.
const OVERFLOW_LEN_MIN: u64 = 4 << 20;

#[derive(Debug, Default)]
pub(crate) struct Backpressure {
    /// Full segments that are not flushed yet.
    backlog: AtomicU32,
    /// The number of full segments that an overfull active segment counts as.
    overflow: AtomicU32,
    pace: Mutex<FlushPace>,
}

/// The speed of flushes. A flush's time includes the garbage collection that it causes.
#[derive(Debug, Default)]
struct FlushPace {
    /// The speed of the last flush.
    seconds_per_byte: f64,
    /// The start and size of the flush in progress.
    under_way: Option<(Instant, u64)>,
}

impl FlushPace {
    /// A lower bound on the seconds per byte of the flush in progress.
    fn so_far(&self) -> f64 {
        self.under_way.map_or(0.0, |(start, len)| start.elapsed().as_secs_f64() / len.max(1) as f64)
    }
}

impl Backpressure {
    pub(crate) fn segment_is_full(&self) {
        self.backlog.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that the active segment has `len` bytes after an attempt to start a new one.
    pub(crate) fn segment_has(&self, len: u64, len_max: u64) {
        let overflow = (len / len_max.max(OVERFLOW_LEN_MIN)).min(BACKLOG_MAX.into());
        self.overflow.store(u32::try_from(overflow).unwrap_or(BACKLOG_MAX), Ordering::Relaxed);
    }

    pub(crate) fn flush_begins(&self, len: u64) {
        self.pace.lock().under_way = Some((Instant::now(), len));
    }

    pub(crate) fn flush_has_ended(&self) {
        let mut pace = self.pace.lock();
        *pace = FlushPace { seconds_per_byte: pace.so_far(), under_way: None };
        self.backlog.fetch_sub(1, Ordering::Relaxed);
    }

    /// Whether commits are delayed at all.
    pub(crate) fn is_on(&self) -> bool {
        self.unflushed() > BACKLOG_UNDELAYED_MAX
    }

    /// Whether one more full segment would stop all commits.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.unflushed() + 1 >= BACKLOG_MAX
    }

    /// How long commits of this many bytes wait, at the current backlog.
    pub(crate) fn delay(&self, len: usize) -> Duration {
        let pace = self.pace.lock();
        delay(self.unflushed(), pace.seconds_per_byte.max(pace.so_far()), len)
    }

    fn unflushed(&self) -> u32 {
        self.backlog.load(Ordering::Relaxed) + self.overflow.load(Ordering::Relaxed)
    }
}

fn delay(backlog: u32, seconds_per_byte: f64, len: usize) -> Duration {
    if backlog >= BACKLOG_MAX {
        return Duration::MAX;
    }
    let seconds =
        f64::from(backlog.saturating_sub(BACKLOG_UNDELAYED_MAX).pow(2)) * seconds_per_byte * len as f64;
    Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_waits_for_its_own_bytes_and_not_for_a_whole_flush() {
        let at_a_megabyte_a_second = |backlog| delay(backlog, 1e-6, 50_000);
        let millis =
            [0, 1, 2, 3].map(|backlog| (at_a_megabyte_a_second(backlog).as_secs_f64() * 1e3).round());
        assert_eq!(millis, [0.0, 0.0, 50.0, 200.0]);
        assert_eq!(at_a_megabyte_a_second(BACKLOG_MAX), Duration::MAX);
    }
}
