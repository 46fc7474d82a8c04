//! Backups with the old numbers of the databases, and clusters in which those are closed.

use dkvs_core::eviction::{Cache, Eviction};
use serde_json::{Value, json};

use crate::bundles::helpers::{lone_server, string};
use crate::helpers::cluster::Cluster;

fn closed_server() -> Cluster {
    Cluster::start_configured(1, 1, Vec::new(), |config| config.has_old_numbers = true)
}

fn numbering_of(cluster: &Cluster) -> Value {
    cluster.run_with_stdin("verify --json -", &cluster.run("export -").stdout).json()["redis_db0"].clone()
}

/// A backup of a release before format 7, with `k` in this database.
fn old_backup(mode: &str, db: u8) -> Vec<u8> {
    let header = json!({"dkvs_export": 6, "ring": "0", "with_bundles": true, "redis_db0": mode});
    format!("{header}\n{}\n{}\n", string(db, "k", "saved"), json!({"dkvs_export_end": true})).into()
}

#[test]
fn a_full_restore_closes_the_numbers_that_the_programs_of_the_backup_have_used() {
    for (mode, db, before, now) in [("quorum", 1, 1, 101), ("atomic", 0, 0, 116), ("bundle", 16, 0, 16)] {
        let cluster = lone_server();
        cluster.file("old", &old_backup(mode, db));
        assert_eq!(cluster.run("verify --json old").json()["databases"][before.to_string()], 1);
        let plan = cluster.run("restore --dry-run old");
        plan.says(0, &format!("the keys of the file's database {before} in database {now}"));
        assert!(plan.text().contains("It will first close the Redis databases 0 to 15"), "{plan:?}");
        assert_eq!(numbering_of(&cluster), "own");

        assert_eq!(cluster.run("restore --yes --json old").json()["new_redis_db0"], "closed");
        cluster.check_redis(&[
            (&format!("SELECT {now}; GET k"), "saved"),
            (&format!("SELECT {before}; GET k"), &format!("ERR database {before} is closed…")),
        ]);
        assert_eq!(cluster.run("restore --yes --json old").json()["new_redis_db0"], Value::Null);
    }
}

#[test]
fn a_restore_that_finds_all_keys_in_place_still_closes_the_numbers() {
    let cluster = lone_server();
    cluster.file("old", &old_backup("atomic", 1));
    cluster.run("import old").says(0, "the keys of the file's database 1 in database 101");
    assert_eq!(numbering_of(&cluster), "own");
    cluster.run("restore old").says(4, "add 0, replace 0 and delete 0 keys, and close the Redis databases");
    cluster.run_all(&["restore --yes old"]);
    assert_eq!(numbering_of(&cluster), "closed");
}

#[test]
fn a_backup_without_keys_under_the_low_numbers_leaves_them_open() {
    let cluster = lone_server();
    assert_eq!(cluster.run_with_stdin("restore -", &old_backup("quorum", 16)).code, 0);
    assert_eq!(numbering_of(&cluster), "own");
}

#[test]
fn no_restore_closes_a_database_that_has_keys() {
    let cluster = lone_server();
    cluster.redis(&["SELECT 3", "SET since 1"]);
    cluster.file("old", &old_backup("quorum", 1));
    cluster.run("restore --yes old").says(4, "database 3 has keys here");
    cluster.check_redis(&[("SELECT 3; GET since", "1"), ("SELECT 101; GET k", "nil")]);
    cluster.run_all(&["restore --yes --new-numbers old"]);
    cluster.check_redis(&[("SELECT 3; GET since", "nil"), ("SELECT 101; GET k", "saved")]);
}

#[test]
fn no_restore_closes_a_database_that_evict_from_names() {
    let cluster = Cluster::start_configured(1, 1, Vec::new(), |config| {
        config.eviction = Eviction { caches: vec![Cache::Database(1)], bytes_max: 1 };
    });
    cluster.file("old", &old_backup("quorum", 1));
    let plan = cluster.run("restore --dry-run old");
    assert!(plan.text().contains("The servers refuse that if evict_from names one of them"), "{plan:?}");
    cluster.run("restore --yes old").says(4, "evict_from names a database from 0 to 15");
    cluster.check_redis(&[("SELECT 1; GET k", "nil"), ("SELECT 101; GET k", "nil")]);
}

#[test]
fn a_partial_restore_takes_the_number_in_the_backup_and_tells_the_one_here() {
    let cluster = lone_server();
    cluster.redis(&["SELECT 1", "SET k mine"]);
    cluster.file("old", &old_backup("quorum", 1));
    cluster.run("restore --yes --db 1 old").says(0, "the keys of the file's database 1 in database 101");
    cluster.check_redis(&[("SELECT 1; GET k", "mine"), ("SELECT 101; GET k", "saved")]);
}

#[test]
fn a_closed_cluster_refuses_the_keys_of_the_low_numbers_and_restores_its_own_backup() {
    let open = lone_server();
    open.redis(&["SELECT 1", "SET k one"]);
    let cluster = closed_server();
    cluster.file("new", &open.run("backup -").stdout);
    cluster.redis(&["SELECT 101", "SET k mine"]);
    cluster.run_all(&["backup own"]);
    for command in ["restore --yes new", "restore --yes --db 1 new", "import new"] {
        cluster.run(command).says(4, "database 1, which is closed in this cluster");
    }
    cluster.check_redis(&[("SELECT 101; GETDEL k", "mine")]);
    cluster.run_all(&["restore --yes own"]);
    cluster.check_redis(&[("SELECT 101; GET k", "mine")]);
    assert_eq!(numbering_of(&cluster), "closed");
}

#[test]
fn a_closed_cluster_refuses_only_the_selected_keys_of_the_low_numbers() {
    let open = lone_server();
    open.redis(&["SELECT 1", "SET low one", "SELECT 17", "SET high one"]);
    let cluster = closed_server();
    cluster.file("new", &open.run("backup -").stdout);
    cluster.run("restore --yes --key low --key high new").says(4, "database 1, which is closed");
    cluster.check_redis(&[("SELECT 17; GET high", "nil")]);
    cluster.run_all(&["restore --yes --key high new"]);
    cluster.check_redis(&[("SELECT 17; GET high", "one")]);
}

#[test]
fn the_backup_of_a_closed_cluster_closes_a_new_one() {
    let closed = closed_server();
    closed.redis(&["SELECT 101", "SET k mine"]);
    let cluster = lone_server();
    assert_eq!(cluster.run_with_stdin("restore -", &closed.run("backup -").stdout).code, 0);
    cluster.check_redis(&[("SELECT 101; GET k", "mine"), ("SELECT 1; GET k", "ERR database 1 is closed…")]);
}
