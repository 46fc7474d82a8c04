//! Registers: changing, inspecting, exporting and importing them.

use std::sync::Arc;

use dkvs_core::numbering::number_of_stored;
use serde_json::{Value, json};

use crate::helpers::cluster::Cluster;
use crate::registers::helpers::{FORMAT_2, until, version, without_versions};

/// Files as releases have written them. Every later release must read them.
const FORMAT_1: &str = include_str!("../export/format-1.jsonl");

#[test]
fn an_increment_with_an_unknown_outcome_counts_once_when_it_is_repeated() {
    let mut cluster = Cluster::start();
    let key = cluster.key_of(&cluster.names[0]);
    cluster.run(&format!("register add {key}")).is(0, "OK 1\n", "");
    cluster.run(&format!("register add --raw {key} -5")).is(0, "-4", "");
    let overflow = cluster.run(&format!("register add {key} {}", i64::MIN));
    assert!(
        overflow.code == 4 && overflow.stderr.ends_with("overflow; nothing was changed\n"),
        "{overflow:?}"
    );

    // The proposer cannot reach a majority. It has either proposed the change, or not yet.
    cluster.stop(1);
    cluster.stop(2);
    let add = format!("register add --json {key} 10");
    let unknown = until(&cluster, &format!("{add} --timeout 300ms"), |ran| ran.code != 3);
    let id = unknown.json()["id"].as_str().unwrap_or_else(|| panic!("{unknown:?}")).to_owned();
    assert_eq!((unknown.code, &unknown.json()["kind"]), (6, &json!("unknown")), "{unknown:?}");
    let still = cluster.run(&format!("register add --timeout 300ms --id {id} {key} 10"));
    assert!(still.code == 6 && still.stderr.contains(&format!("with --id {id},")), "{still:?}");
    let read = cluster.run(&format!("register get --timeout 300ms {key}"));
    assert!(read.code == 3 && !read.stderr.contains("-r 1"), "{read:?}");
    let export = until(&cluster, "export --timeout 100ms -", |ran| ran.stderr.contains("'export -r 1'"));
    assert_eq!((export.code, export.text()), (3, ""));
    let saved = until(&cluster, "export --timeout 100ms -r 1 --json keys.jsonl", |ran| ran.code == 0);
    assert!(
        saved.json()["registers"].is_null() && saved.stderr.contains("leaves out all registers"),
        "{saved:?}"
    );

    cluster.restart(1);
    cluster.restart(2);
    let [first, second] = [(); 2].map(|()| cluster.run(&format!("{add} --id {id}")).json());
    assert_eq!((&first["sum"], &first), (&json!(6), &second));
    cluster.run(&format!("register get {key}")).is(0, "OK 6\n", "");
}

#[test]
fn status_and_explain_show_registers_once_they_are_in_use() {
    let mut cluster = Cluster::start_configured(3, 3, Vec::new(), |config| {
        config.refused_commands = Arc::new(|| vec![("incr\x1b".into(), 2), ("FLUSHDB/flush_off".into(), 1)]);
    });
    let quiet = until(&cluster, "status", |ran| ran.code == 0 && ran.stderr.contains("incr\\x1b (6)"));
    assert_eq!(quiet.text().lines().count(), 4, "{quiet:?}");
    assert!(quiet.stderr.contains("use a database from 0 to 31"), "{quiet:?}");

    assert!(quiet.stderr.contains("have refused FLUSHDB (3): no key was deleted"), "{quiet:?}");

    let token = version(&cluster.run("register set lock secret"));
    assert_eq!(cluster.run("register set --if-absent lock other").code, 5);
    let explained =
        until(&cluster, "explain --db 101 lock", |ran| ran.text().matches("string, 6 B").count() == 3);
    assert_eq!(explained.text().matches(&token.to_string()).count(), 3, "{explained:?}");
    assert!(explained.text().ends_with("\ndecided: a majority holds the newest ballot\n"), "{explained:?}");
    assert!(cluster.run("explain --db 102 lock").text().ends_with("a majority holds nothing\n"));
    let status = cluster.run("status");
    let rows: Vec<Vec<&str>> = status.text().lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows[5][..4], ["SERVER", "VOTES", "REGISTERS", "TOMBSTONES"], "{status:?}");
    assert!(rows[6..9].iter().all(|row| row[1..4] == ["yes", "1", "0"]), "{status:?}");
    assert!(
        [&status, &explained].iter().flat_map(|ran| ran.text().lines()).all(|line| line.len() <= 80),
        "{status:?}"
    );
    let json = cluster.run("status --json").json();
    let sum = |field| (0..3).filter_map(|at| json["servers"][at]["registers"][field].as_u64()).sum::<u64>();
    assert_eq!((sum("registers"), sum("conflicts"), &json["redis_db0"]), (3, 1, &json!("own")), "{json}");

    let [first, second] = [0, 1].map(|at| cluster.names[at].ring_text());
    let replace = format!("cluster replace --dry-run --lost {first} {first}");
    assert!(!cluster.run(&replace).stderr.contains("may go back"));
    let lost = cluster.run(&format!("cluster recover --dry-run --lost {first} --lost {second}"));
    assert!(lost.code == 0 && lost.stderr.contains("registers may go back"), "{lost:?}");
    let unsure = cluster.run("cluster recover --registers");
    assert!(
        unsure.code == 4 && unsure.stderr.contains("may go back") && unsure.stderr.contains("--yes"),
        "{unsure:?}"
    );
    let recovered = until(&cluster, "cluster recover --registers --yes", |ran| ran.code == 0);
    assert!(
        recovered.text().starts_with("OK epoch ") && recovered.stderr.contains("may go back"),
        "{recovered:?}"
    );
    cluster.run("register get lock").is(0, "OK secret\n", "");

    cluster.stop_last();
    let json =
        until(&cluster, "explain --db 101 --json --timeout 1s lock", |ran| ran.json()["decided"] == true)
            .json();
    let down =
        json["acceptors"].as_array().into_iter().flatten().filter(|acceptor| acceptor["state"] == "down");
    assert_eq!(down.count(), 1, "{json}");
    until(&cluster, "cluster recover --registers --dry-run", |ran| ran.stderr.contains("waits for"));
}

