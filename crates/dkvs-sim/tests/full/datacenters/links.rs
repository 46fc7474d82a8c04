//! Links that are narrow, or long.

use std::time::Duration;

use anyhow::Result;
use dkvs::cluster::Layout;
use dkvs_core::ring::servers::{ServerEntry, ServerList};
use dkvs_driver::listing::Listing;
use dkvs_sim::fleet::{Fleet, name, run_in};
use dkvs_testkit::network::Link;
use futures::TryStreamExt;
use tokio::time::{Instant, sleep};

use super::sites::{EU, FAR, SECOND, US, change, load, restart, run, until_keys};
use crate::fleet::ask;

/// One way between the farthest continents.
const VERY_FAR: Link = Link::Far(Duration::from_millis(200));

const BYTES_PER_S: u32 = 125_000;

/// Writes 6 MB in `eu` during a cut. Returns the share of the link's speed at which they then cross.
async fn speed_of_backlog(fleet: &Fleet, value_len: usize) -> Result<f64> {
    let keys = 6_000_000 / value_len;
    fleet.network.narrow(BYTES_PER_S, SECOND / 10);
    fleet.link_sites(Link::Cut);
    sleep(5 * SECOND).await;
    for key in 0..keys {
        fleet.client(EU).put(format!("key:{key}"), vec![7; value_len]).await?;
    }
    fleet.link_sites(FAR);
    let began = Instant::now();
    until_keys(fleet, US..US + 3, keys as u64).await?;
    Ok((keys * value_len) as f64 / f64::from(BYTES_PER_S) / began.elapsed().as_secs_f64())
}

#[test]
fn hints_cross_a_narrow_link_at_its_speed_whatever_their_length() -> Result<()> {
    for value_len in [10_000, 200_000, 1_000_000] {
        run(async |fleet| {
            let speed = speed_of_backlog(fleet, value_len).await?;
            assert!(speed > 0.8, "{speed:.2} with values of {value_len} bytes");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn anti_entropy_crosses_a_narrow_link() -> Result<()> {
    for value_len in [10_000, 1_000_000] {
        run(async |fleet| {
            fleet.tune = |config| config.hint_bytes_max = 0;
            restart(fleet, EU..US).await?;
            sleep(20 * SECOND).await;
            let speed = speed_of_backlog(fleet, value_len).await?;
            // It waits for a quiet time first, and sends hashes.
            assert!(speed > 0.6, "{speed:.2} with values of {value_len} bytes");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn few_keys_move_to_a_far_server_in_few_round_trips_although_the_ring_has_no_datacenters() -> Result<()> {
    run_in(&["eu", "eu", "eu", "us"], 3, async |fleet| {
        load(fleet.client(EU), 0..2_000).await?;
        fleet.start(US, None).await?;
        let began = Instant::now();
        let servers = ServerList::new((EU..=US).map(|server| ServerEntry::new(name(server), 8)).collect())?;
        change(fleet, |_| Ok(Layout::new(servers.clone()))).await?;
        assert!(began.elapsed() < 20 * SECOND, "{:?}", began.elapsed());
        Ok(())
    })
}

#[test]
fn registers_and_listings_work_across_400_ms_with_default_settings() -> Result<()> {
    run(async |fleet| {
        fleet.link_sites(VERY_FAR);
        sleep(60 * SECOND).await;
        for server in [EU, US] {
            let mut redis = fleet.connect(server);
            ask(&mut redis, "SELECT 101").await?;
            for key in 0..20 {
                let began = Instant::now();
                let count = if server == EU { ":1" } else { ":2" };
                assert_eq!(ask(&mut redis, &format!("INCR key:{key}")).await?, count);
                assert!(began.elapsed() < 3 * SECOND, "{:?}", began.elapsed());
            }
            let client = fleet.client(server).in_scope(dkvs::Scope::Each);
            client.put("long", vec![7; 500_000]).await?;
            assert_eq!(client.get("long").await?.value()?.map(bytes::Bytes::len), Some(500_000));
            assert_eq!(client.key_stream().try_collect::<Vec<_>>().await?, ["long"]);
            assert_eq!(
                client.driver().stream(Listing::Registers(1)).try_collect::<Vec<_>>().await?.len(),
                20
            );
        }
        Ok(())
    })
}

#[test]
fn registers_catch_up_across_a_narrow_link() -> Result<()> {
    for (registers, value_len) in [(60, 10_000), (2, 500_000)] {
        run(async |fleet| {
            // `eu` and one server of `us` are a majority of the owners. The other two miss the changes.
            let disks = [fleet.kill(US + 1).await, fleet.kill(US + 2).await];
            sleep(5 * SECOND).await;
            for key in 0..registers {
                fleet.client(EU).register(1, format!("key:{key}")).set(vec![7; value_len]).await?;
            }
            fleet.network.narrow(BYTES_PER_S, SECOND / 10);
            for (server, disk) in (US + 1..).zip(disks) {
                fleet.start(server, disk).await?;
            }
            // Each repair writes to all three far owners, and several pairs of owners may ask for one.
            let time_max = 20 * SECOND * u32::try_from(registers * value_len as u64)? / BYTES_PER_S;
            let began = Instant::now();
            for server in US + 1..US + 3 {
                while let Some(status) = fleet.client(server).register_status(&name(server)).await?
                    && status.registers < registers
                {
                    assert!(began.elapsed() < time_max, "server {server} has only {}", status.registers);
                    sleep(SECOND).await;
                }
            }
            Ok(())
        })?;
    }
    Ok(())
}
