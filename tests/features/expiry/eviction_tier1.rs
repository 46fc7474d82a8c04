//! What real servers tell about their caches.

use dkvs_tests::http::{fleet_with_front_ends, http};

use crate::datacenters::helpers::until;

#[test]
fn values_without_a_ttl_stay_and_a_metric_says_when_they_exceed_the_budget() {
    let directory = tempfile::tempdir().unwrap();
    let settings = "evict_from = [\"quorum\"]\nevict_above_bytes = 1048576\n";
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), settings);
    let ask = |request: &str, len| http(front_ends[0], request, &[], &vec![7; len]);
    let stuck = || {
        ask("GET /metrics", 0).text().lines().filter(|line| line.starts_with("dkvs_eviction_stuck")).collect()
    };
    for key in ["one?overwrite", "cached?overwrite&ttl=3600", "two?overwrite"] {
        until("204", || ask(&format!("PUT /v2/keys/{key}&w=3"), 600_000).status.to_string());
    }
    until("404", || ask("GET /v2/keys/cached", 0).status.to_string());
    until("} 1", stuck);
    assert_eq!(["one", "two"].map(|key| ask(&format!("GET /v2/keys/{key}"), 0).status), [200, 200]);
    until("204", || ask("DELETE /v2/keys/two?overwrite", 0).status.to_string());
    until("} 0", stuck);
}
