//! Backups, restores and imports of bundles.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use dkvs_tests::Plan;
use dkvs_tests::redis::RedisFrontEnd;

use crate::bundles::helpers::{file, lone_server, string};
use crate::helpers::cluster::{Cluster, client};

#[test]
fn a_restore_replaces_whole_bundles_and_only_with_consent() {
    let cluster = lone_server();
    cluster.redis(&["SELECT 100", "SET k1 quorum", "SELECT 16", "MSET k1 old k2 old k3 old"]);
    cluster.run_all(&["backup saved"]);
    cluster.redis(&["SELECT 16", "MSET k1 new k4 new", "DEL k2", "SELECT 17", "SET since 1"]);
    cluster.run("restore saved").says(4, "this would add 1, replace 1 and delete 2 keys");
    cluster.run("import saved").says(4, "database 16 was not imported: it has other keys");
    cluster.file("older", file(&[]).as_bytes());
    cluster
        .run("restore --yes older")
        .says(0, "which has no bundles, so those of the cluster stay as they are");
    cluster.check_redis(&[("SELECT 16", "OK"), ("MGET k1 k2 k3 k4", "[new, nil, old, new]")]);

    cluster.run_all(&["restore --yes --db 16 saved"]);
    cluster.check_redis(&[("SELECT 16", "OK"), ("MGET k1 k2 k3 k4", "[old, old, old, nil]")]);
    assert_eq!(cluster.run("restore --yes --json saved").json()["deleted"]["keys"], 1);
    cluster.check_redis(&[("SELECT 17", "OK"), ("DBSIZE", "0")]);
}

#[test]
fn the_keys_of_bundles_are_called_keys() {
    let cluster = lone_server();
    cluster.redis(&["SELECT 2", "MSET a 1 b 2 c 3 d 4"]);
    let backup = cluster.run("backup saved");
    cluster.redis(&["SELECT 2", "DEL a", "DEL b", "DEL c", "DEL d"]);
    let verify = cluster.run("verify saved");
    let plan = cluster.run("restore --dry-run saved");
    let import = cluster.run("import saved");
    for (ran, expected) in [
        (backup, "4 keys in "),
        (verify, "4 in database 2"),
        (plan, "\"a\" in database 2"),
        (import, "4 keys in "),
    ] {
        let text = format!("{}{}", ran.text(), ran.stderr);
        assert!(text.contains(expected) && !text.contains("register") && !text.contains("quorum"), "{ran:?}");
    }
}

