//! A cluster with frequent tombstone GC, which the settings call *reaping*.

use std::time::Duration;

use bytes::Bytes;
use dkvs::Client;
use dkvs_storage::Keyspace;

use crate::cluster::host::Host;
use crate::{Cluster, Plan, eventually};

/// A duration that exceeds the lifetime of messages in these tests.
pub const ROUND: Duration = Duration::from_secs(6);

/// A plan whose servers run tombstone GC and anti-entropy every 50 ms.
pub fn reaping(servers: u16) -> Plan {
    Plan {
        repair_interval: Some(Duration::from_millis(50)),
        reap_interval: Some(Duration::from_millis(50)),
        timeout_max: Duration::from_secs(5),
        ..Plan::of(servers)
    }
}

pub fn count(cluster: &Cluster<impl Host>, keyspace: Keyspace) -> usize {
    cluster.servers().into_iter().map(|server| cluster.entries(server, keyspace).len()).sum()
}

/// Waits until this number of keys is on the disks of all three owners, and no deleted key is left.
pub async fn reaped(cluster: &Cluster<impl Host>, keys: usize) {
    eventually("tombstones to be forgotten", async || {
        let is_done =
            count(cluster, Keyspace::Records) == 3 * keys && count(cluster, Keyspace::Tombstones) == 0;
        is_done.then_some(())
    })
    .await;
}

pub async fn value(client: &Client, key: &str) -> Option<Bytes> {
    client.get(key.to_owned()).r(2).await.expect("two owners are up").value().expect("no siblings").cloned()
}
