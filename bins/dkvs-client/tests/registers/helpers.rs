//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::helpers::cluster::{Cluster, Ran};

const DEADLINE: Duration = Duration::from_secs(60);

pub(crate) const FORMAT_2: &str = include_str!("../export/format-2.jsonl");

/// The version that a successful `set` prints.
#[track_caller]
pub(crate) fn version(ran: &Ran) -> u64 {
    let number = ran.text().trim_start_matches("OK ").trim_end().parse();
    number.unwrap_or_else(|_| panic!("no version: {ran:?}"))
}

/// Repeats a command until its result is as wanted. The last acceptor may lag behind an answer.
#[track_caller]
pub(crate) fn until(cluster: &Cluster, command: &str, is_wanted: impl Fn(&Ran) -> bool) -> Ran {
    let begun = Instant::now();
    loop {
        let ran = cluster.run(command);
        if is_wanted(&ran) {
            return ran;
        }
        assert!(begun.elapsed() < DEADLINE, "{command}: {ran:?}");
    }
}

/// The lines of an export without the first one, and without versions, which an import raises.
pub(crate) fn without_versions(export: &str) -> BTreeSet<String> {
    let line = |line| {
        let mut line: serde_json::Map<String, Value> = serde_json::from_str(line).expect("an object");
        line.remove("version");
        Value::from(line).to_string()
    };
    export.lines().skip(1).map(line).collect()
}