#[test]
fn placeholders_and_expired_keys_are_left_out() {
    let cluster = lone_server();
    cluster.redis(&["SELECT 16", "WATCH absent"]);
    assert_eq!(cluster.run("export -").text().lines().count(), 2);
    cluster.redis(&["SELECT 16", "SET brief 1 EX 30", "SET lasting 1"]);
    cluster.advance_clocks(40_000);
    let export = cluster.run("export -");
    let lines: Vec<_> = export.text().lines().collect();
    assert!(lines.len() == 3 && lines[0].starts_with(r#"{"dkvs_export":7,"#), "{lines:?}");
    assert!(lines[1].starts_with(r#"{"db":16,"key":"lasting","type":"string","value":"1""#), "{lines:?}");
}

#[test]
fn an_export_has_one_version_also_if_it_stalls_or_resumes() {
    let cluster = lone_server();
    let keys =
        |value: &str| Vec::from_iter((0..200).map(|key| string(16, &key.to_string(), &value.repeat(2_000))));
    cluster.file("old", file(&keys("old")).as_bytes());
    cluster.file("new", file(&keys("new")).as_bytes());
    cluster.run_all(&["import old", "put quorum key"]);

    let mut export = client(cluster.directory.path());
    let mut export = export.args(["--timeout", "60s", "export", "-"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(export.stdout.take().unwrap()).lines().map(Result::unwrap);
    let head: Vec<_> = lines.by_ref().take(12).collect();
    cluster.run_all(&["restore --yes --db 16 new"]);
    assert_eq!(lines.filter(|line| line.contains("oldold")).count(), 190);
    assert!(export.wait().unwrap().success());

    cluster.file("resumed.partial", head.join("\n").as_bytes());
    cluster.run("export --resume resumed").says(0, "going on with");
    assert_eq!(cluster.run("restore --json --dry-run resumed").json()["unchanged"], 201);
}

#[test]
fn a_faulty_file_stores_no_part_of_a_bundle() {
    let cluster = lone_server();
    let a = || string(16, "a", "1");
    for (text, reason) in [
        (file(&[a()]).replace("{\"dkvs_export_end\":true}\n", ""), "cut off"),
        (file(&[a(), string(16, "b", "1"), a()]), "database 16 has the key a twice"),
        (file(&[a(), string(17, "a", "1"), string(16, "b", "1")]), "line 4: database 16 is a bundle"),
        (file(&[a(), string(16, "b", &"x".repeat((64 << 20) + 1))]), "line 3: b has more than"),
        (file(&[a(), string(16, &"k".repeat(70_000), "1")]), "line 3: "),
    ] {
        cluster.file("faulty", text.as_bytes());
        cluster.run("verify faulty").says(4, reason);
        let refused = cluster.run("import faulty");
        refused.says(4, reason);
        if reason == "cut off" {
            refused.says(4, "no key of a bundle was imported");
        }
    }
    cluster.check_redis(&[("SELECT 16", "OK"), ("DBSIZE", "0")]);
}

#[test]
fn an_import_from_redis_changes_a_bundle_in_use_only_with_consent() {
    // Its threads run the front end while this one waits for the client.
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let source = runtime.block_on(dkvs_tests::Cluster::start(Plan::of(1)));
    let front_end = runtime.block_on(RedisFrontEnd::open(&source));
    let send = |commands| runtime.block_on(async { front_end.select(1).await.last(commands).await });
    send("RPUSH waiting 1; HSET job:1 data x; SET lock me EXAT 4102444800");

    let cluster = lone_server();
    cluster.redis(&["SELECT 16", "WATCH absent"]);
    let import = format!("import --db 16 redis://{}/1", front_end.address());
    assert_eq!(cluster.run(&format!("{import} --json")).json()["written"], 3);
    cluster.check_redis(&[("SELECT 16", "OK"), ("LLEN waiting", "1")]);

    cluster.check_redis(&[("SELECT 16", "OK"), ("DEL waiting", "1")]);
    cluster.run(&import).says(4, "the import would add 1 key, such as \"waiting\". Add --yes");
    cluster.check_redis(&[("SELECT 16", "OK"), ("RPUSH waiting 1 2", "2")]);
    cluster.run(&import).says(4, "the import would overwrite 1 key, such as \"waiting\". Add --yes");
    cluster.check_redis(&[("SELECT 16", "OK"), ("LLEN waiting", "2")]);
    assert_eq!(cluster.run(&format!("{import} --json --yes")).json()["written"], 1);

    send("LPOP waiting; RPUSH done 1");
    cluster.run(&import).says(4, "the import would delete 1 key, such as \"waiting\", and add 1 key");
    cluster.check_redis(&[("SELECT 16", "OK"), ("LLEN waiting", "1"), ("LLEN done", "0")]);
    assert_eq!(cluster.run(&format!("{import} --json --yes")).json()["deleted"], 1);
    cluster.check_redis(&[
        ("SELECT 16", "OK"),
        ("LLEN waiting", "0"),
        ("LLEN done", "1"),
        ("PERSIST lock", "1"),
    ]);
}

#[test]
fn an_export_needs_no_temporary_file_and_shows_one_moment_after_a_long_pause_and_a_failover() {
    /// Longer than a pin lasts, and than the sweep after that takes to begin.
    const PAUSE: Duration = Duration::from_secs(16);
    let mut cluster = Cluster::start();
    let value = "x".repeat(3_000);
    let lines = Vec::from_iter((0..3_000).map(|number| string(16, &format!("job:{number}"), &value)));
    cluster.file("lines", file(&lines).as_bytes());
    cluster.run_all(&["import lines"]);

    let mut export = client(cluster.directory.path());
    export.args(["export", "-"]).env("TMPDIR", "/nonexistent").stdout(Stdio::piped());
    let mut export = export.spawn().expect("the client to start");
    let lines = BufReader::new(export.stdout.take().expect("its stdout")).lines().map_while(Result::ok);
    let mut keys = lines.filter(|line| line.contains(&value));
    assert!(keys.next().is_some());
    let delete_all = "EVAL \"for i = 0, 2999 do redis.call('DEL', 'job:' .. i) end return 1\" 0";
    cluster.redis(&["SELECT 16", delete_all]);
    sleep(PAUSE);
    let first_owner = cluster.run("status --json").json()["bundles"][0]["owners"][0].clone();
    cluster.stop(cluster.names.iter().position(|name| first_owner == name.to_string()).unwrap_or(0));
    assert_eq!(keys.count(), 2_999);
    assert!(export.wait().expect("the client to end").success());
}
