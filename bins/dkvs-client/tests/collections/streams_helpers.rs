//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use serde_json::Value;

use crate::helpers::cluster::Cluster;

/// Its pending entry is deleted.
pub(crate) const SAVED: &str = include_str!("../export/format-6.jsonl");

pub(crate) fn lone_server() -> Cluster {
    Cluster::start_with(1, 1, Vec::new())
}

pub(crate) fn saved_in(db: u8) -> Vec<u8> {
    SAVED.replace("\"db\":1", &format!("\"db\":{db}")).into()
}

pub(crate) fn elements_in(export: &str) -> Vec<Value> {
    let lines = export.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    lines.filter_map(|line| line["elements"].as_array().cloned()).flatten().collect()
}
