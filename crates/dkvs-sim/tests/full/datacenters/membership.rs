//! Datacenters come and go.

use std::cell::Cell;

use anyhow::Result;
use dkvs::{Scope, datacenters};
use dkvs_sim::fleet::ROUND_TRIP;
use dkvs_testkit::network::Link;
use tokio::time::sleep;

use super::sites::{EU, FAR, SECOND, US, change, is_near, run, timed, until_settled, value};

#[test]
fn a_client_whose_datacenter_leaves_never_misses_its_own_write() -> Result<()> {
    run(async |fleet| {
        let (client, is_over) = (fleet.client(US), Cell::new(false));
        let operator = async {
            change(fleet, |layout| datacenters::remove(layout, "us")).await?;
            sleep(5 * SECOND).await;
            is_over.set(true);
            anyhow::Ok(())
        };
        let user = async {
            for step in (0..).take_while(|_| !is_over.get()).map(|step: u32| step.to_string()) {
                client.put("key", step.clone()).await?;
                assert_eq!(value(client, "key").await?, Some(step.into()));
            }
            Ok(())
        };
        tokio::try_join!(operator, user).map(drop)
    })
}

#[test]
fn half_of_the_servers_go_on_without_a_destroyed_datacenter_which_serves_nobody_if_it_returns() -> Result<()>
{
    run(async |fleet| {
        fleet.client(US).put("each", "v").scope(Scope::Each).await?;
        fleet.link_sites(Link::Cut);
        fleet.client(US).put("local", "v").await?;
        let mut disks = Vec::new();
        for server in US..US + 3 {
            disks.push(fleet.kill(server).await);
        }
        sleep(10 * SECOND).await;
        let (client, view) = (fleet.client(EU).clone(), fleet.client(EU).cluster().await?.view);
        client.recover(view.epoch, &datacenters::servers(&view.old, "us")?).await?;
        until_settled(&client).await?;
        assert!(is_near(timed(client.put("key", "v").scope(Scope::Each)).await?));
        assert_eq!(value(&client, "each").await?, Some("v".into()));

        fleet.link_sites(FAR);
        for (server, disk) in (US..).zip(disks) {
            fleet.start(server, disk).await?;
        }
        sleep(30 * SECOND).await;
        assert_eq!(value(&client, "local").await?, None);
        let own = fleet.client(US).get("local").await;
        assert!(!own.is_ok_and(|got| got.latest().is_some()));
        Ok(())
    })
}

#[test]
fn registers_take_the_round_trips_that_the_manual_names() -> Result<()> {
    run(async |fleet| {
        for (copies_in_us, expected) in [(3, [[1, 1], [2, 1]]), (2, [[0, 0], [1, 1]])] {
            if copies_in_us < 3 {
                change(fleet, |layout| datacenters::copies(layout, &[("us".into(), copies_in_us)].into()))
                    .await?;
            }
            let mut seen = Vec::new();
            for home in [EU, US] {
                let register = fleet.client(home).register(1, "counter");
                // The first change prepares.
                register.add(1).await?;
                let change = timed(register.add(1)).await?;
                sleep(SECOND).await;
                seen.push(
                    [change, timed(register.get()).await?]
                        .map(|time| time.as_millis() / ROUND_TRIP.as_millis()),
                );
            }
            assert_eq!(seen, expected, "{copies_in_us} copies in us");
        }
        Ok(())
    })
}
