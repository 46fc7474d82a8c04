//! Backups, restores and imports between clusters with the old and the new numbering.

use dkvs::Numbering;
use dkvs::register::Db0;
use dkvs_core::eviction::{Cache, Eviction};
use serde_json::{Value, json};

use crate::bundles::helpers::{lone_server, string};
use crate::helpers::cluster::{Cluster, client, ran};
use crate::registers::helpers::until;

fn old_cluster(servers: u16) -> Cluster {
    Cluster::start_configured(servers, servers, Vec::new(), |config| {
        config.numbering = Numbering::Old(Db0::Quorum);
    })
}

/// Writes `k` in the databases 0, 1 and 16, and returns a backup.
fn backup_of_three(cluster: &Cluster) -> Vec<u8> {
    cluster.redis(&["SET k zero", "SELECT 1", "SET k one", "SELECT 16", "SET k sixteen"]);
    cluster.run_all(&["backup saved"]);
    cluster.read("saved")
}

#[track_caller]
fn assert_has_three(cluster: &Cluster) {
    cluster.check_redis(&[("GET k", "zero"), ("SELECT 1; GET k", "one"), ("SELECT 16; GET k", "sixteen")]);
}

fn numbering_of(cluster: &Cluster) -> Value {
    cluster.run_with_stdin("verify --json -", &cluster.run("export -").stdout).json()["redis_db0"].clone()
}

/// A backup of a release before format 7, with a register in database 1.
fn format_6(with_bundles: bool) -> Vec<u8> {
    let header = json!({"dkvs_export": 6, "ring": "0", "with_bundles": with_bundles, "redis_db0": "atomic"});
    format!("{header}\n{}\n{}\n", string(1, "k", "one"), json!({"dkvs_export_end": true})).into()
}

#[test]
fn an_export_has_the_numbers_of_the_new_numbering_and_verify_those_of_its_cluster() {
    for (cluster, lines) in [(lone_server(), json!([16, 0, 1])), (old_cluster(1), json!([null, 101, 16]))] {
        backup_of_three(&cluster);
        let export = cluster.run("export -");
        let all = export.text().lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let numbers = all.filter(|line| line["key"] == "k").map(|line| line["db"].clone());
        assert_eq!(Value::from_iter(numbers), lines);
        assert_eq!(cluster.run("verify --json saved").json()["databases"]["1"], 1);
    }
}

#[test]
fn a_full_restore_brings_back_the_old_numbering_and_then_the_new_one() {
    let cluster = Cluster::start();
    cluster.redis(&["SELECT 5", "SET since 1"]);
    cluster.file("old", &backup_of_three(&old_cluster(1)));
    cluster.file("new", &backup_of_three(&lone_server()));

    let plan = cluster.run("restore --dry-run old");
    assert!(plan.text().contains("give the cluster the old numbering"), "{plan:?}");
    cluster.run("restore old").says(4, "delete 1 keys, and change the numbering");
    assert_eq!(numbering_of(&cluster), "own");

    assert_eq!(cluster.run("restore --yes --json old").json()["new_redis_db0"], "quorum");
    assert_has_three(&cluster);
    cluster.run("get k").is(0, "OK zero\n", "");

    assert_eq!(cluster.run("restore --yes --json new").json()["new_redis_db0"], "own");
    assert_has_three(&cluster);
    cluster.check_redis(&[
        ("SELECT 5; DBSIZE", "0"),
        ("SELECT 100; GET k", "nil"),
        ("SELECT 101; GET k", "nil"),
    ]);
}

#[test]
fn a_restore_that_finds_all_keys_in_place_still_changes_the_numbering() {
    let cluster = lone_server();
    cluster.file("old", &format_6(true));
    cluster.run("import old").says(0, "the keys of the file's database 1 in database 101");
    assert_eq!(numbering_of(&cluster), "own");
    cluster.run("restore old").says(4, "add 0, replace 0 and delete 0 keys, and change the numbering");
    cluster.run_all(&["restore --yes old"]);
    assert_eq!(numbering_of(&cluster), "atomic");
    cluster.check_redis(&[("SELECT 1; GET k", "one")]);
}

