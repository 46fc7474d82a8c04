//! Wrong clocks. For that of a client, the tests set the clocks of all servers instead, which comes to the same.

use std::time::UNIX_EPOCH;

use dkvs_tests::Plan;
use serde_json::{Value, json};

use crate::backup::restore_helpers::{changes, state};
use crate::helpers::cluster::{Cluster, client, ran};
use crate::redis_import::tier2::Redis;

const TTL_MS: i64 = 600_000;

/// How far the client's clock is behind.
const ERRORS_MS: [i64; 2] = [-3_600_000, 3_600_000];

fn local_time() -> i64 {
    i64::try_from(UNIX_EPOCH.elapsed().expect("a time").as_millis()).expect("a time")
}

/// A cluster whose clocks show this time from its start. After a later jump, it would go by the old time for a moment.
fn cluster_at(now: i64) -> Cluster {
    Cluster::start_by(Plan { advanced_ms: now - local_time(), ..Plan::from(3) })
}

/// A cluster that has imported a session as a quorum key, as a register and in a bundle.
fn cluster_with_sessions(now: i64, user: &str) -> Cluster {
    let cluster = cluster_at(now);
    let fields = format!(r#""key":"session","value":"{user}","expires":{}"#, now + TTL_MS);
    let lines = ["", r#""db":1,"#, r#""db":16,"#].map(|db| format!("{{{db}{fields}}}\n"));
    cluster.file("sessions", lines.concat().as_bytes());
    cluster.run_all(&["import sessions"]);
    cluster
}

/// Checks that the three sessions are Ada's, and have about ten minutes to live.
#[track_caller]
fn assert_sessions_live(cluster: &Cluster, now: i64) {
    let export = cluster.run("export -");
    let lines = export.text().lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let is_right = |line: &Value| {
        let ttl_ms = line["expires"].as_i64().map(|expires| expires - now);
        line["value"] == "ada" && ttl_ms.is_some_and(|ttl_ms| ttl_ms.abs_diff(TTL_MS) < 60_000)
    };
    assert_eq!(lines.filter(is_right).count(), 3, "at {now}: {}", export.text());
}

#[test]
fn an_import_of_a_file_a_backup_and_a_restore_go_by_the_time_of_the_cluster() {
    for error_ms in ERRORS_MS {
        let now = local_time() + error_ms;
        let saved = cluster_with_sessions(now, "ada");
        assert_sessions_live(&saved, now);
        let started = saved.run("backup --json all.gz").json()["started"].as_i64().expect("a time");
        assert!(started.abs_diff(now) < 60_000, "{started} at {now}");

        let changed = cluster_with_sessions(now, "bob");
        changed.file("all.gz", &saved.read("all.gz"));
        assert_eq!(changed.run("restore --json --yes all.gz").json()["deleted"]["keys"], 0);
        assert_sessions_live(&changed, now);
    }
}

#[test]
fn a_backup_from_clocks_that_were_a_year_ahead_comes_back_with_higher_versions() {
    let saved = cluster_at(local_time() + 365 * 86_400_000);
    let members: Vec<String> = (0..2_000).map(|number| format!("member-{number}")).collect();
    let lines = [
        json!({"key": "plain", "value": "v"}),
        json!({"key": "merging", "type": "set", "elements": ["a"]}),
        json!({"partition": "room", "sort": "1", "value": "v"}),
        json!({"db": 1, "key": "orders", "value": "7"}),
        json!({"db": 1, "key": "long", "value": "v".repeat(100_000)}),
        json!({"db": 1, "key": "large", "type": "set", "elements": members}),
        json!({"db": 16, "key": "bundled", "value": "v"}),
    ];
    saved.file("lines", lines.map(|line| format!("{line}\n")).concat().as_bytes());
    saved.run_all(&["import lines", "backup all.gz"]);
    let version = |cluster: &Cluster| cluster.run("register get --json orders").json()["version"].as_u64();
    // A server replaces the time of a write that is ahead of its clock.
    let values = |cluster: &Cluster| -> Vec<Value> {
        let without_time = |line: String| {
            let mut line: Value = serde_json::from_str(&line).expect("JSON");
            line["written"].take();
            line
        };
        state(cluster).into_iter().map(without_time).collect()
    };

    for command in ["restore all.gz", "import all.gz"] {
        let cluster = Cluster::start();
        cluster.file("all.gz", &saved.read("all.gz"));
        assert_eq!(changes(&cluster.run("restore --json --dry-run all.gz")), [7, 0, 0]);
        cluster.run_all(&[command]);
        assert_eq!(values(&cluster), values(&saved), "{command}");
        assert!(version(&cluster) > version(&saved), "{command}");

        cluster.run_all(&["backup later.gz", "register add orders", "register delete long"]);
        assert_eq!(changes(&cluster.run("restore --json --yes later.gz")), [1, 1, 0]);
        assert_eq!(changes(&cluster.run("restore --json all.gz")), [0, 0, 0]);
    }
}

#[test]
fn a_backup_from_clocks_that_were_reset_to_1970_comes_back() {
    let saved = cluster_at(86_400_000);
    saved.run_all(&["put session ada --ttl 10m", "put user ada", "backup all.gz"]);
    let restored = Cluster::start().run_with_stdin("restore --json -", &saved.read("all.gz"));
    assert_eq!((changes(&restored), restored.json()["expired"].as_u64()), ([1, 0, 0], Some(1)));
}

#[test]
fn an_import_from_redis_goes_by_the_time_of_the_cluster() {
    let Some(redis) = Redis::start(&[]) else {
        return;
    };
    for error_ms in ERRORS_MS {
        let now = local_time() + error_ms;
        let cluster = cluster_at(now);
        redis.ask(&format!("SET session ada PX {TTL_MS}"));
        for destination in ["--db 100", "--db 101", "--db 16"] {
            cluster.run_all(&[&format!("import {} {destination}", redis.url(0))]);
        }
        assert_sessions_live(&cluster, now);
    }
}

#[test]
fn an_import_from_redis_guesses_no_expiry_without_the_time_of_the_cluster() {
    let Some(redis) = Redis::start(&[]) else {
        return;
    };
    let cluster = Cluster::start_with(3, 1, Vec::new());
    redis.ask("SET session ada EX 600");
    let mut client = client(cluster.directory.path());
    client.args(["--timeout", "200ms", "import", "--db", "100", "-r", "1", "-w", "1", &redis.url(0)]);
    ran(&mut client).says(4, "need the cluster's clock");
}
