//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use serde_json::{Value, json};

use crate::helpers::cluster::Cluster;

pub(crate) fn lone_server() -> Cluster {
    Cluster::start_with(1, 1, Vec::new())
}

pub(crate) fn string(db: u8, key: &str, value: &str) -> Value {
    json!({"db": db, "key": key, "value": value})
}

/// A whole export that does not say whether it has looked for bundles.
pub(crate) fn file(lines: &[Value]) -> String {
    let lines: String = lines.iter().map(|line| format!("{line}\n")).collect();
    format!("{{\"dkvs_export\":5,\"ring\":\"0\"}}\n{lines}{{\"dkvs_export_end\":true}}\n")
}