#[test]
fn a_backup_without_keys_under_the_low_numbers_leaves_the_numbering_alone() {
    let old = old_cluster(1);
    old.redis(&["SELECT 16", "SET k v"]);
    let cluster = lone_server();
    assert_eq!(cluster.run_with_stdin("restore -", &old.run("backup -").stdout).code, 0);
    assert_eq!(numbering_of(&cluster), "own");
}

#[test]
fn no_restore_takes_its_number_from_a_bundle_that_keeps_keys() {
    let cluster = lone_server();
    cluster.redis(&["SELECT 3", "SET kept 1"]);
    cluster.file("old", &format_6(false));
    cluster.run("restore --yes old").says(4, "the keys that database 3 has here would have no number");
    cluster.check_redis(&[("SELECT 3; GET kept", "1"), ("SELECT 101; GET k", "nil")]);
}

#[test]
fn a_partial_restore_takes_the_number_in_the_backup_and_tells_the_one_here() {
    let cluster = lone_server();
    cluster.redis(&["SELECT 1", "SET k mine"]);
    cluster.file("old", &backup_of_three(&old_cluster(1)));
    cluster.run("restore --yes --db 1 old").says(0, "the keys of the file's database 1 in database 101");
    cluster.check_redis(&[
        ("SELECT 1; GET k", "mine"),
        ("SELECT 101; GET k", "one"),
        ("SELECT 100; GET k", "nil"),
    ]);
    cluster.run("restore --yes --db 0 old").says(0, "the file's quorum keys in database 100");
    cluster.check_redis(&[("GET k", "nil"), ("SELECT 100; GET k", "zero"), ("SELECT 16; GET k", "nil")]);
}

#[test]
fn a_partial_restore_and_an_import_refuse_keys_that_would_have_no_number() {
    let cluster = old_cluster(1);
    cluster.file("new", &backup_of_three(&lone_server()));
    for command in ["restore --yes --db 1 new", "import new"] {
        cluster.run(command).says(4, "old numbering. Run 'dkvs-client cluster renumber' first");
    }
    assert_eq!(numbering_of(&cluster), "quorum");
    cluster.check_redis(&[("SELECT 1; GET k", "nil"), ("SELECT 16; GET k", "sixteen")]);
}

#[test]
fn during_an_upgrade_backups_and_restores_work_and_the_numbering_stays() {
    let cluster = Cluster::start_configured(3, 3, Vec::new(), |config| {
        config.protocol = 18;
        config.numbering = Numbering::Old(Db0::Quorum);
    });
    cluster.run_all(&["register set --db 0 k v"]);
    backup_of_three(&cluster);
    cluster.redis(&["DEL k", "SELECT 1", "DEL k", "SELECT 16", "DEL k"]);
    assert_eq!(cluster.run("restore --yes --json saved").json()["unchanged"], 1);
    assert_has_three(&cluster);

    cluster.file("new", &backup_of_three(&lone_server()));
    cluster.run("restore --yes new").says(4, "Upgrade all servers");
    assert_has_three(&cluster);
}

#[test]
fn no_restore_makes_a_cache_of_other_keys() {
    let cluster = Cluster::start_configured(1, 1, Vec::new(), |config| {
        config.eviction = Eviction { caches: vec![Cache::Database(1)], bytes_max: 1 };
    });
    cluster.file("old", &format_6(true));
    cluster.run("restore --yes old").says(4, "would name other keys");
    assert_eq!(numbering_of(&cluster), "own");
}

#[test]
fn while_a_server_is_down_only_a_restore_that_keeps_the_numbering_runs() {
    let mut cluster = old_cluster(3);
    cluster.run_all(&["put k saved", "backup same", "put k later"]);
    cluster.file("new", &backup_of_three(&lone_server()));
    until(&cluster, "cluster renumber --dry-run", |ran| ran.code == 0);
    cluster.stop_last();
    // The client waits for the stopped server until its timeout.
    let run =
        |words: &str| ran(client(cluster.directory.path()).args(["--timeout", "2s"]).args(words.split(' ')));

    for command in ["restore --yes new", "cluster renumber --yes"] {
        let refused = run(command);
        refused.says(4, &format!("cannot reach {}", cluster.names[2]));
        refused.says(4, "start it, or remove it");
    }
    cluster.run("get k").is(0, "OK later\n", "");
    assert_eq!(run("restore --yes --json same").json()["new_redis_db0"], Value::Null);
    cluster.run("get k").is(0, "OK saved\n", "");
}
