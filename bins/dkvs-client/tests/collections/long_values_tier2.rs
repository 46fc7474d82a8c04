//! Backups, restores and imports of strings above 8 MiB, and of elements above 1 MiB.

use dkvs::register::{SHORT_STRING_LEN_MAX, VALUE_LEN_MAX};
use serde_json::{Value, json};

use crate::bundles::helpers::{lone_server, string};
use crate::helpers::cluster::Cluster;

fn file(lines: &[Value]) -> Vec<u8> {
    let lines: String = lines.iter().map(|line| format!("{line}\n")).collect();
    format!("{{\"dkvs_export\":6,\"ring\":\"0\"}}\n{lines}{{\"dkvs_export_end\":true}}\n").into()
}

/// A string, a hash and a stream, each this many bytes above the limit of protocol 17.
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
    cluster.check_redis(&[("SELECT 1; DEL text hash log", "3"), ("SELECT 16; DEL text hash log", "3")]);
    cluster.run_all(&["restore --yes backup"]);
    assert_eq!(cluster.run("restore --dry-run --json backup").json()["unchanged"], 6);
    let export = cluster.run("export -");
    let lines = export.text().lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let elements = Vec::from_iter(lines.map(|line| line["elements"][0].clone()));
    for key in &keys(1, 1)[1..] {
        assert_eq!(elements.iter().filter(|first| **first == key["elements"][0]).count(), 2);
    }
}

#[test]
fn an_older_cluster_gets_only_what_fits_its_limits() {
    let cluster = Cluster::start_configured(1, 1, Vec::new(), |config| config.protocol = 17);
    for db in [1, 16] {
        for key in keys(db, 1) {
            cluster.file("saved", &file(&[key]));
            cluster.run("import saved").says(4, "need protocol 18");
            cluster.run("restore --yes saved").says(4, "need protocol 18");
        }
        cluster.file("saved", &file(&keys(db, 0)));
        cluster.run_all(&["import saved"]);
    }
}
