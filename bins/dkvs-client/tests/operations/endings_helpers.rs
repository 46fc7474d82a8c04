//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use crate::helpers::cluster::Cluster;

/// A cluster with one server that runs, and a key of it. After its start, a server that is alone lets requests wait for
/// a moment, so the first one has more time.
pub(crate) fn one_of_three() -> (Cluster, String) {
    let cluster = Cluster::start_with(3, 1, Vec::new());
    let key = cluster.key_of(&cluster.names[0]);
    cluster.run(&format!("--timeout 1m put -n 1 -w 1 {key} v")).is(0, "OK\n", "");
    (cluster, key)
}
