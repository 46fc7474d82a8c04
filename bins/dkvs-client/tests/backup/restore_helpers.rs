//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::collections::BTreeSet;

use crate::export::helpers::{fill, pairs};
use crate::helpers::cluster::{Cluster, Ran};
use crate::registers::helpers::{FORMAT_2, without_versions};

/// All keys and registers, with their siblings, times and expiries.
pub(crate) fn state(cluster: &Cluster) -> BTreeSet<String> {
    let export = cluster.run("export -");
    assert_eq!(export.code, 0, "{export:?}");
    without_versions(export.text())
}

/// The numbers of added, replaced and deleted keys.
#[track_caller]
pub(crate) fn changes(ran: &Ran) -> [u64; 3] {
    ["added", "replaced", "deleted"]
        .map(|name| ran.json()[name]["keys"].as_u64().unwrap_or_else(|| panic!("{ran:?}")))
}

/// A cluster with keys and registers of all kinds, and its backup in `all.gz`.
pub(crate) fn backed_up() -> Cluster {
    let cluster = Cluster::start_with(3, 3, pairs(200));
    fill(&cluster);
    assert_eq!(cluster.run_with_stdin("import -", FORMAT_2.as_bytes()).code, 0);
    cluster.run_all(&["backup all.gz"]);
    cluster
}
