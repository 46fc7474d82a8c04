//! Real servers that join and leave.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use dkvs::cluster::{Layout, ServerEntry};
use dkvs::{Client, ClientConfig, ServerList, ServerName};
use dkvs_tests::fleet::Fleet;
use dkvs_tests::processes::binary;
use dkvs_tests::{PATIENCE, SILENCE_MAX, eventually_within};

/// Longer than any change of these small clusters.
pub(crate) const CHANGE_MAX: Duration = Duration::from_secs(120);

pub(crate) fn config() -> ClientConfig {
    ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() }
}

/// A server that is alone, in a directory of its own.
pub(crate) fn alone(directory: &Path, name: &str) -> Fleet {
    let directory = directory.join(name);
    std::fs::create_dir_all(&directory).expect("a directory");
    let mut server = Fleet::new(&binary("dkvs-server"), &directory, 1, "durability = \"memory\"");
    server.start(&[0]);
    server
}

pub(crate) fn name(fleet: &Fleet, server: usize) -> ServerName {
    fleet.address(server).to_string().parse().expect("an address is a name")
}

/// Changes the servers to these, and waits for the end of the change.
pub(crate) async fn change_to(client: &Client, servers: &[ServerName], lost: &[ServerName]) {
    let view = client.cluster().await.expect("the servers answer").view;
    let entries = servers.iter().map(|name| ServerEntry::new(name.clone(), 16));
    let goal = Layout { copies: 3, servers: ServerList::new(entries.collect()).expect("a list") };
    let lost: BTreeSet<ServerName> = lost.iter().cloned().collect();
    let epoch = client.change(view.epoch, Some(goal), &lost).await.expect("a possible change");
    assert!(epoch > view.epoch);
    eventually_within(CHANGE_MAX, "the change to end", || async {
        let status = client.cluster().await.ok()?;
        (status.view.epoch > epoch && status.view.new.is_none()).then_some(())
    })
    .await;
}
