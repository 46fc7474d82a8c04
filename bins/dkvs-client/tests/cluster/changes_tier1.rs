//! `cluster`: the servers change while they run.

use std::time::{Duration, Instant};

use dkvs::Bytes;

use crate::helpers::cluster::{Cluster, Ran};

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
    assert!(lines[5].starts_with("protocol ") && !lines[5].contains("Redis database 0"), "{status:?}");
    assert!(lines[0].ends_with(": 3 servers; 3 copies of each key"), "{status:?}");
    for (line, name) in lines[2..].iter().zip(&cluster.names) {
        let has_state_and_share = line.split_whitespace().rev().take(2).eq(["100.0%", "up"]);
        assert!(line.starts_with(&name.ring_text()) && has_state_and_share, "{status:?}");
    }
    let json = cluster.run("cluster status --json").json();
    assert_eq!((&json["is_changing"], &json["servers"][2]["state"]), (&false.into(), &"up".into()), "{json}");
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
    assert_eq!(cluster.run("cluster status --wait 100s").code, 0);
    cluster.run("keys --count").is(0, "201\n", "");
    cluster.run("get during").is(0, "OK change\n", "");
}

#[test]
#[ignore = "second tier"]
fn a_wait_whose_time_is_over_still_prints_its_json() {
    let mut cluster = Cluster::start();
    cluster.run_all(&["register add visits"]);
    cluster.stop(2);
    taken(&cluster, &format!("cluster weight {} 64", cluster.names[0].ring_text()));
    let waited = cluster.run("cluster status --wait 1ms --json --timeout 2s");
    assert_eq!(waited.code, 3, "{waited:?}");
    assert!(waited.json()["epoch"].is_u64(), "{waited:?}");
}
