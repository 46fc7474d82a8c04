//! Rolling a cluster back to a backup, and restores that meet a fault.

use std::process::Stdio;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::json;

use crate::backup::restore_helpers::{backed_up, changes, state};
use crate::export::helpers::pairs;
use crate::helpers::cluster::{Cluster, client};
use crate::registers::helpers::{until, version};

fn export_of(lines: &[serde_json::Value]) -> Vec<u8> {
    let (start, end) = ([json!({"dkvs_export": 2, "ring": ""})], [json!({"dkvs_export_end": true})]);
    start.iter().chain(lines).chain(&end).flat_map(|line| format!("{line}\n").into_bytes()).collect()
}

#[test]
fn a_rollback_leaves_exactly_the_backup_also_while_a_server_is_down() {
    let mut cluster = backed_up();
    let before = state(&cluster);
    cluster.run_all(&[
        "put plain bad",
        "put session forever",
        "put cart one",
        "delete binary",
        "put key000007 bad",
    ]);
    // An import leaves the good value behind the bad one.
    cluster.run_all(&["import all.gz", "delete empty", "put gone again", "put new v"]);
    cluster.run_args(["put", "key000008", "beside", "--context", ""]).is(0, "OK\n", "");
    cluster.run_all(&[
        "register delete --db 3 cart",
        "register set --db 4 jobs text",
        "register set --db 9 new v",
    ]);
    let token = version(&cluster.run("register set visits 8"));
    let spoiled = state(&cluster);

    assert_eq!(changes(&cluster.run("restore --dry-run --json all.gz")), [2, 7, 3]);
    cluster
        .run("restore all.gz")
        .says(4, "add 2, replace 7 and delete 3 keys. Nothing was changed. Add --yes");
    assert_eq!(state(&cluster), spoiled);

    cluster.stop_last();
    assert_eq!(changes(&cluster.run("restore --timeout 3s --yes --json all.gz")), [2, 7, 3]);
    cluster.restart(2);
    assert_eq!(state(&cluster), before);
    cluster.run("get -r 3 --siblings plain").is(0, "OK text\n", "");
    assert!(cluster.run("register get --json visits").json()["version"].as_u64() > Some(token));
    assert!(cluster.run("restore all.gz").text().starts_with("OK nothing to change"));
}

#[test]
fn a_prefix_or_a_database_leaves_other_keys_alone() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    let names = ["put a:1", "put b:1", "register set a:1", "register set b:1", "register set --db 2 a:1"];
    let write = |value| names.iter().for_each(|name| cluster.run_all(&[&format!("{name} {value}")]));
    let read = || {
        let get = |name: &str| cluster.run(&name.replace("put", "get --raw").replace("set", "get --raw"));
        names.map(|name| get(name).text().to_owned())
    };
    write("old");
    cluster.run_all(&["backup all.gz", "put a:2 new", "put b:2 new"]);
    write("new");
    assert_eq!(changes(&cluster.run("restore --json --yes --db 101 --prefix b all.gz")), [0, 1, 0]);
    assert_eq!(read(), ["new", "new", "new", "old", "new"]);
    assert_eq!(changes(&cluster.run("restore --json --yes --prefix a: all.gz")), [0, 3, 1]);
    assert_eq!(read(), ["old", "new", "old", "old", "old"]);
    cluster.run_args(["restore", "--yes", "--prefix", "", "all.gz"]).is_usage_error("--prefix is empty");
    cluster.run("restore --yes --prefix c: all.gz").says(4, "no key of the file or the cluster matches");
    cluster.run("keys b:2").is(0, "b:2\n", "");
}

#[test]
fn a_value_above_the_default_limit_comes_back() {
    let start = |initial| Cluster::start_configured(1, 1, initial, |config| config.value_len_max = 9 << 20);
    let from = start(vec![("long".into(), vec![b'v'; 9 << 20].into())]);
    from.run_all(&["backup all.gz"]);
    let to = start(Vec::new());
    assert_eq!(changes(&to.run_with_stdin("restore --json -", &from.read("all.gz"))), [1, 0, 0]);
    assert_eq!(to.run("get --raw long").stdout.len(), 9 << 20);
}

#[test]
fn a_register_that_expires_after_the_year_10889_does_not_spoil_a_backup() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    cluster.run_all(&["register set far v"]);
    cluster.redis(&["SELECT 101", "PEXPIREAT far 9223372036854775807"]);
    cluster.run_all(&["backup all.gz"]);
    assert_eq!(changes(&cluster.run("restore --json all.gz")), [0, 0, 0]);
}

#[test]
fn the_plan_shows_a_few_names_as_text() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    cluster.run_all(&["backup empty.gz", "put \x1b[2J\" v", &format!("register set {} v", "k".repeat(99))]);
    let plan = cluster.run("restore --dry-run empty.gz");
    let names = format!("delete 2 keys \"\\x1b[2J\\\"\", \"{}\"... in database 101", "k".repeat(40));
    assert!(plan.text().split_whitespace().collect::<Vec<_>>().join(" ").contains(&names), "{plan:?}");

    cluster.run_all(&[&format!("put {} v", "\x1b".repeat(99))]);
    let plan = cluster.run("restore --dry-run empty.gz");
    let widest_row = plan.text().lines().filter(|line| line.starts_with(' ')).map(str::len).max();
    assert!(matches!(widest_row, Some(..=80)), "{plan:?}");
}

