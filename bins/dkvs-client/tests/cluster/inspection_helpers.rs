//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::fmt::Write;

use crate::helpers::cluster::Cluster;

pub(crate) fn node_lines(cluster: &Cluster) -> String {
    let mut lines = String::new();
    for node in cluster.ring.nodes() {
        let name = &cluster.ring.servers()[node.server].name;
        writeln!(lines, "{} ({} {})", node.token, name.host(), name.port()).expect("a String takes any text");
    }
    lines
}
