//! The slow log: the latest commands that took longer than a threshold. All threads of a front end share it.
//!
//! A quick command only reads the threshold. Connections decide what a command's time is, and [`words`] what an entry
//! shows of it.

pub(crate) mod words;

pub(crate) mod ranking;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use dkvs_proto::message::activity::SlowCommand;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::ranking::{Candidate, Ranking};

/// The defaults of Redis.
const THRESHOLD_US_DEFAULT: i64 = 10_000;
const LEN_DEFAULT: i64 = 128;

/// The log never has more entries, whatever its setting says. Each has at most about 6 KiB.
const LEN_MAX: usize = 4_096;

pub(crate) struct SlowLog {
    /// `slowlog-log-slower-than`. A negative value turns the log off.
    pub(crate) threshold_us: AtomicI64,
    /// `slowlog-max-len`
    pub(crate) len_max: AtomicI64,
    entries: Mutex<Entries>,
}

pub(crate) struct SlowEntry {
    pub(crate) id: i64,
    pub(crate) command: SlowCommand,
}

#[derive(Default)]
struct Entries {
    /// The latest first.
    kept: VecDeque<Arc<SlowEntry>>,
    next_id: i64,
    ranking: Ranking,
}

impl SlowLog {
    pub(crate) fn new() -> Self {
        Self {
            threshold_us: THRESHOLD_US_DEFAULT.into(),
            len_max: LEN_DEFAULT.into(),
            entries: Mutex::default(),
        }
    }

    pub(crate) fn is_slow(&self, time: Duration) -> bool {
        let threshold_us = self.threshold_us.load(Ordering::Relaxed);
        u128::try_from(threshold_us).is_ok_and(|threshold_us| time.as_micros() >= threshold_us)
    }

    pub(crate) fn push(&self, candidate: Candidate) {
        let mut entries = self.entries.lock();
        entries.ranking.offer(&candidate, Instant::now());
        let id = entries.next_id;
        entries.next_id += 1;
        entries.kept.push_front(Arc::new(SlowEntry { id, command: candidate.command }));
        entries.kept.truncate(self.capacity());
    }

    /// Drops the oldest entries after `len_max` was lowered.
    pub(crate) fn trim(&self) {
        self.entries.lock().kept.truncate(self.capacity());
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.lock().kept.len()
    }

    /// Empties the log. The ids keep counting, so that monitors can recognize new entries.
    pub(crate) fn clear(&self) {
        let mut entries = self.entries.lock();
        entries.kept.clear();
        entries.ranking = Ranking::default();
    }

    pub(crate) fn latest(&self, count: usize) -> Vec<Arc<SlowEntry>> {
        self.entries.lock().kept.iter().take(count).cloned().collect()
    }

    pub(crate) fn slowest(&self) -> Vec<SlowCommand> {
        self.entries.lock().ranking.slowest(Instant::now())
    }

    fn capacity(&self) -> usize {
        usize::try_from(self.len_max.load(Ordering::Relaxed)).map_or(LEN_MAX, |len| len.min(LEN_MAX))
    }
}
