//! `cluster`: the servers change while they run.

use std::time::{Duration, Instant};

use dkvs::Bytes;

use crate::cluster::{Cluster, Ran};

/// A new cluster takes no commands until its servers know each other.
const START_MAX: Duration = Duration::from_secs(60);

/// Repeats a command until the cluster takes it.
fn taken(cluster: &Cluster, command: &str) -> Ran {
    let begun = Instant::now();
    loop {
        let ran = cluster.run(command);
        if ran.code == 0 {
            return ran;
        }
        assert!(begun.elapsed() < START_MAX, "{command}: {ran:?}");
    }
}

#[test]
fn cluster_status_lists_all_servers() {
    let cluster = Cluster::start();
    let status = cluster.run("cluster status");
    let lines: Vec<_> = status.text().lines().collect();
    assert_eq!((status.code, lines.len()), (0, 6), "{status:?}");
    assert!(
        lines[5].starts_with("protocol ") && lines[5].ends_with("; Redis database 0: quorum"),
        "{status:?}"
    );
    assert!(lines[0].ends_with(": 3 servers; 3 copies of each key"), "{status:?}");
    for (line, name) in lines[2..].iter().zip(&cluster.names) {
        let has_state_and_share = line.split_whitespace().rev().take(2).eq(["100.0%", "up"]);
        assert!(line.starts_with(&name.ring_text()) && has_state_and_share, "{status:?}");
    }
    let json = cluster.run("cluster status --json").json();
    assert_eq!((&json["is_changing"], &json["servers"][2]["state"]), (&false.into(), &"up".into()), "{json}");
}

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
        ("cluster copies 3".into(), "the cluster is so already"),
        ("cluster abort".into(), "no change is under way"),
    ] {
        let refused = cluster.run(&command);
        assert_eq!((refused.code, refused.text()), (4, "FAIL\n"), "{command}: {refused:?}");
        assert!(refused.stderr.contains(reason), "{command}: {refused:?}");
    }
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
fn keys_stay_while_copies_and_weights_change() {
    let pairs = (0..200).map(|number| (Bytes::from(format!("k{number}")), Bytes::from("v")));
    let cluster = Cluster::start_with(3, 3, pairs.collect());
    let changed = taken(&cluster, "cluster copies 1");
    assert!(changed.text().contains("; 3 copies of each key, becoming 1; "), "{changed:?}");
    let ended = cluster.run("cluster status --wait");
    assert!(ended.code == 0 && ended.text().contains(": 3 servers; 1 copy of each key\n"), "{ended:?}");

    // Now each server has a third of the keys, and gives most of them to the last one.
    let last = cluster.names[2].ring_text();
    let changed = taken(&cluster, &format!("cluster weight {last} 64"));
    assert!(changed.text().contains(" of the keys get another owner ("), "{changed:?}");
    cluster.run("put during change").is(0, "OK\n", "");
    cluster.run("get during").is(0, "OK change\n", "");
    assert_eq!(cluster.run("cluster status --wait").code, 0);
    cluster.run("keys --count").is(0, "201\n", "");
    cluster.run("get during").is(0, "OK change\n", "");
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
