//! Statistics for `INFO`: the calls and total time of each command, and the hits and misses of reads.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dkvs_metrics::to_f64;
use dkvs_transaction::jobs::calls::{KeyLookups, ScriptCalls};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;

/// The counters of one front end, shared by all its threads.
pub(crate) struct CommandStats {
    /// The counters of each command, by its name in the command table.
    calls: FxHashMap<&'static str, Calls>,
    hits: AtomicU64,
    misses: AtomicU64,
    /// The values of the shared counters at the last reset.
    baseline: Mutex<SharedCounts>,
}

/// The counters of `INFO` that also serve others, such as the metrics, and so never go back.
pub(crate) type SharedCounts = [u64; 5];

#[derive(Default)]
struct Calls {
    count: AtomicU64,
    total_ns: AtomicU64,
}

impl CommandStats {
    pub(crate) fn new(names: impl Iterator<Item = &'static str>) -> Self {
        let calls = names.map(|name| (name, Calls::default())).collect();
        Self { calls, hits: AtomicU64::new(0), misses: AtomicU64::new(0), baseline: Mutex::default() }
    }

    /// Lets all counters begin again at zero.
    pub(crate) fn reset(&self, shared: SharedCounts) {
        let calls = self.calls.values().flat_map(|calls| [&calls.count, &calls.total_ns]);
        for counter in calls.chain([&self.hits, &self.misses]) {
            counter.store(0, Ordering::Relaxed);
        }
        *self.baseline.lock() = shared;
    }

    pub(crate) fn since_reset(&self, shared: SharedCounts) -> SharedCounts {
        let baseline = *self.baseline.lock();
        std::array::from_fn(|index| shared[index].saturating_sub(baseline[index]))
    }

    /// Records one call. `took` is the same duration that the slow log uses.
    pub(crate) fn count(&self, name: &str, took: Duration) {
        if let Some(calls) = self.calls.get(name) {
            calls.count.fetch_add(1, Ordering::Relaxed);
            calls.total_ns.fetch_add(u64::try_from(took.as_nanos()).unwrap_or(0), Ordering::Relaxed);
        }
    }

    /// Counts the commands of a script. Their time belongs to the script.
    pub(crate) fn count_script(&self, script: &ScriptCalls) {
        for (name, count) in &script.counts {
            if let Some(calls) = self.calls.get(&**name) {
                calls.count.fetch_add(*count, Ordering::Relaxed);
            }
        }
        self.count_lookups(script.lookups);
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
