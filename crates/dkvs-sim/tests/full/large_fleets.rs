//! Costs that must not grow with the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use dkvs::cluster;
use dkvs::register::Voting;
use dkvs_core::ring::ServerIndex;
use dkvs_sim::fleet::{name, run};
use dkvs_testkit::network::Link;
use tokio::time::{Instant, sleep};

const SERVERS: u16 = 30;
const SECOND: Duration = Duration::from_secs(1);

#[test]
fn four_times_the_servers_send_hardly_more_each() -> Result<()> {
    let idle = |servers| run(servers, async |fleet| Ok(fleet.idle_traffic().await));
    let (few, many) = (idle(12)?, idle(48)?);
    assert!(many[0] < 1.25 * few[0] && many[1] < 1.25 * few[1], "{few:?} and {many:?}");
    Ok(())
}

#[test]
fn a_delete_takes_hardly_more_messages_among_four_times_the_servers() -> Result<()> {
    let delete = |servers| run(servers, async |fleet| fleet.delete_traffic(fleet.idle_traffic().await).await);
    let (few, many) = (delete(12)?, delete(48)?);
    assert!(many[0] < 1.5 * few[0], "{few:?} and {many:?}");
    Ok(())
}

#[test]
fn a_restarted_server_does_not_ask_far_witnesses_one_by_one() -> Result<()> {
    run(SERVERS, async |fleet| {
        // After a round of tombstone GC, the first peer that answers confirms the disk's GC count.
        fleet.client(0).delete("key").await?;
        sleep(200 * SECOND).await;
        let round_trip = Duration::from_millis(100);
        fleet.divide(|server| server == 7, Link::Slow(round_trip / 2));
        let disk = fleet.kill(7).await;
        fleet.start(7, disk).await?;
        sleep(round_trip * u32::from(SERVERS)).await;
        let status = fleet.client(7).register_status(ServerIndex::new(7)).await?;
        assert_eq!(status.map(|status| status.voting), Some(Voting::Yes));
        Ok(())
    })
}

#[test]
fn a_server_joins_thirty_about_as_fast_as_three() -> Result<()> {
    let join = |servers| {
        run(servers, async |fleet| {
            fleet.start(servers, None).await?;
            let client = fleet.client(0);
            for key in 0..1_000 {
                client.put(key.to_string(), "v").await?;
            }
            let (view, start) = (client.cluster().await?.view, Instant::now());
            client
                .change(
                    view.epoch,
                    Some(cluster::add(&view.old, name(servers), None, None)?),
                    &BTreeSet::new(),
                )
                .await?;
            while client.cluster().await?.view.epoch < view.epoch + 2 {
                sleep(SECOND / 4).await;
            }
            let took = start.elapsed();
            sleep(5 * SECOND).await;
            let statuses = client.statuses(SECOND).await.1;
            assert_eq!(statuses.iter().flatten().map(|status| status.keys).sum::<u64>(), 3_000);
            Ok(took)
        })
    };
    let (few, many) = (join(3)?, join(SERVERS)?);
    assert!(many < 2 * few, "{few:?} and {many:?} of simulated time");
    Ok(())
}
