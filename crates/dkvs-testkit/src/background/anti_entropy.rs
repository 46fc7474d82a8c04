//! A cluster with frequent anti-entropy.

use std::time::Duration;

use crate::cluster::host::Host;
use crate::{Cluster, PATIENCE, Plan, eventually_within};

/// A plan whose servers run anti-entropy every 50 ms.
pub fn comparing(servers: u16) -> Plan {
    Plan { repair_interval: Some(Duration::from_millis(50)), ..Plan::of(servers) }
}

/// Waits until three servers, which own all keys, hold identical records for exactly `keys` keys.
pub async fn converged(cluster: &Cluster<impl Host>, keys: usize) {
    // The timeout grows with the number of records, which take longer to repair, in particular on a busy machine.
    let wait_max = 4 * PATIENCE + Duration::from_millis(20) * u32::try_from(keys).expect("the count fits");
    eventually_within(wait_max, "all servers to hold the same", async || {
        cluster.is_converged(keys).then_some(())
    })
    .await;
}
