//! Registers on real servers that are killed, put back from a copy, emptied and added.

use std::fs;
use std::process::Command;
use std::time::Duration;

use dkvs::register::{RegisterError, Voting};
use dkvs::{Client, ClientConfig, HealthState};
use dkvs_tests::eventually;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::many::key;
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;
use futures::future::join_all;

use crate::registers::processes_helpers::{DATABASE, client, index, shows, started};

/// Enough keys for each of three servers to propose for some.
const KEYS: usize = 20;

/// Adds 1 to all keys, which must make this sum. Returns the versions.
async fn count_to(client: &Client, sum: i64) -> Vec<u64> {
    let add = async |number| {
        let added = client.register(DATABASE, key(number)).add(1).await.unwrap();
        assert_eq!(added.result, sum, "{}", key(number));
        added.version
    };
    join_all((0..KEYS).map(add)).await
}

/// Checks that all keys have this sum, with these versions.
async fn have(client: &Client, sum: i64, versions: &[u64]) {
    let read = async |(number, &version): (usize, &u64)| {
        let found = client.register(DATABASE, key(number)).get().await.unwrap().unwrap();
        assert_eq!((found.value, found.version), (sum.to_string().into(), version), "{}", key(number));
    };
    join_all(versions.iter().enumerate().map(read)).await;
}

/// Waits until a server votes, and holds all keys with these versions.
async fn holds(client: &Client, server: usize, versions: &[u64]) {
    shows(client, server, Voting::Yes).await;
    for (number, &version) in versions.iter().enumerate() {
        eventually(&format!("server {} to hold {}", 1 + server, key(number)), async || {
            let report = client.explain_register(index(server), 100 + DATABASE, key(number)).await.ok()?;
            (report.state?.version == version).then_some(())
        })
        .await;
    }
}

/// Checks that registers can neither be read nor changed.
async fn has_no_majority(client: &Client) {
    let register = |key| client.register(DATABASE, key).timeout(Duration::from_secs(1));
    let (known, fresh) = (register(key(0)), register(key(KEYS)));
    let (read, added) = tokio::join!(known.get(), fresh.add(1));
    assert!(matches!(read, Err(RegisterError::Failed(_))), "{read:?}");
    assert!(matches!(added, Err(RegisterError::Failed(_))), "{added:?}");
}

