//! The slow log: the latest commands that took longer than a threshold. All threads of a front end share it.
//!
//! A quick command only reads the threshold. Connections decide what a command's time is, and [`words`] what an entry
//! shows of it.

pub(crate) mod words;

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use dkvs_proto::message::activity::SlowCommand;
use tokio::time::Instant;

use crate::lock;

/// The defaults of Redis.
const THRESHOLD_US_DEFAULT: i64 = 10_000;
const LEN_DEFAULT: i64 = 128;

/// The log never has more entries, whatever its setting says. Each has at most about 6 KiB.
const LEN_MAX: usize = 4_096;

/// A report has this many commands, none of them older than this.
const REPORTED_MAX: usize = 20;
const REPORTED_AGE_MAX: Duration = Duration::from_secs(600);

pub(crate) struct SlowLog {
    /// `slowlog-log-slower-than`. A negative one turns the log off.
    pub(crate) threshold_us: AtomicI64,
    /// `slowlog-max-len`
    pub(crate) len_max: AtomicI64,
    entries: Mutex<Entries>,
}

pub(crate) struct SlowEntry {
    pub(crate) id: i64,
    pub(crate) command: SlowCommand,
    logged: Instant,
}

#[derive(Default)]
struct Entries {
    /// The latest first.
    kept: VecDeque<Arc<SlowEntry>>,
    next_id: i64,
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

    pub(crate) fn push(&self, command: SlowCommand) {
        let logged = Instant::now();
        let mut entries = lock(&self.entries);
        let id = entries.next_id;
        entries.next_id += 1;
        entries.kept.push_front(Arc::new(SlowEntry { id, command, logged }));
        entries.kept.truncate(self.capacity());
    }

    /// Drops the oldest entries after `len_max` was lowered.
    pub(crate) fn trim(&self) {
        lock(&self.entries).kept.truncate(self.capacity());
    }

    pub(crate) fn len(&self) -> usize {
        lock(&self.entries).kept.len()
    }

    /// The ids go on, so that monitors can tell which entries are new.
    pub(crate) fn clear(&self) {
        lock(&self.entries).kept.clear();
    }

    pub(crate) fn latest(&self, count: usize) -> Vec<Arc<SlowEntry>> {
        lock(&self.entries).kept.iter().take(count).cloned().collect()
    }

    /// The slowest recent commands. One that was repeated appears once, so that it does not hide all others.
    pub(crate) fn slowest(&self) -> Vec<SlowCommand> {
        let now = Instant::now();
        let mut recent = self.latest(LEN_MAX);
        recent.retain(|entry| now - entry.logged <= REPORTED_AGE_MAX);
        recent.sort_by_key(|entry| Reverse(entry.command.duration_us));
        let mut seen = BTreeSet::new();
        let commands = recent.iter().map(|entry| &entry.command);
        let distinct = commands.filter(|command| seen.insert((command.db, up_to_key(&command.words))));
        distinct.take(REPORTED_MAX).cloned().collect()
    }

    fn capacity(&self) -> usize {
        usize::try_from(self.len_max.load(Ordering::Relaxed)).map_or(LEN_MAX, |len| len.min(LEN_MAX))
    }
}

/// The words of a command up to where most have their first key.
fn up_to_key(words: &[Bytes]) -> &[Bytes] {
    let is_script = words[0].get(..4).is_some_and(|start| start.eq_ignore_ascii_case(b"eval"));
    &words[..words.len().min(if is_script { 4 } else { 2 })]
}
