//! Looking at the ring and its servers.

use std::fmt::Write;

use dkvs::Bytes;

use crate::cluster::inspection_helpers::node_lines;
use crate::helpers::cluster::Cluster;

#[test]
fn dump_ring_shows_the_nodes_and_what_each_server_stores() {
    let initial = vec![
        ("plain".into(), "text".into()),
        (Bytes::from_static(b"b\xff\n"), Bytes::from_static(b"\x00\\")),
    ];
    let cluster = Cluster::start_with(2, 2, initial);
    cluster.run("put -n 2 -w 2 gone soon").is(0, "OK\n", "");
    cluster.run("delete -n 2 -w 2 gone").is(0, "OK\n", "");
    let mut pairs = ["plain --> text", "b\\xff\\x0a --> \\x00\\\\"];
    pairs.sort_by_key(|pair| if pair.starts_with('p') { position(b"plain") } else { position(b"b\xff\n") });
    let mut expected = format!("Ring nodes:\n{}\n", node_lines(&cluster));
    for name in &cluster.names {
        writeln!(expected, "{name}:\nstoring 2 key-value pairs:\n{}\n{}", pairs[0], pairs[1])
            .expect("a String");
    }
    cluster.run("dump-ring").is(0, &expected, "");
}

fn position(key: &[u8]) -> String {
    dkvs::Position::of_key(key).to_string()
}

#[test]
fn ring_shows_the_known_tokens_without_any_server() {
    let cluster = Cluster::start_with(1, 0, Vec::new());
    cluster.file("known.txt", b"127.0.0.1 1236 1\n127.0.0.1 1234 1\n127.0.0.1 1235 1\n");
    let expected = "93149f866bf3acc9710375cb46706bf09960a6ab (127.0.0.1 1236)\n\
                    aa66f3e5a8d9cdc5c0bd49708bc59847e6915634 (127.0.0.1 1234)\n\
                    c484ea9b3b14d139b1456032a49990367b857fe6 (127.0.0.1 1235)\n";
    cluster.run("ring --servers known.txt").is(0, expected, "");
    let json = cluster.run("ring --servers known.txt --json").json();
    assert_eq!(json["nodes"][1]["server"], "127.0.0.1:1234");
}

#[test]
fn the_status_of_a_healthy_cluster_is_0_without_problems() {
    let cluster = Cluster::start();
    // On a busy machine servers may lose each other for a while.
    let healthy = |command| {
        let mut looks = std::iter::repeat_with(|| cluster.run(command)).take(1_000);
        looks.find(|status| status.code == 0).expect("a healthy cluster")
    };
    assert!(!healthy("status").stderr.contains("unhealthy"));
    let json = healthy("status --json").json();
    assert_eq!((&json["ok"], &json["problems"]), (&true.into(), &serde_json::json!([])));
}

#[test]
fn explain_shows_what_each_owner_holds_of_a_key_and_not_the_values() {
    let cluster = Cluster::start();
    cluster.run("put -w 3 --ttl 1h color secret").is(0, "OK\n", "");
    cluster.run_args(["delete", "-w", "3", "--context", "", "color"]).is(0, "OK\n", "");
    assert!(!cluster.run("explain color").text().contains("knows"));
    let ran = cluster.run("explain --verbose color");
    let lines: Vec<&str> = ran.text().lines().collect();
    assert!(ran.code == 0 && !ran.text().contains("secret"), "{ran:?}");
    assert!(lines.iter().all(|line| line.len() <= 80), "{ran:?}");
    assert_eq!(
        lines[0],
        format!("position {}, partition {}", position(b"color"), dkvs::Partition::of_key(b"color"))
    );
    assert_eq!(lines.last(), Some(&"all owners hold the same record, with 2 siblings"));
    for name in &cluster.names {
        assert!(ran.text().contains(&format!("\n{name}: record ")), "{ran:?}");
    }
    let values: Vec<_> = lines.windows(2).filter(|two| two[0].starts_with("  value ")).collect();
    let is_whole = |two: &&[&str]| two[0].ends_with(" 6 B") && two[1].trim_start().starts_with("expires 2");
    assert!(values.len() == 3 && values.iter().all(is_whole), "{ran:?}");
    cluster.advance_clocks(3_600_000);
    assert_eq!(cluster.run("explain color").text().matches("expired 2").count(), 3);

    let json = cluster.run("explain --json color").json();
    assert_eq!((&json["ok"], &json["agree"]), (&true.into(), &true.into()));
    let owner = &json["owners"][0];
    let sibling = &owner["siblings"][0];
    assert_eq!(
        (&owner["state"], &owner["damaged"], &owner["hints"]),
        (&"up".into(), &false.into(), &serde_json::json!([]))
    );
    assert_eq!(
        (&sibling["state"], &sibling["bytes"], &sibling["expired"]),
        (&"value".into(), &6.into(), &true.into())
    );
    let lasts = sibling["expires_ms"].as_u64().unwrap_or(0) - sibling["written_ms"].as_u64().unwrap_or(0);
    assert!(lasts.abs_diff(3_600_000) < 1_000, "{sibling}");

    let nothing = cluster.run("explain nothing");
    assert!(nothing.code == 0 && nothing.text().matches(": nothing\n").count() == 3, "{nothing:?}");
    assert!(nothing.text().ends_with("\nno owner has a quorum key of this name\n"), "{nothing:?}");
    cluster.run("explain").is_usage_error("<KEY>");
}