#[test]
fn expired_keys_stay_gone_and_versions_never_go_back() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    let restore = |line| cluster.run_with_stdin("restore --yes -", &export_of(&[line]));
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() * 1_000;
    cluster.run_all(&["put session newer"]);
    for _deleted_then_skipped in 0..2 {
        assert_eq!(restore(json!({"key": "session", "value": "v", "expires": now - 1})).code, 0);
        cluster.run("keys").is(0, "", "");
    }
    // Versions are microseconds. The clock of the backup's cluster may have been ahead.
    for ahead in [(now + 20_000) * 1_000, (now + 40_000) * 1_000] {
        assert_eq!(restore(json!({"db": 1, "key": "lock", "value": "me", "version": ahead})).code, 0);
        assert!(cluster.run("register get --json lock").json()["version"].as_u64() > Some(ahead));
    }
}

#[test]
fn a_dry_run_refuses_the_version_that_the_restore_refuses() {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() * 1_000_000;
    let older = Cluster::start_configured(1, 1, pairs(1), |config| config.protocol = 19);
    let newer = Cluster::start_with(1, 1, pairs(1));
    for (cluster, version, reason) in [(older, 2 * now, "upgrade all servers"), (newer, 1 << 53, "too high")]
    {
        cluster
            .file("file", &export_of(&[json!({"db": 1, "key": "lock", "value": "me", "version": version})]));
        for option in ["--dry-run", "--yes"] {
            cluster.run(&format!("restore file --new-numbers {option}")).says(4, reason);
        }
        cluster.run("keys").is(0, "key000000\n", "");
    }
}

#[test]
fn each_option_that_matches_no_key_is_named_and_nothing_changes() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    cluster.redis(&["SELECT 16", "SET cart:17 milk", "SET gone soon"]);
    cluster.run_all(&["put plain old", "item put room 1 old", "register set count old", "backup all.gz"]);
    cluster.redis(&["SELECT 16", "SET cart:17 bad", "DEL gone", "SET extra new"]);
    cluster.run_all(&["put plain bad", "put new v"]);
    let before = state(&cluster);
    for (options, unmatched) in [
        ("--db 16 --key cart:17 --key cart:l8", "--key cart:l8 with --db 16"),
        ("--db 16 --key cart:17 --key plain", "--key plain with --db 16"),
        ("--key a --key plain --key b", "--key a, --key b"),
        ("--key plain --prefix kart:", "--prefix kart:"),
        ("--key plane --prefix cart:", "--key plane"),
        ("--db 17", "--db 17"),
    ] {
        for mode in ["--dry-run", "--yes"] {
            cluster
                .run(&format!("restore all.gz {options} {mode}"))
                .says(4, &format!("matches {unmatched}. "));
        }
    }
    for options in ["--prefix kart: --prefix cart:", "--db 17 --db 16"] {
        cluster.run(&format!("restore all.gz --yes {options}")).is_usage_error("is given several times");
    }
    assert_eq!(state(&cluster), before);

    let all =
        "--key plain --key new --key room --key count --key gone --key extra --key cart:17 --prefix cart:";
    assert_eq!(changes(&cluster.run(&format!("restore all.gz --yes --json {all}"))), [1, 2, 2]);
}

#[test]
fn a_file_that_is_out_of_order_changes_nothing() {
    let cluster = Cluster::start_with(1, 1, pairs(1));
    let lines = [json!({"db": 1, "key": "a", "value": "v"}), json!({"key": "a", "value": "v"})];
    cluster
        .run_with_stdin("restore --yes -", &export_of(&lines))
        .says(4, "line 3: the keys are not in the order");
    cluster.run("keys").is(0, "key000000\n", "");
}

#[test]
fn a_restore_that_was_killed_can_be_repeated() {
    let (from, to) = (Cluster::start_with(1, 1, pairs(1_000)), Cluster::start());
    to.file("all.gz", &from.run("backup -").stdout);
    let mut command = client(to.directory.path());
    command.args(["--timeout", "30s", "restore", "all.gz"]).stdout(Stdio::null()).stderr(Stdio::null());
    let mut restore = command.spawn().expect("the client to start");
    until(&to, "keys --count", |ran| ran.text() != "0\n");
    restore.kill().and_then(|()| restore.wait()).expect("the client to end");
    to.run_all(&["restore --yes all.gz"]);
    assert!(state(&to) == state(&from), "the records differ");
}

#[test]
fn an_unknown_outcome_is_not_counted_as_done() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    cluster.file("file", &export_of(&[json!({"key": "a", "value": "v"})]));
    cluster.hang_disks();
    let ran = cluster.run("restore --timeout 200ms file");
    assert_eq!((ran.code, ran.text()), (3, "FAIL\n"), "{ran:?}");
    // On a slow machine the reads may time out first, and then there is no plan.
    let has_begun = ran.stderr.contains("Restoring it will");
    assert_eq!(ran.stderr.contains("incomplete, and may have changed some keys"), has_begun, "{ran:?}");
}

#[test]
fn a_backup_names_a_corrupt_key_and_a_restore_cures_it() {
    let mut cluster = Cluster::start_with(1, 1, Vec::new());
    cluster.run_all(&["put good 1", "put rotten 2", "backup good.gz"]);
    let before = state(&cluster);
    cluster.corrupt("rotten");
    assert_eq!(cluster.run("keys --count").text().trim(), "2");
    let backup = cluster.run("backup next.gz");
    assert!(backup.code == 3 && backup.stderr.contains("cannot read \"rotten\""), "{backup:?}");

    assert_eq!(changes(&cluster.run("restore --yes --json good.gz")), [0, 1, 0]);
    assert_eq!(state(&cluster), before);
}
