//! While a cluster with old numbers is upgraded, no number shows other keys: old servers serve it, and new ones refuse.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Output};

use dkvs::ClientConfig;
use dkvs_proto::PROTOCOL;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;
use dkvs_tests::{PATIENCE, eventually};

use super::recorded_tier2::{OF_0_5, Recorded};
use super::rolling_tier2::{ask, last_release};

fn run(client: &Path, fleet: &Fleet, directory: &Path, words: &str) -> Output {
    let mut command = Command::new(client);
    command.current_dir(directory).args(["--connect", &fleet.address(0).to_string()]);
    command.args(words.split(' ')).output().unwrap()
}

async fn assert_serves(front_end: SocketAddr, [zero, one]: [u8; 2]) {
    assert_eq!(ask(front_end, zero, "EXISTS in-0").await, ":1", "database {zero}");
    assert_eq!(ask(front_end, one, "EXISTS in-1").await, ":1", "database {one}");
}

async fn assert_refuses(front_end: SocketAddr) {
    for db in [0, 1] {
        let reply = RawClient::select(front_end, db).await.ask("SET k v").await;
        assert!(reply.contains(&format!("Its keys are in database {}", 100 + db)), "{reply}");
    }
}

async fn upgrade_and_renumber(recorded: Recorded) {
    let Some(last_release) = last_release() else { return };
    let directory = recorded.unpack();
    let mut fleet = Fleet::new(&last_release.join("dkvs-server"), directory.path(), 3, "");
    let front_ends = fleet.configure_redis();
    fleet.start(&fleet.all());
    let old_client = last_release.join("dkvs-client");
    let new_client = binary("dkvs-client");
    let error_of = |client: &Path, fleet: &Fleet, words: &str| {
        let ran = run(client, fleet, directory.path(), &format!("--timeout 30s {words}"));
        (!ran.status.success()).then(|| String::from_utf8_lossy(&ran.stderr).into_owned())
    };
    let too_early = error_of(&new_client, &fleet, "restore --yes backup.gz").unwrap();
    assert!(too_early.contains("upgrade and start all servers first"), "{too_early}");
    // The last release brings back the old numbers of a backup.
    assert_eq!(error_of(&old_client, &fleet, "restore --yes backup.gz"), None);
    // The way back to the last release needs the old numbers in a backup of the new client.
    let backup = run(&new_client, &fleet, directory.path(), "--timeout 30s export -").stdout;
    let mode = format!(r#""redis_db0":"{}""#, recorded.name.trim_start_matches("0.5.0-"));
    assert!(String::from_utf8_lossy(&backup).contains(&mode), "{mode}");
    let moved = [recorded.numbers[0], recorded.numbers[1]];

    let client = fleet.client(ClientConfig { timeout: PATIENCE, ..ClientConfig::default() }).await;
    fleet.set_binary(&binary("dkvs-server"));
    for server in fleet.all() {
        fleet.wait_for_votes(&client).await;
        let too_early = error_of(&new_client, &fleet, "cluster renumber --yes").unwrap();
        assert!(too_early.contains("upgrade and start all servers first"), "{too_early}");
        assert!(fleet.terminate(server).success());
        fleet.start(&[server]);
        assert_serves(front_ends[server], moved).await;
        assert_refuses(front_ends[server]).await;
        for &old in &front_ends[server + 1..] {
            assert_serves(old, [0, 1]).await;
        }
    }
    let is_upgraded =
        async || (client.cluster().await.ok()?.view.features().protocol() == PROTOCOL).then_some(());
    eventually("the new protocol", is_upgraded).await;
    fleet.wait_for_votes(&client).await;

    assert_eq!(error_of(&new_client, &fleet, "cluster renumber --yes"), None);
    let outdated = error_of(&old_client, &fleet, "restore --yes backup.gz").unwrap();
    assert!(outdated.contains("upgrade dkvs-client"), "{outdated}");
    for front_end in front_ends {
        assert_serves(front_end, moved).await;
        assert_eq!(ask(front_end, 0, "DBSIZE").await, ":0");
    }
}

#[tokio::test]
async fn database_0_keeps_its_quorum_keys_at_old_servers() {
    upgrade_and_renumber(OF_0_5[0]).await;
}

#[tokio::test]
async fn database_0_keeps_its_registers_at_old_servers() {
    upgrade_and_renumber(OF_0_5[1]).await;
}

#[tokio::test]
async fn database_0_keeps_its_bundle_at_old_servers() {
    upgrade_and_renumber(OF_0_5[2]).await;
}
