//! Waits for hinted handoff to complete.

use dkvs_storage::Keyspace;

use crate::cluster::host::Host;
use crate::{Cluster, eventually};

/// Waits until all servers hold identical records for exactly `keys` keys, and no hints are left.
pub async fn converged(cluster: &Cluster<impl Host>, keys: usize) {
    let servers = cluster.servers();
    eventually("all owners to hold the same and no hint to be left", async || {
        let is_done = servers.iter().all(|&server| cluster.entries(server, Keyspace::Hints).is_empty());
        (is_done && cluster.is_converged(keys)).then_some(())
    })
    .await;
}
