//! Backups, restores and imports of strings above 8 MiB, and of elements above 1 MiB.

use std::process::Stdio;
use std::time::Duration;

use dkvs::register::{STRING_LEN_MAX, VALUE_LEN_MAX};
use dkvs_core::register::SHORT_STRING_LEN_MAX;
use serde_json::{Value, json};

use crate::bundles::helpers::{lone_server, string};
use crate::helpers::cluster::{Cluster, PATIENCE, Ran, client};

fn file(lines: &[Value]) -> Vec<u8> {
    let lines: String = lines.iter().map(|line| format!("{line}\n")).collect();
    format!("{{\"dkvs_export\":6,\"ring\":\"0\"}}\n{lines}{{\"dkvs_export_end\":true}}\n").into()
}

/// A string, a hash and a stream, each this many bytes above what one command may carry.
fn keys(db: u8, excess: usize) -> [Value; 3] {
    let element = "e".repeat(VALUE_LEN_MAX + excess);
    let entry = json!({"entry": {"id": "1-0", "fields": [["", element[10..]]]}});
    let counters = json!({"counters": {"last_id": "1-0", "max_deleted_id": "0-0", "entries_added": 1}});
    [
        string(db, "text", &"s".repeat(SHORT_STRING_LEN_MAX + excess)),
        json!({"db": db, "key": "hash", "type": "hash", "elements": [["f", element[1..]]]}),
        json!({"db": db, "key": "log", "type": "stream", "elements": [entry, counters]}),
    ]
}

#[test]
fn long_values_come_back_from_a_backup() {
    let cluster = lone_server();
    cluster.file("saved", &file(&[keys(1, 1), keys(16, 1)].concat()));
    cluster.run_all(&["import saved", "backup backup", "verify backup"]);
    assert_eq!(cluster.run("register get --raw text").stdout.len(), SHORT_STRING_LEN_MAX + 1);
    cluster.check_redis(&[("SELECT 101; DEL text hash log", "3"), ("SELECT 16; DEL text hash log", "3")]);
    cluster.run_all(&["restore --yes backup"]);
    assert_eq!(cluster.run("restore --dry-run --json backup").json()["unchanged"], 6);
    let export = cluster.run("export -");
    let lines = export.text().lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let elements = Vec::from_iter(lines.map(|line| line["elements"][0].clone()));
    for key in &keys(1, 1)[1..] {
        assert_eq!(elements.iter().filter(|first| **first == key["elements"][0]).count(), 2);
    }
}

/// Runs the client, which must succeed, and returns the peak of its resident memory.
#[cfg(target_os = "linux")]
fn peak_mib(cluster: &Cluster, arguments: &str) -> u64 {
    let mut client = client(cluster.directory.path());
    client.args(["--timeout", PATIENCE]).args(arguments.split(' '));
    let child = client.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the client starts");
    let sample = || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", child.id())).ok()?;
        status.split_once("VmHWM:")?.1.split_whitespace().next()?.parse::<u64>().ok()
    };
    let mut peak_kib = 0;
    // A process that has ended reports no memory.
    while let Some(kib) = sample() {
        peak_kib = kib;
        std::thread::sleep(Duration::from_millis(10));
    }
    let ran = Ran::of(child.wait_with_output().expect("the client ends"));
    assert!(ran.code == 0 && peak_kib > 0, "{arguments}: {ran:?}");
    peak_kib / 1_024
}

#[cfg(target_os = "linux")]
#[test]
fn jobs_on_the_longest_values_need_less_than_300_mib() {
    let cluster = lone_server();
    // An export writes the first character as an escape, which must be decoded again.
    let text = |len: usize| format!("\n{}", "s".repeat(len - 1));
    let sibling =
        |counter| json!({"value": text((8 << 20) - 4_096), "written": [1_766_076_778_125_u64, counter]});
    let siblings = json!({"key": "cart", "siblings": Vec::from_iter((0..8).map(sibling))});
    let longest = text(STRING_LEN_MAX);
    cluster.file("saved", &file(&[siblings, string(1, "a", &longest), string(16, "a", &longest)]));
    for job in ["import saved", "backup backup", "restore --dry-run backup"] {
        let peak = peak_mib(&cluster, job);
        assert!(peak < 300, "{job}: {peak} MiB");
    }
    assert_eq!(cluster.run("restore --dry-run --json saved").json()["unchanged"], 3);
}
