//! News of a failure reaches the servers that are not its neighbors.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use dkvs::Liveness;
use dkvs_core::membership::neighbors::are_neighbors;
use dkvs_sim::fleet::{Fleet, name, run};
use dkvs_testkit::network::Link;
use tokio::time::sleep;

const SERVERS: u16 = 30;
const SECOND: Duration = Duration::from_secs(1);

async fn suspects(fleet: &Fleet, server: u16) -> Result<Vec<u16>> {
    let peers = fleet.client(server).status(&name(server)).await?.peers;
    Ok(peers.iter().filter(|peer| peer.liveness != Liveness::Up).map(|peer| peer.server.number()).collect())
}

fn neighbors(server: u16) -> impl Iterator<Item = u16> {
    (0..SERVERS).filter(move |&other| are_neighbors(server.into(), other.into(), SERVERS.into()))
}

#[test]
fn all_servers_learn_of_a_failure_and_its_end_also_if_its_neighbors_share_it() -> Result<()> {
    run(SERVERS, async |fleet| {
        for (away, seconds) in [(BTreeSet::from([7]), 4), (neighbors(7).chain([7]).collect(), 8)] {
            fleet.divide(|server| away.contains(&server), Link::Cut);
            sleep(seconds * SECOND).await;
            for server in (0..SERVERS).filter(|server| !away.contains(server)) {
                assert_eq!(BTreeSet::from_iter(suspects(fleet, server).await?), away, "server {server}");
            }
            sleep(20 * SECOND).await;
            fleet.divide(|server| away.contains(&server), Link::Whole);
            sleep(3 * SECOND).await;
            for server in 0..SERVERS {
                assert!(suspects(fleet, server).await?.is_empty(), "server {server}");
            }
        }
        Ok(())
    })
}