#[test]
fn a_server_that_waits_for_others_to_vote_is_named() {
    let mut cluster = Cluster::start();
    cluster.run_all(&["register set lock me"]);
    (0..3).for_each(|place| cluster.stop(place));
    cluster.restart(0);
    let waits = format!("{} cannot vote on registers", cluster.names[0]);
    until(&cluster, "status --timeout 500ms", |ran| ran.stderr.contains(&waits));
}

#[test]
fn the_size_of_a_change_includes_registers() {
    let cluster = Cluster::start();
    cluster.run_all(&[&format!("register set long {}", "v".repeat(90_000))]);
    let add = "cluster add 127.0.0.1 9 --dry-run --json";
    until(&cluster, add, |ran| ran.json()["bytes_moving"].as_u64() > Some(10_000));
}

/// Gives the registers of a file before format 7 the numbers that their namespaces have in a new cluster.
fn renumbered(export: &str) -> String {
    (0..16).fold(export.to_owned(), |text, namespace| {
        let number = number_of_stored(namespace);
        text.replace(&format!("\"db\":{namespace},"), &format!("\"db\":{number},"))
    })
}

#[test]
fn exports_of_both_formats_are_imported_and_exported_again() {
    let cluster = Cluster::start();
    let import = |file: &str| cluster.run_with_stdin("import --json -", file.as_bytes()).json();
    assert_eq!(import(FORMAT_1)["written"], 2);
    let old = cluster.run("export -");
    assert!(old.text().starts_with("{\"dkvs_export\":7,"), "{old:?}");
    assert_eq!(without_versions(old.text()), without_versions(FORMAT_1));

    let counts =
        |json: Value| ["written", "registers", "registers_skipped", "expired"].map(|name| json[name].clone());
    assert_eq!(counts(import(FORMAT_2)), [8, 7, 0, 1]);
    let new = cluster.run("export -");
    assert!(new.text().starts_with("{\"dkvs_export\":7,"), "{new:?}");
    assert!(new.stderr.starts_with("10 keys, 1 of them with siblings, 7 of them registers, in "), "{new:?}");
    let mut expected = &without_versions(FORMAT_1) | &without_versions(&renumbered(FORMAT_2));
    expected.retain(|line| !line.contains("expired"));
    assert_eq!(without_versions(new.text()), expected);

    // An export resumes among the registers. One that began in an earlier format starts over.
    let lines: Vec<&str> = new.text().split_inclusive('\n').collect();
    let earlier = lines[..6].concat().replace("\"dkvs_export\":7", "\"dkvs_export\":2");
    for (partial, has_resumed) in [(lines[..5].concat(), true), (lines[..6].concat(), true), (earlier, false)]
    {
        cluster.file("all.partial", partial.as_bytes());
        assert_eq!(cluster.run("export --json --resume all").json()["has_resumed"], has_resumed);
        let whole = std::fs::read_to_string(cluster.directory.path().join("all")).expect("the export");
        assert!(whole.starts_with("{\"dkvs_export\":7,") && whole.ends_with(&lines[1..].concat()), "{whole}");
        assert_eq!(whole.lines().count(), lines.len(), "{whole}");
    }

    cluster.run("register add visits").is(0, "OK 8\n", "");
    assert_eq!(counts(import(FORMAT_2)), [0, 0, 7, 1]);
    cluster.run("register get visits").is(0, "OK 8\n", "");

    // Versions are microseconds. The clock of an export's cluster may have been ahead.
    let now = version(&cluster.run("register set now x"));
    let line = |version| format!(r#"{{"db":101,"key":"lock","value":"me","version":{version}}}"#);
    let refused = cluster.run_with_stdin("import -", line(u64::MAX).as_bytes());
    assert!(
        refused.code == 4 && refused.stderr.starts_with("lock was not imported: its version "),
        "{refused:?}"
    );
    let ahead = now + 30_000_000;
    assert_eq!(import(&line(ahead))["registers"], 1);
    assert!(version(&cluster.run("register set lock you")) > ahead);
}
