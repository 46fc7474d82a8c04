//! Backups, restores and imports of streams.

use dkvs::register::VALUE_LEN_MAX;
use dkvs_core::register::ELEMENT_LEN_MAX;
use dkvs_tests::Plan;
use dkvs_tests::redis::RedisFrontEnd;
use serde_json::{Value, json};

use crate::collections::streams_helpers::{SAVED, elements_in, lone_server};

fn file(db: u8, elements: &[Value]) -> Vec<u8> {
    let line = json!({"db": db, "key": "log", "type": "stream", "elements": elements});
    format!("{{\"dkvs_export\":7,\"ring\":\"0\"}}\n{line}\n{{\"dkvs_export_end\":true}}\n").into()
}

/// A group whose only consumer has one pending entry.
fn group(number: usize) -> [Value; 3] {
    let id = format!("{number}-1");
    [
        json!({"group": {"name": format!("g{number}"), "last_delivered_id": id}}),
        json!({"consumer": {"name": "ann", "seen": 1}}),
        json!({"pending": {"id": id, "consumer": "ann", "delivered": 1, "deliveries": 1}}),
    ]
}

/// The only entry of a stream, and its counters.
fn entry(value_len: usize) -> Vec<Value> {
    vec![
        json!({"entry": {"id": "1-0", "fields": [["", "x".repeat(value_len)]]}}),
        json!({"counters": {"last_id": "1-0", "max_deleted_id": "0-0", "entries_added": 1}}),
    ]
}

#[test]
fn streams_are_compared_by_their_content_at_any_size() {
    // Among so many names some want the same section, which the first one gets.
    let groups: Vec<_> = (0..2_000).map(group).collect();
    let reversed: Vec<_> = groups.iter().rev().cloned().collect();
    for (db, value_len) in [(101, 1), (101, VALUE_LEN_MAX - 10), (16, VALUE_LEN_MAX - 10)] {
        let cluster = lone_server();
        cluster.file("saved", &file(db, &[groups.concat(), entry(value_len)].concat()));
        cluster.run_all(&["import saved", "backup backup"]);
        cluster.redis(&[&format!("SELECT {db}"), "XACK log g7 7-1", "XDEL log 1-0"]);
        cluster.run_all(&["restore --yes backup"]);

        let unchanged = |elements: &[Value]| {
            cluster.file("other", &file(db, elements));
            cluster.run("restore --dry-run --json other").json()["unchanged"].clone()
        };
        let mut elements = [reversed.concat(), entry(value_len)].concat();
        assert_eq!(unchanged(&elements), 1);
        elements.swap(2, 5);
        assert_eq!(unchanged(&elements), 0, "two groups have swapped their pending entries");
    }
}

#[test]
fn a_stream_that_no_command_could_make_is_refused() {
    let cluster = lone_server();
    let elements = elements_in(SAVED);
    let only = |places: &[usize]| file(101, &Vec::from_iter(places.iter().map(|at| elements[*at].clone())));
    let with = |old: &str, new: &str| SAVED.replace(old, new).into_bytes();
    for (content, reason) in [
        (only(&[3]), "exactly once"),
        (only(&[5, 5]), "exactly once"),
        (only(&[4, 3, 5]), "must rise"),
        (only(&[0, 1, 2, 2, 5]), "must rise"),
        (only(&[1, 5]), "no group before it"),
        (only(&[0, 2, 5]), "that its group lacks"),
        (only(&[0, 0, 5]), "the same name"),
        (only(&[0, 1, 1, 5]), "the same name"),
        (with("5-0", "2-0"), "too low"),
        (with("added\":4", "added\":1"), "too low"),
        (with("3-0", "three"), "element 5: an id must be"),
        (with(r#"["b",""]"#, ""), "has no field"),
        (with(r#""b""#, "7"), "bytes must be a string"),
        (with("active", "idle"), "unknown field `idle`"),
        (file(101, &entry(ELEMENT_LEN_MAX - 9)), "more than 8388608 bytes"),
    ] {
        cluster.file("bad", &content);
        cluster.run("verify bad").says(4, reason);
        cluster.run("import bad").says(4, reason);
    }
    cluster.run("keys --db 101 --count").is(0, "0\n", "");
}

#[test]
fn a_get_points_to_redis_clients() {
    let cluster = lone_server();
    for value_len in [1, VALUE_LEN_MAX - 10] {
        cluster.file("saved", &file(101, &entry(value_len)));
        cluster.run_all(&["restore --yes saved"]);
        cluster.run("register get log").says(4, "is a stream: read it with a Redis client");
    }
    assert_eq!(cluster.run("largest --json").json()["collections"][0]["type"], "stream");
}

#[test]
fn a_stream_from_another_cluster_is_written_once() {
    // Its threads run the front end while this one waits for the client.
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let source = runtime.block_on(dkvs_tests::Cluster::start(Plan::of(1)));
    let front_end = runtime.block_on(RedisFrontEnd::open(&source));
    runtime.block_on(async {
        let mut client = front_end.select(1).await;
        for command in ["XADD log 1 a 1", "XGROUP CREATE log g 0", "XREADGROUP GROUP g ann STREAMS log >"] {
            client.ask(command).await;
        }
    });
    let import = |db| format!("import --json --db {db} redis://{}/1", front_end.address());
    let cluster = lone_server();
    for db in [101, 16] {
        assert_eq!(cluster.run(&import(db)).json()["written"], 1);
        assert_eq!(cluster.run(&import(db)).json()["known"], 1);
        cluster.redis(&[&format!("SELECT {db}"), "XLEN log", "XACK log g 1-0"]);
    }
}
