//! The numbers of the Redis databases: where the client shows them, and how `cluster renumber` opens closed ones.

use serde_json::json;

use crate::helpers::cluster::{Cluster, Ran};
use crate::registers::helpers::until;

fn numbering(cluster: &Cluster) -> serde_json::Value {
    cluster.run("cluster status --json").json()["redis_db0"].clone()
}

/// The cell in this column of the first row below the heading that begins with `first`.
fn cell<'a>(ran: &'a Ran, first: &str, column: &str) -> Option<&'a str> {
    let cells = |line: &'a str| line.split("  ").map(str::trim).filter(|cell| !cell.is_empty());
    let mut lines = ran.text().lines().skip_while(|line| !(line.starts_with(first) && line.contains(column)));
    let place = cells(lines.next()?).position(|heading| heading == column)?;
    cells(lines.next()?).nth(place)
}

#[test]
fn a_key_of_a_redis_client_is_found_and_counted_under_its_own_number() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    cluster.redis(&["SELECT 0", "MSET k v other v"]);
    cluster.run("get k").says(1, "database 0. Read it with:\n  redis-cli -n 0 GET k\n");
    cluster.run("keys --db 0 k").is(0, "k\n", "");
    cluster.run("keys --db 16").is(0, "", "");
    cluster.run("explain --db 0 nope").says(0, "database 0 has no key \"nope\"");
    assert!(!cluster.run("explain --db 0 k").stderr.contains("has no key"));

    let status = until(&cluster, "status", |ran| cell(ran, "SERVER", "KEYS") == Some("2"));
    assert_eq!(cell(&status, "SERVER", "REGISTERS"), Some("0"), "{status:?}");
    assert!(!status.stderr.contains("renumber"), "{status:?}");
    let json = cluster.run("status --json").json();
    let bundles = json["bundles"].as_array().expect("a list").iter();
    assert_eq!(Vec::from_iter(bundles.map(|it| json!([it["db"], it["keys"]]))), [json!([0, 2])]);

    let explained = cluster.run("explain --json --db 0 k").json();
    assert_eq!(json!([explained["db"], explained["found"][0]["space"]]), json!([0, "0"]));
    let largest = cluster.run("largest --json --db 0").json();
    assert_eq!(json!([largest["db"], largest["key_count"]]), json!([0, 2]));
    cluster.run("largest --db 101").is_usage_error("as 0 to 31 are");

    cluster.run_all(&["put plain v"]);
    cluster.run("keys --db 100").is(0, "plain\n", "");
    assert_eq!(cluster.run("explain --json --db 100 plain").json()["owners"][0]["siblings"][0]["bytes"], 1);
}

#[test]
fn status_names_the_writer_of_a_database_only_while_that_has_keys() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    cluster.check_redis_of_first_server(&[("SELECT 0", "OK"), ("SET k v", "OK")]);
    let status = until(&cluster, "status", |ran| cell(ran, "BUNDLE", "WRITER").is_some_and(|it| it != "-"));
    assert_eq!(cell(&status, "BUNDLE", "WRITER"), cell(&status, "BUNDLE", "OWNERS"), "{status:?}");
    let bundle = &cluster.run("status --json").json()["bundles"][0];
    assert_eq!(bundle["writer"], bundle["owners"][0]);

    cluster.check_redis_of_first_server(&[("SELECT 0", "OK"), ("DEL k", "1")]);
    until(&cluster, "status", |ran| {
        cell(ran, "SERVER", "KEYS") == Some("0") && !ran.text().contains("BUNDLE")
    });
}

#[test]
fn renumber_opens_the_closed_databases_only_once_and_with_yes() {
    let cluster = Cluster::start_configured(3, 3, Vec::new(), |config| config.has_old_numbers = true);
    cluster.run_all(&["put color green", "register set lock me"]);
    until(&cluster, "status", |ran| ran.stderr.contains("the Redis databases 0 to 15 are closed"));
    for command in ["keys --db 1", "explain --db 1 lock", "largest --db 1"] {
        cluster.run(command).is_usage_error("Its keys are in database 101");
    }
    cluster.run("largest --db 101").is_usage_error("as 16 to 31 are");

    cluster.run("cluster renumber --dry-run").says(0, "open as empty bundles");
    cluster.run("cluster renumber").says(4, "add --yes");
    assert_eq!(numbering(&cluster), "closed");

    until(&cluster, "cluster renumber --yes", |ran| ran.code == 0);
    until(&cluster, "keys --db 1", |ran| ran.code == 0 && ran.stdout.is_empty());
    until(&cluster, "cluster status --json", |ran| ran.json()["redis_db0"] == "own");
    cluster.run("keys --db 100").is(0, "color\n", "");
    cluster.run("keys --db 101").is(0, "lock\n", "");
    cluster.run("register get lock").is(0, "OK me\n", "");
    until(&cluster, "cluster renumber", |ran| ran.code == 0 && ran.text().contains("open already"));
}
