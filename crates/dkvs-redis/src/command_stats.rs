//! The calls and the time of each command, for `INFO commandstats`.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dkvs_metrics::to_f64;
use rustc_hash::FxHashMap;

/// By the command's name in the table. All threads of a front end share it.
pub(crate) struct CommandStats(FxHashMap<&'static str, Calls>);

#[derive(Default)]
struct Calls {
    count: AtomicU64,
    total_ns: AtomicU64,
}

impl CommandStats {
    pub(crate) fn new(names: impl Iterator<Item = &'static str>) -> Self {
        Self(names.map(|name| (name, Calls::default())).collect())
    }

    /// `took` is the time by which the slow log judges the call.
    pub(crate) fn count(&self, name: &str, took: Duration) {
        if let Some(calls) = self.0.get(name) {
            calls.count.fetch_add(1, Ordering::Relaxed);
            calls.total_ns.fetch_add(u64::try_from(took.as_nanos()).unwrap_or(0), Ordering::Relaxed);
        }
    }

    /// A field for each command that was called, separated by spaces.
    pub(crate) fn fields(&self) -> String {
        let mut fields = String::new();
        for (name, calls) in BTreeMap::from_iter(&self.0) {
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
