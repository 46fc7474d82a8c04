//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use dkvs::register::{RegisterStatus, Voting};
use dkvs::{Client, ClientConfig, ServerIndex};
use dkvs_tests::fleet::Fleet;
use dkvs_tests::processes::binary;
use dkvs_tests::{PATIENCE, eventually};
use tempfile::TempDir;

pub(crate) const DATABASE: u8 = 1;

pub(crate) fn started(count: usize, settings: &str) -> (TempDir, Fleet) {
    let directory = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), count, settings);
    fleet.start(&fleet.all());
    (directory, fleet)
}

pub(crate) async fn client(fleet: &Fleet) -> Client {
    let config = ClientConfig { timeout: PATIENCE, ..ClientConfig::default() };
    Client::connect_with(&fleet.address(0).to_string(), config).await.unwrap()
}

pub(crate) fn index(server: usize) -> ServerIndex {
    ServerIndex::new(u16::try_from(server).unwrap())
}

pub(crate) async fn shows(client: &Client, server: usize, voting: Voting) -> RegisterStatus {
    eventually(&format!("server {} to show the vote {voting:?}", 1 + server), async || {
        client.register_status(index(server)).await.ok()?.filter(|status| status.voting == voting)
    })
    .await
}
