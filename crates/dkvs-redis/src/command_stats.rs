//! What `INFO` tells of commands: the calls and the time of each, and the keys that reads have found.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dkvs_metrics::to_f64;
use rustc_hash::FxHashMap;

/// All threads of a front end share it.
pub(crate) struct CommandStats {
    /// By the command's name in the table.
    calls: FxHashMap<&'static str, Calls>,
    hits: AtomicU64,
    misses: AtomicU64,
}

#[derive(Default)]
struct Calls {
    count: AtomicU64,
    total_ns: AtomicU64,
}

/// As in Redis, a key counts each time that a command names it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyLookups {
    pub(crate) hits: u64,
    pub(crate) misses: u64,
}

impl CommandStats {
    pub(crate) fn new(names: impl Iterator<Item = &'static str>) -> Self {
        let calls = names.map(|name| (name, Calls::default())).collect();
        Self { calls, hits: AtomicU64::new(0), misses: AtomicU64::new(0) }
    }

    /// `took` is the time by which the slow log judges the call.
    pub(crate) fn count(&self, name: &str, took: Duration) {
        if let Some(calls) = self.calls.get(name) {
            calls.count.fetch_add(1, Ordering::Relaxed);
            calls.total_ns.fetch_add(u64::try_from(took.as_nanos()).unwrap_or(0), Ordering::Relaxed);
        }
    }

    /// Counts calls whose time belongs to their script.
    pub(crate) fn count_untimed(&self, name: &str, count: u64) {
        if let Some(calls) = self.calls.get(name) {
            calls.count.fetch_add(count, Ordering::Relaxed);
        }
    }

    pub(crate) fn count_lookups(&self, KeyLookups { hits, misses }: KeyLookups) {
        if hits > 0 {
            self.hits.fetch_add(hits, Ordering::Relaxed);
        }
        if misses > 0 {
            self.misses.fetch_add(misses, Ordering::Relaxed);
        }
    }

    pub(crate) fn lookups(&self) -> KeyLookups {
        KeyLookups { hits: self.hits.load(Ordering::Relaxed), misses: self.misses.load(Ordering::Relaxed) }
    }

    /// The calls of all commands.
    pub(crate) fn total(&self) -> u64 {
        self.calls.values().map(|calls| calls.count.load(Ordering::Relaxed)).sum()
    }

    /// A field for each command that was called, separated by spaces.
    pub(crate) fn fields(&self) -> String {
        let mut fields = String::new();
        for (name, calls) in BTreeMap::from_iter(&self.calls) {
            let count = calls.count.load(Ordering::Relaxed);
            let usec = calls.total_ns.load(Ordering::Relaxed) / 1_000;
            if count > 0 {
                let mean = to_f64(usec) / to_f64(count);
                // Writing to a string does not fail.
                let _ = write!(fields, "cmdstat_{name}:calls={count},usec={usec},usec_per_call={mean:.2} ");
            }
        }
        fields
    }
}
