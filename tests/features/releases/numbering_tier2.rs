//! In a cluster of the last release, no number changes its keys, except at `cluster renumber` or a full restore.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, Ordering};

use dkvs::{ClientConfig, Numbering};
use dkvs_proto::PROTOCOL;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::processes::binary;
use dkvs_tests::{PATIENCE, eventually};

use super::rolling_tier2::{ask, last_release};

/// Databases, each with the length of its value of `k`. The lengths tell the keyspaces apart.
type Lengths<'a> = &'a [(u8, usize)];

async fn expect(front_ends: &[SocketAddr], lengths: Lengths<'_>, when: &str) {
    for &front_end in front_ends {
        for (db, len) in lengths {
            assert_eq!(ask(front_end, *db, "STRLEN k").await, format!(":{len}"), "database {db} {when}");
        }
    }
}

/// Reads through all servers until `is_over`. Errors are expected while a server restarts, but no other keys.
fn keep_reading(front_ends: &[SocketAddr], lengths: Lengths<'_>, is_over: &AtomicBool) {
    let len_at = |front_end, db| -> redis::RedisResult<usize> {
        let mut connection = redis::Client::open(format!("redis://{front_end}/{db}"))?.get_connection()?;
        redis::cmd("STRLEN").arg("k").query(&mut connection)
    };
    while !is_over.load(Ordering::Relaxed) {
        for (front_end, (db, len)) in front_ends.iter().flat_map(|it| lengths.iter().map(move |db| (it, db)))
        {
            let found = len_at(front_end, db);
            assert!(!found.as_ref().is_ok_and(|found| found != len), "database {db} has {found:?}");
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
    }
}

/// Ends the reader also if the test fails.
struct EndOnDrop<'a>(&'a AtomicBool);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn run(client: &Path, fleet: &Fleet, directory: &Path, words: &str) -> Output {
    let mut command = Command::new(client);
    command.current_dir(directory).args(["--connect", &fleet.address(0).to_string()]);
    command.args(words.split(' ')).output().unwrap()
}

async fn restart_in_turn(fleet: &mut Fleet) {
    let client = fleet.client(ClientConfig { timeout: PATIENCE, ..ClientConfig::default() }).await;
    for server in fleet.all() {
        fleet.wait_for_votes(&client).await;
        assert!(fleet.terminate(server).success());
        fleet.start(&[server]);
    }
    let is_upgraded =
        async || (client.cluster().await.ok()?.view.features().protocol() == PROTOCOL).then_some(());
    eventually("the new protocol", is_upgraded).await;
    fleet.wait_for_votes(&client).await;
}

async fn refill(fleet: &mut Fleet, server: usize) {
    assert!(fleet.terminate(server).success());
    fs::remove_dir_all(fleet.data(server)).unwrap();
    fleet.start(&[server]);
    let client = fleet.client(ClientConfig { timeout: PATIENCE, ..ClientConfig::default() }).await;
    let is_filled = async || {
        let status = client.cluster().await.ok()?;
        (status.view.new.is_none() && !status.view.is_first_layout()).then_some(())
    };
    eventually("the refill", is_filled).await;
    fleet.wait_for_votes(&client).await;
}

/// `moved` is the number that the keys of database 0 get.
fn upgrade_and_renumber(servers: usize, mode: &str, moved: u8) {
    let Some(last_release) = last_release() else { return };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let setting = format!("redis_db0 = \"{mode}\"");
    let mut fleet = Fleet::new(&last_release.join("dkvs-server"), directory, servers, &setting);
    let front_ends = fleet.configure_redis();
    fleet.start(&fleet.all());
    let (old_client, new_client) = (last_release.join("dkvs-client"), binary("dkvs-client"));
    let succeeds = |client: &Path, fleet: &Fleet, words: &str| {
        let ran = run(client, fleet, directory, &format!("--timeout 30s {words}"));
        assert!(ran.status.success(), "{words} in the mode {mode}: {ran:?}");
    };
    let in_16 = if mode == "bundle" { 3 } else { 2 };
    let old = [(1, 1), (16, in_16), (0, 3)];
    for (db, len) in old {
        runtime.block_on(ask(front_ends[0], db, &format!("SET k {}", "x".repeat(len))));
    }
    succeeds(&old_client, &fleet, "backup old.gz");

    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| keep_reading(&front_ends, &old, &is_over));
        let _end = EndOnDrop(&is_over);
        fleet.set_binary(&binary("dkvs-server"));
        runtime.block_on(restart_in_turn(&mut fleet));
        for server in fleet.all() {
            let path = directory.join(format!("{}.toml", 1 + server));
            fs::write(&path, fs::read_to_string(&path).unwrap().replace(&setting, "")).unwrap();
        }
        if servers > 1 {
            runtime.block_on(refill(&mut fleet, 2));
        }
    });
    runtime.block_on(expect(&front_ends, &old, "after the upgrade"));
    let refused = run(&new_client, &fleet, directory, "--timeout 30s cluster renumber --yes");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("in the last minute"), "{refused:?}");

    runtime.block_on(async {
        // The command would wait for a minute without clients.
        let client = fleet.client(ClientConfig { timeout: PATIENCE, ..ClientConfig::default() }).await;
        client.renumber(client.cluster().await.unwrap().view.epoch, Numbering::Bundles).await.unwrap();
        assert_eq!(client.await_numbering(Numbering::Bundles).await, []);
    });
    let kept = [(101, 1), (16, in_16), (moved, 3)];
    runtime.block_on(expect(&front_ends, &[&kept[..], &[(0, 0), (1, 0)]].concat(), "after renumber"));
    runtime.block_on(ask(front_ends[0], 0, "SET k four"));
    // It tries again for ten timeouts. On a busy machine so short a one may end before the refusal.
    let is_refused = async || {
        let outdated = run(&old_client, &fleet, directory, "--timeout 300ms backup partial.gz");
        assert!(!outdated.status.success(), "{outdated:?}");
        String::from_utf8_lossy(&outdated.stderr).contains("upgrade dkvs-client").then_some(())
    };
    runtime.block_on(eventually("the refusal of an old client's backup", is_refused));
    succeeds(&new_client, &fleet, "backup new.gz");

    for (file, lengths) in [("old.gz", &old[..]), ("new.gz", &[&kept[..], &[(0, 4), (1, 0)]].concat())] {
        succeeds(&new_client, &fleet, &format!("restore {file} --yes"));
        runtime.block_on(expect(&front_ends, lengths, &format!("after the restore of {file}")));
    }
}

#[test]
fn one_server_keeps_its_numbers_until_it_is_renumbered() {
    for (mode, moved) in [("quorum", 100), ("atomic", 116), ("bundle", 16)] {
        upgrade_and_renumber(1, mode, moved);
    }
}

#[test]
fn three_servers_keep_their_numbers_until_they_are_renumbered() {
    for (mode, moved) in [("quorum", 100), ("atomic", 116), ("bundle", 16)] {
        upgrade_and_renumber(3, mode, moved);
    }
}
