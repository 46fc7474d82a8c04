//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::collections::BTreeSet;
use std::time::Duration;

use dkvs::Bytes;

use crate::helpers::cluster::{Cluster, Ran};

pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

/// Pairs that the servers hold from their start.
pub(crate) fn pairs(count: usize) -> Vec<(Bytes, Bytes)> {
    (0..count).map(|number| (format!("key{number:06}").into(), format!("value {number}").into())).collect()
}

pub(crate) fn lines(ran: &Ran) -> BTreeSet<&str> {
    assert_eq!((ran.code, &*ran.stderr), (0, ""), "{ran:?}");
    let lines: BTreeSet<&str> = ran.text().lines().collect();
    assert_eq!(lines.len(), ran.text().lines().count(), "a line appears twice");
    lines
}

/// The lines of an export without its first one, which names the cluster.
pub(crate) fn export(cluster: &Cluster) -> Vec<String> {
    let ran = cluster.run("export -");
    assert_eq!(ran.code, 0, "{ran:?}");
    let lines: Vec<String> = ran.text().lines().map(str::to_owned).collect();
    assert!(lines[0].starts_with("{\"dkvs_export\":7,"), "{}", lines[0]);
    assert_eq!(lines[lines.len() - 1], "{\"dkvs_export_end\":true}");
    lines[1..].to_vec()
}

/// Values with siblings, deletions, expiries and any bytes.
pub(crate) fn fill(cluster: &Cluster) {
    cluster.run("put plain text").is(0, "OK\n", "");
    cluster.run("put --ttl 1h session user").is(0, "OK\n", "");
    cluster.run_args(["put", "empty", ""]).is(0, "OK\n", "");
    cluster.run_with_stdin("put binary -", b"\x00\xff\n").is(0, "OK\n", "");
    for value in ["apples", "pears", "plums"] {
        cluster.run_args(["put", "cart", value, "--context", ""]).is(0, "OK\n", "");
    }
    cluster.run_args(["put", "list", "milk", "--context", ""]).is(0, "OK\n", "");
    cluster.run_args(["delete", "list", "--context", ""]).is(0, "OK\n", "");
    cluster.run("put gone soon").is(0, "OK\n", "");
    cluster.run("delete gone").is(0, "OK\n", "");
}
