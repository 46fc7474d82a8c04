//! `cluster`: the servers change while they run.

use crate::helpers::cluster::Cluster;

#[test]
fn commands_that_cannot_be_done_are_refused_with_status_4() {
    let cluster = Cluster::start();
    let first = cluster.names[0].ring_text();
    for (command, reason) in [
        (
            format!("cluster remove {first}"),
            "3 copies of each key need as many servers, and there would be 2",
        ),
        (format!("cluster add {first}"), "is in the cluster already"),
        ("cluster remove 192.0.2.1 9".into(), "192.0.2.1 9 is not in the cluster"),
        ("cluster abort".into(), "no change is under way"),
    ] {
        let refused = cluster.run(&command);
        assert_eq!((refused.code, refused.text()), (4, "FAIL\n"), "{command}: {refused:?}");
        assert!(refused.stderr.contains(reason), "{command}: {refused:?}");
    }
}

#[test]
fn copies_that_the_cluster_has_already_are_no_error() {
    let cluster = Cluster::start();
    cluster.run("cluster copies 3").is(0, "OK epoch 1: the cluster keeps these copies already\n", "");
}

#[test]
fn a_dry_run_says_what_would_happen() {
    let cluster = Cluster::start();
    let answer = "OK dry run: 3 servers; 3 copies of each key, becoming 2; no key gets another owner\n";
    cluster.run("cluster copies 2 --dry-run").is(0, answer, "");
    let status = cluster.run("cluster status --json").json();
    assert_eq!((&status["copies"], &status["is_changing"]), (&3.into(), &false.into()), "{status}");
}

#[test]
fn both_waits_end_only_when_a_new_disk_is_filled() {
    let mut cluster = Cluster::start();
    cluster.run_all(&["put -w 3 color green", "register add visits"]);
    for wait in ["cluster status --wait", "status --wait"] {
        cluster.stop(2);
        cluster.restart_wiped(2);
        assert_eq!(cluster.run(wait).code, 0);
        let status = cluster.run("status --json").json();
        assert_eq!(
            (&status["servers"][2]["keys"], &status["change"]),
            (&1.into(), &().into()),
            "{wait}: {status}"
        );
    }
}
