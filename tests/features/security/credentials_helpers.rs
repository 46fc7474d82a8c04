//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use dkvs::{Client, EndpointConfig};
use dkvs_auth::{Keys, Role, Secrets};
use dkvs_tests::fleet::Fleet;
use dkvs_tests::{PATIENCE, SILENCE_MAX, eventually};

/// Has all servers read their keys again, and waits until they have. Returns the new lines of their logs.
pub(crate) async fn reload(fleet: &Fleet) -> String {
    let before: Vec<u64> = fleet.all().into_iter().map(|server| fleet.log_len(server)).collect();
    fleet.all().into_iter().for_each(|server| fleet.signal(server, "HUP"));
    let mut logs = String::new();
    for (server, before) in before.into_iter().enumerate() {
        let log = || {
            let log = fleet.log_since(server, before);
            let has_read = ["the keys were read again", "the keys before stay in force"];
            has_read.iter().any(|line| log.contains(line)).then_some(log)
        };
        logs += &eventually("a server has read its keys", || async { log() }).await;
    }
    logs
}

/// A client with a credential of this name, from the secret in use.
pub(crate) async fn client(fleet: &Fleet, secrets: &Secrets, name: &str) -> Client {
    let keys = Keys::client(secrets.credential(Role::Admin, name));
    let endpoint = EndpointConfig { keys, ..EndpointConfig::default() };
    fleet
        .client(dkvs::ClientConfig {
            timeout: PATIENCE,
            silence_max: SILENCE_MAX,
            endpoint,
            ..dkvs::ClientConfig::default()
        })
        .await
}
