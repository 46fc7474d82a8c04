//! Exit status and messages of a missed quorum, and of an impossible one.

use crate::helpers::cluster::Cluster;
use crate::operations::endings_helpers::one_of_three;

#[test]
fn a_missed_write_quorum_is_unknown() {
    let (cluster, key) = one_of_three();
    let put = cluster.run(&format!("put -w 2 --timeout 2s {key} v"));
    assert_eq!((put.code, put.text()), (3, "FAIL\n"), "{put:?}");
    let start = format!("the write needs 2 servers, and 1 confirmed it ({} ok, ", cluster.names[0]);
    assert!(put.stderr.starts_with(&start), "{put:?}");
    for silent in &cluster.names[1..] {
        assert!(put.stderr.contains(&format!("{silent} did not answer in ")), "{put:?}");
    }
    assert!(put.stderr.ends_with("): the write may take effect now, later or never\n"), "{put:?}");
    cluster.run(&format!("put -n 1 -w 1 {key} v")).is(0, "OK\n", "");
}

#[test]
fn quorums_that_cannot_be_are_usage_errors() {
    let cluster = Cluster::start();
    for (command, reason) in [
        ("-n 4 get k", "n is 4; it must be at most 3, the number of servers"),
        ("put -w 4 k v", "w is 4; it must be at most 3, the number of copies (n)"),
        ("-r 3 -n 2 get k", "r is 3; it must be at most 2, the number of copies (n)"),
        ("get -n 0 k", "invalid value '0' for '-n <N>'"),
        ("get -r -1 k", "invalid value '-1' for '-r <R>'"),
        ("status -n 4", "n is 4"),
    ] {
        cluster.run(command).is_usage_error(reason);
    }
}
