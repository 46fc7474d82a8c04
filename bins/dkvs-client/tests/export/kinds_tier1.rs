//! A listing tells what kind each key is.

use crate::export::kinds_helpers::words;
use crate::helpers::cluster::Cluster;

#[test]
fn a_long_listing_has_kind_size_and_ttl() {
    let cluster = Cluster::start();
    cluster.run_all(&["put --ttl 150m color green"]);
    let color = cluster.run("keys --long color");
    assert!(
        matches!(words(&color)[..], ["string", "5", "1", ttl, "color"] if ttl.starts_with("2h")),
        "{color:?}"
    );
}
