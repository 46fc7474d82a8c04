//! Finding keys of every kind: listings, and the hints that tell what a name really is.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

use serde_json::json;

use crate::export::kinds_helpers::words;
use crate::helpers::cluster::{Cluster, ran};

const CLIENT: &str = env!("CARGO_BIN_EXE_dkvs-client");

/// On one server, so that the copies of a key never differ.
fn with_each_kind() -> Cluster {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    cluster.redis(&["SELECT 101", "XGROUP CREATE log g $ MKSTREAM", "SELECT 16", "HSET job:1 state new"]);
    cluster.run_all(&[
        "put color green",
        "counter add visits 7",
        "members add cart tea milk",
        "item put room:7 1 hello",
        "item put room:7 2 bye",
        "register set --db 3 mode fast",
    ]);
    let members = Vec::from_iter((0..300).map(|number| number.to_string()));
    let mut lines = vec![json!({"db": 1, "key": "seen", "type": "set", "elements": members})];
    lines.extend(members.iter().map(|sort| json!({"partition": "sensor", "sort": sort, "value": "v"})));
    lines.extend(members.iter().map(|key| json!({"db": 17, "key": key, "value": "v"})));
    let lines: String = lines.iter().map(|line| format!("{line}\n")).collect();
    cluster.file(
        "lines",
        format!("{{\"dkvs_export\":5,\"ring\":\"0\"}}\n{lines}{{\"dkvs_export_end\":true}}\n").as_bytes(),
    );
    cluster.run_all(&["import lines"]);
    cluster
}

#[test]
fn keys_lists_partition_keys_and_bundles() {
    let cluster = with_each_kind();
    cluster.run("keys --partitions room").is(0, "room:7\n", "");
    cluster.run("keys --partitions --count").is(0, "2\n", "");
    cluster.run("keys --db 16 --json").is(0, "{\"key\":\"job:1\"}\n", "");
    cluster.run("keys --db 17 --count 29").is(0, "11\n", "");
    cluster.run("keys --db 31").is(0, "", "");
}

#[test]
fn a_listed_key_cannot_reverse_its_line() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    cluster.run_all(&["put a\u{202e}b v"]);
    cluster.run("keys").is(0, "a\\xe2\\x80\\xaeb\n", "");
}

#[test]
fn a_long_listing_counts_elements_and_has_each_key_once() {
    let cluster = with_each_kind();
    assert!(matches!(words(&cluster.run("keys -l --partitions r"))[..], ["items", _, "2", "-", "room:7"]));
    assert!(words(&cluster.run("keys -l --partitions s"))[2].ends_with('+'));
    let seen = cluster.run("keys --long --json --db 101 se").json();
    assert_eq!([&seen["key"], &seen["kind"], &seen["count"]], [&json!("seen"), &json!("set"), &json!(300)]);
    assert_eq!(cluster.run("keys --long --db 17").text().lines().count(), 300);
}

#[test]
fn explain_tells_what_a_name_is_and_how_to_read_it() {
    let cluster = with_each_kind();
    for (key, identity, command) in [
        ("color", "quorum key", "dkvs-client get color"),
        ("visits", "counter that merges", "dkvs-client counter get visits"),
        ("cart", "set that merges, with 2 members", "dkvs-client members get cart"),
        ("room:7", "partition key, with 2 items", "dkvs-client item range room:7"),
        ("sensor", "partition key, with at least 100 items", "dkvs-client item range --limit 100 sensor"),
        ("mode", "register in database 103 (namespace 3)", "dkvs-client register get --db 3 mode"),
        (
            "seen",
            "set in database 101 (namespace 1), with 300 members",
            "redis-cli -n 101 SSCAN seen 0 COUNT 100",
        ),
        (
            "log",
            "stream in database 101 (namespace 1), with 0 entries",
            "redis-cli -n 101 XRANGE log - + COUNT 100",
        ),
        ("job:1", "hash in the bundle of database 16, with 1 field", "redis-cli -n 16 HGETALL job:1"),
    ] {
        let hint = format!("\"{key}\" is a {identity}. Read it with:\n  {command}\n");
        assert_eq!(cluster.run(&format!("explain {key}")).stderr, hint);
        let json = cluster.run(&format!("explain --json --db 16 {key}")).json();
        assert_eq!([&json["found"][0]["command"], &json["found_all"]], [&json!(command), &json!(true)]);
    }
    cluster.run(&format!("--connect {} explain log", cluster.names[0])).says(0, "-h HOST -p PORT");
    let cart = cluster.run("explain cart");
    assert!(cart.text().contains("\n  set  ") && !cart.text().contains("value"), "{cart:?}");
    cluster
        .run_args(["lock", "nightly", "--", CLIENT, "--timeout", "30s", "explain", "nightly"])
        .says(0, "is a lock in database 101 (namespace 1), with a holder and 0 waiters");
}

#[test]
fn a_script_learns_of_items_and_of_another_type_but_pays_for_no_search() {
    let cluster = with_each_kind();
    let hint = "not found\n\"room:7\" is a partition key, with 2 items. Read it with:\n  dkvs-client item range \
        room:7\n";
    cluster.run("get room:7").is(1, "FAIL\n", hint);
    assert_eq!(cluster.run("get --json room:7").stderr, "");
    cluster.run("get mode").is(1, "FAIL\n", "not found\n");
    cluster.run("counter get mode").is(0, "OK 0\n", "");
    cluster.run("hash get cart").says(2, "  dkvs-client members get cart\n");
    cluster.run("register get log").says(4, "  redis-cli -n 101 XRANGE log - + COUNT 100\n");
}

#[test]
fn the_command_of_a_hint_can_be_pasted_into_a_shell() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    let server = cluster.names[0].to_string();
    for key in [&b"-n"[..], b"it's $HOME; *", b"~", b"a\\b\n\x1b[2J'\xffa", "grün".as_bytes()] {
        let key = OsStr::from_bytes(key);
        let word = OsStr::new;
        cluster
            .run_args([word("item"), word("put"), word("--"), key, word("1"), word("v")])
            .is(0, "OK\n", "");
        let missed = cluster.run_args([word("--connect"), word(&server), word("get"), word("--"), key]);
        let (_, arguments) = missed.stderr.split_once("\n  dkvs-client ").expect("a command");
        assert!(arguments.starts_with(&format!("--connect {server} ")), "{arguments}");
        let line = format!("\"$0\" --timeout 30s {arguments}");
        ran(Command::new("bash").args(["-c", &line, CLIENT])).is(0, "1\tv\n", "");
    }
}
