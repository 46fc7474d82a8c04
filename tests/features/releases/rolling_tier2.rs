//! A cluster of the last release's real programs is upgraded one server at a time. `.ci/install` builds them.

use std::net::SocketAddr;
use std::path::PathBuf;

use dkvs::ClientConfig;
use dkvs_proto::PROTOCOL;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;
use dkvs_tests::tools::say;
use dkvs_tests::{PATIENCE, eventually};

/// The folder with the programs of the last release. Without it, the test is skipped.
pub(super) fn last_release() -> Option<PathBuf> {
    let folder = std::env::var_os("DKVS_LAST_RELEASE").map(PathBuf::from);
    if folder.is_none() {
        say("SKIPPED: DKVS_LAST_RELEASE names no folder with the programs of the last release");
    }
    folder
}

/// The first line of a command's reply. The command is repeated after an error, as a restart may cause one.
pub(super) async fn ask(front_end: SocketAddr, db: u8, command: &str) -> String {
    let attempt = async || {
        let mut client = RawClient::connect(front_end).await;
        client.try_send(format!("SELECT {db}\r\n{command}\r\n")).await.ok()?;
        client.line().await.filter(|selected| selected == "+OK")?;
        client.line().await.filter(|reply| !reply.starts_with('-'))
    };
    eventually(&format!("a reply to {command:.40} in database {db}"), attempt).await
}

/// Writes through each server, and checks that each shows all writes so far.
async fn write_and_read(front_ends: &[SocketAddr], keys: &mut Vec<String>) {
    // With these elements the hashes have pages.
    let element = "e".repeat(30_000);
    for &front_end in front_ends {
        let key = format!("key{}", keys.len());
        for db in [100, 101, 0, 16] {
            assert_eq!(ask(front_end, db, &format!("SET {key} {element}")).await, "+OK");
        }
        for db in [101, 0, 16] {
            let script =
                format!("EVAL \"return redis.call('hset', KEYS[1], '{key}', ARGV[1])\" 1 hash {element}");
            ask(front_end, db, &script).await;
        }
        keys.push(key);
    }
    for &front_end in front_ends {
        for db in [100, 101, 0, 16] {
            for key in &*keys {
                assert_eq!(ask(front_end, db, &format!("STRLEN {key}")).await, ":30000", "{db} {key}");
            }
        }
        for db in [101, 0, 16] {
            assert_eq!(ask(front_end, db, "HLEN hash").await, format!(":{}", keys.len()));
        }
    }
}

#[tokio::test]
async fn old_and_new_servers_share_all_kinds_of_keys_until_the_cluster_has_the_new_protocol() {
    let Some(last_release) = last_release() else { return };
    let directory = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(&last_release.join("dkvs-server"), directory.path(), 3, "");
    let front_ends = fleet.configure_redis();
    fleet.start(&fleet.all());
    let client = fleet.client(ClientConfig { timeout: PATIENCE, ..ClientConfig::default() }).await;
    let mut keys = Vec::new();
    write_and_read(&front_ends, &mut keys).await;
    let protocol = async || Some(client.cluster().await.ok()?.view.features().protocol());
    assert!(eventually("the old protocol", &protocol).await < PROTOCOL);

    fleet.set_binary(&binary("dkvs-server"));
    for server in fleet.all() {
        fleet.wait_for_votes(&client).await;
        assert!(fleet.terminate(server).success());
        fleet.start(&[server]);
        write_and_read(&front_ends, &mut keys).await;
    }
    eventually("the new protocol", async || protocol().await.filter(|it| *it == PROTOCOL)).await;
    write_and_read(&front_ends, &mut keys).await;
}
