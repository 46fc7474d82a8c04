//! Restoring a backup into an empty cluster.

use crate::backup::restore_helpers::{backed_up, changes, state};
use crate::helpers::cluster::Cluster;

#[test]
fn an_empty_cluster_of_any_size_is_restored_without_a_question() {
    let from = backed_up();
    for size in [1, 2] {
        let to = Cluster::start_with(size, size, Vec::new());
        assert_eq!(changes(&to.run_with_stdin("restore --json -", &from.read("all.gz"))), [214, 0, 0]);
        assert_eq!(state(&to), state(&from));
    }
}