async fn is_settled(client: &Client, servers: usize) -> Option<()> {
    let view = client.cluster().await.ok()?.view;
    (view.new.is_none() && view.old.servers.len() == servers).then_some(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registers_survive_a_kill_of_all_servers_at_any_durability() {
    let (_directory, mut fleet) = started(3, "durability = \"memory\"");
    let client = client(&fleet).await;
    let gone = client.register(DATABASE, "gone");
    gone.set("v").await.unwrap();
    for server in fleet.all() {
        shows(&client, server, Voting::Yes).await;
    }
    assert!(gone.delete().await.unwrap().result);
    let before = count_to(&client, 1).await;
    fleet.kill(&fleet.all());

    // Their directories are provably no copies, so a majority votes without the third server.
    fleet.start(&[0, 1]);
    have(&client, 1, &before).await;
    assert_eq!(gone.get().await.unwrap().map(|found| found.value), None);
    let after = count_to(&client, 2).await;
    assert!(before.iter().zip(&after).all(|(before, after)| before < after), "{before:?} {after:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_on_an_older_copy_has_no_vote_until_it_is_emptied_and_filled() {
    let (directory, mut fleet) = started(3, "repair_interval_ms = 200");
    let (client, backup) = (client(&fleet).await, directory.path().join("backup"));
    let old = count_to(&client, 1).await;
    holds(&client, 2, &old).await;
    assert!(fleet.terminate(2).success());
    assert!(Command::new("cp").arg("-a").args([&fleet.data(2), &backup]).status().unwrap().success());
    fleet.start(&[2]);
    shows(&client, 2, Voting::Yes).await;

    // The second server misses two increments. With the copy, it would be a majority for the old sum.
    assert!(fleet.terminate(1).success());
    count_to(&client, 2).await;
    let new = count_to(&client, 3).await;
    fleet.kill(&[0, 2]);
    fs::remove_dir_all(fleet.data(2)).unwrap();
    fs::rename(backup, fleet.data(2)).unwrap();
    fleet.start(&[1, 2]);
    has_no_majority(&client).await;
    shows(&client, 2, Voting::Checking).await;

    fleet.start(&[0]);
    let status = shows(&client, 2, Voting::No).await;
    assert_eq!(status.registers, KEYS as u64, "no server deletes its own data");
    have(&client, 3, &new).await;

    // It remembers the verdict without the server that knew better.
    fleet.kill(&[0, 2]);
    fleet.start(&[2]);
    eventually("its health to show it", async || {
        let (_, servers) = client.health(Duration::from_millis(500)).await;
        (servers[2].health.as_ref().ok()?.state == HealthState::NoVote).then_some(())
    })
    .await;
    client.put("quorum key", "v").w(2).await.unwrap();
    assert_eq!(client.get("quorum key").r(1).await.unwrap().value().unwrap().unwrap(), "v");
    has_no_majority(&client).await;

    assert!(fleet.terminate(2).success());
    let mut check = Command::new(binary("dkvs-server"));
    let checked = check.args(["check", "--data-dir"]).arg(fleet.data(2)).output().unwrap();
    let report = String::from_utf8_lossy(&checked.stdout);
    assert!(
        checked.status.success() && report.contains(&format!("  registers  {KEYS} with a value, 0 deleted")),
        "{checked:?}"
    );

    fs::remove_dir_all(fleet.data(2)).unwrap();
    fleet.start(&[0, 2]);
    holds(&client, 2, &new).await;
    eventually("the disk to be replaced", || is_settled(&client, 3)).await;
    fleet.kill(&[0]);
    count_to(&client, 4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lone_server_keeps_its_registers_when_it_grows_to_three() {
    let [(_first, mut first), (_second, second), (_third, third)] = [(); 3].map(|()| started(1, ""));
    let client = client(&first).await;
    count_to(&client, 1).await;
    let [add_second, add_third] = [&second, &third].map(|fleet| format!("add {}", fleet.owner(0)));
    let mut versions = Vec::new();
    for (command, servers, sum) in [(&*add_second, 2, 2), (&*add_third, 3, 3), ("copies 3", 3, 4)] {
        let mut program = Command::new(binary("dkvs-client"));
        program.args(["--timeout", "20s", "--connect", &first.address(0).to_string(), "cluster"]);
        let ran = program.args(command.split(' ')).output().unwrap();
        assert!(ran.status.success(), "{command}: {ran:?}");
        versions = count_to(&client, sum).await;
        eventually("the change to end", || is_settled(&client, servers)).await;
    }
    first.kill(&[0]);
    have(&client, 4, &versions).await;
    count_to(&client, 5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_lone_server_takes_register_commands_within_the_default_timeout() {
    let (_directory, fleet) = started(1, "");
    let client = fleet.client(ClientConfig::default()).await;
    let status = eventually("an answer", async || client.register_status(index(0)).await.ok()?).await;
    assert_eq!(status.voting, Voting::Yes, "it was announced before it voted");

    // The command line need not wait for the announcement.
    let directory = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 1, "");
    fleet.launch(0);
    let address = fleet.address(0).to_string();
    eventually("the port to open", async || Client::connect(&address).await.ok()).await;
    let ran =
        Command::new(binary("dkvs-client")).args(["--connect", &address, "register", "get", "k"]).output();
    assert_eq!(ran.as_ref().unwrap().status.code(), Some(1), "the register is absent: {ran:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_on_a_copy_from_its_single_days_tells_its_redis_clients_why_it_refuses() {
    let (_other, second) = started(1, "");
    let directory = tempfile::tempdir().unwrap();
    let mut founder = Fleet::new(&binary("dkvs-server"), directory.path(), 1, "");
    let redis = founder.configure_redis()[0];
    founder.start(&[0]);
    count_to(&client(&founder).await, 1).await;
    assert!(founder.terminate(0).success());
    let backup = directory.path().join("backup");
    assert!(Command::new("cp").arg("-a").args([&founder.data(0), &backup]).status().unwrap().success());
    founder.start(&[0]);
    let client = client(&founder).await;
    let view = client.cluster().await.unwrap().view;
    let name = second.address(0).to_string().parse().unwrap();
    let goal = dkvs::cluster::add(view.goal(), name, None, None).unwrap();
    client.change(view.epoch, Some(goal), &Default::default()).await.unwrap();
    eventually("the change to end", || is_settled(&client, 2)).await;

    founder.kill(&[0]);
    fs::remove_dir_all(founder.data(0)).unwrap();
    fs::rename(backup, founder.data(0)).unwrap();
    founder.start(&[0]);
    eventually("a refusal with the reason", async || {
        // The server closes its connections once, when it finds out.
        let mut client = RawClient::connect(redis).await;
        client.send("SELECT 100\r\nGET k\r\n").await;
        client.reply_bytes().await;
        String::from_utf8_lossy(&client.reply_bytes().await).contains("older copy").then_some(())
    })
    .await;
}
