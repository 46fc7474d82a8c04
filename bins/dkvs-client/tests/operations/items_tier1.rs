//! Items at the command line, and in exports and backups.

use serde_json::{Value, json};

use crate::helpers::cluster::Cluster;

/// The first export of format 3.
const FORMAT_3: &str = include_str!("../export/format-3.jsonl");

const ROOM: &str = "1\thello\n2\ttwo\\x09words\n\\xff\t\n";

fn with_room() -> Cluster {
    let cluster = Cluster::start();
    assert_eq!(cluster.run_with_stdin("import --json -", FORMAT_3.as_bytes()).json()["written"], 5);
    cluster
}

#[test]
fn items_are_put_listed_and_deleted() {
    let cluster = with_room();
    cluster.run("item range room").is(0, ROOM, "");
    cluster.run("keys").is(0, "room\n", "");
    cluster.run("item put room 15 new --ttl 1h").is(0, "OK\n", "");
    cluster.run("item get room 15").is(0, "OK new\n", "");
    cluster.run("item watch room 15 --count 1").is(0, "OK new\n", "");
    cluster.run("item range room --prefix 1 --reverse").is(0, "15\tnew\n1\thello\n", "");
    cluster.run("item range room --above 1 --max 2 --count").is(0, "2\n", "");
    assert_eq!(cluster.run("item explain room 15 --json").json()["owners"][0]["siblings"][0]["bytes"], 3);
    assert!(cluster.run("dump-ring").text().contains("room / 1 --> hello\n"));

    let page = cluster.run("item range room --limit 1 --json");
    let lines: Vec<Value> = page.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!([&lines[0]["sort"], &lines[0]["value"]], [&json!("1"), &json!("hello")]);
    let cursor = lines[1]["next"].as_str().unwrap();
    cluster.run(&format!("item range room --limit 1 --cursor {cursor}")).is(0, "15\tnew\n", "");

    cluster.run(&format!("item range other --cursor {cursor}")).is_usage_error("of another range");
    cluster.run("item range room --min 2 --below 1").is_usage_error("swap them");
    cluster
        .run(&format!("item put room {} v", "k".repeat(1_025)))
        .is_usage_error("the sort key has 1025 bytes");
    cluster.run_args(["item", "delete-range", "room", "--prefix", ""]).is_usage_error("say --all");
    cluster.run("item delete-range room --prefix 1").is(0, "OK 2 items deleted\n", "");
    cluster.run("item delete room 2").is(0, "OK\n", "");
    cluster.run("item get room 2").is(1, "FAIL\n", "not found\n");
    cluster.run("item delete-range room --all").is(0, "OK 1 item deleted\n", "");
}

#[test]
fn a_restore_rolls_items_back_unless_its_file_could_not_have_them() {
    let cluster = with_room();
    let lines: String = (0..5_000)
        .map(|sort| format!("{{\"partition\":\"log\",\"sort\":\"{sort}\",\"value\":\"\"}}\n"))
        .collect();
    assert_eq!(cluster.run_with_stdin("import -", lines.as_bytes()).code, 0);
    assert_eq!(cluster.run("backup all.gz --json").json()["items"], 5_004);
    assert_eq!(cluster.run("verify all.gz --json").json()["is_in_order"], true);
    cluster.run_all(&[
        "item put room 1 bad",
        "item delete room 2",
        "item put room 3 new",
        "item put zoo 1 new",
    ]);

    cluster.file("old.jsonl", b"{\"dkvs_export\":1,\"ring\":\"\"}\n{\"dkvs_export_end\":true}\n");
    let old = cluster.run("restore old.jsonl --yes --json");
    old.says(0, "those of the cluster stay");
    assert_eq!(old.json()["deleted"]["examples"], json!([{"key": "room"}]));

    let restored = cluster.run("restore all.gz --prefix ro --yes --json").json();
    assert_eq!(restored["deleted"]["examples"], json!([{"partition": "room", "sort": "3"}]));
    cluster.run("item range room").is(0, ROOM, "");
    assert_eq!(cluster.run("restore all.gz --yes --json").json()["deleted"]["keys"], 1);
    cluster.run("item range zoo").is(0, "", "");
}

#[test]
fn an_export_has_the_lines_that_were_imported() {
    let cluster = with_room();
    let export = cluster.run("export -");
    assert!(export.text().starts_with("{\"dkvs_export\":7,"), "{export:?}");
    assert_eq!(
        export.text().lines().skip(1).collect::<Vec<_>>(),
        FORMAT_3.lines().skip(1).collect::<Vec<_>>()
    );
}
