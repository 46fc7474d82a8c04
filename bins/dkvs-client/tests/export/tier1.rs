//! Listing, exporting and importing all keys.

use std::collections::BTreeSet;

use crate::export::helpers::{export, fill, lines};
use crate::helpers::cluster::Cluster;

#[test]
fn keys_that_were_deleted_or_have_expired_are_not_listed() {
    let cluster = Cluster::start();
    for put in ["put a 1", "put b 1", "put --ttl 5s c 1", "delete b"] {
        cluster.run(put).is(0, "OK\n", "");
    }
    assert_eq!(lines(&cluster.run("keys")), BTreeSet::from(["a", "c"]));
    cluster.advance_clocks(5_000);
    cluster.run("keys").is(0, "a\n", "");
}

#[test]
fn a_listing_takes_a_pattern_and_still_a_prefix() {
    let cluster = Cluster::start();
    cluster.run_all(&[
        "put user:1:cart a",
        "put user:2:name b",
        "put list[0]:x c",
        "register set user:3:cart d",
    ]);
    cluster.run("keys user:*:cart").is(0, "user:1:cart\n", "");
    cluster.run("keys --db 101 *:cart").is(0, "user:3:cart\n", "");
    cluster.run("keys --count user:*").is(0, "2\n", "");
    cluster.run("keys list[0]").is(0, "list[0]:x\n", "");
    assert_eq!(cluster.run("keys --long --json user:?:n*").json()["key"], "user:2:name");
    let refused = cluster.run("get --db 16 k");
    assert!(
        refused.stderr.contains("redis-cli -n N GET") && !refused.stderr.contains("durability"),
        "{refused:?}"
    );
}

#[test]
fn an_imported_export_gives_equal_records_however_often_it_is_imported() {
    let (from, to) = (Cluster::start(), Cluster::start());
    fill(&from);
    let exported = from.run("export all.jsonl");
    assert!(exported.text().starts_with("OK 6 keys, 2 of them with siblings, in "), "{exported:?}");
    let file = std::fs::read(from.directory.path().join("all.jsonl")).expect("the export");
    assert!(!from.directory.path().join("all.jsonl.partial").exists());
    to.file("all.jsonl", &file);
    let first = to.run("import all.jsonl");
    assert!(first.code == 0 && first.text().starts_with("OK 6 keys in "), "{first:?}");
    let imported = export(&to);
    assert_eq!(imported, export(&from));
    to.run("get --siblings cart --raw").is_usage_error("--raw shows one value");
    assert!(to.run("get --siblings cart").text().starts_with("OK plums\nOK pears\nOK apples\n"));
    assert!(to.run("get --siblings list").text().starts_with("DELETED\nOK milk\n"));

    for again in [to.run("import all.jsonl"), to.run_with_stdin("import -", &file)] {
        assert!(again.code == 0 && again.text().contains("OK 0 keys in "), "{again:?}");
        assert!(again.text().contains("; 6 were there already"), "{again:?}");
        assert_eq!(export(&to), imported);
    }
    let back = from.run_with_stdin("import --json -", &file).json();
    assert_eq!((&back["written"], &back["known"]), (&0.into(), &6.into()), "its own export changes nothing");
}

#[test]
fn of_two_lines_for_a_register_the_first_counts_also_if_only_it_fits_a_run() {
    let cluster = Cluster::start();
    cluster.run_all(&["register set warm up"]);
    let line = |db: usize, value: &str| {
        format!("{{\"db\":{db},\"key\":\"k\",\"type\":\"string\",\"value\":\"{value}\"}}\n")
    };
    let long = "x".repeat(40_000);
    let lines = (1..16).map(|db| line(db, "first")).chain((1..16).map(|db| line(db, &long)));
    let imported = cluster.run_with_stdin("import --json -", lines.collect::<String>().as_bytes()).json();
    assert_eq!([&imported["written"], &imported["registers_skipped"]], [15, 15]);
    for db in 1..16 {
        assert_eq!(cluster.run(&format!("register get --db {db} k")).text(), "OK first\n");
    }
}
