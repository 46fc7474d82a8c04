//! Datacenters come and go.

use std::cell::Cell;
use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use dkvs::cluster::Layout;
use dkvs::{Client, Error, Scope, datacenters};
use dkvs_sim::fleet::{Fleet, ROUND_TRIP, name, run_in};
use dkvs_testkit::network::{Link, Port};
use tokio::time::{Instant, sleep};

use super::sites::{
    EU, FAR, KEYS, SECOND, SITES, US, crossings, is_near, load, run, timed, until_keys, value,
};

async fn until_settled(client: &Client<Port>) -> Result<()> {
    let start = Instant::now();
    while client.cluster().await?.view.new.is_some() {
        ensure!(start.elapsed() < 120 * SECOND, "the change does not end");
        sleep(SECOND / 4).await;
    }
    Ok(())
}

async fn change(fleet: &Fleet, goal: impl Fn(&Layout) -> Result<Layout, Error>) -> Result<()> {
    let (client, view) = (fleet.client(EU), fleet.client(EU).cluster().await?.view);
    client.change(view.epoch, Some(goal(&view.old)?), &BTreeSet::new()).await?;
    until_settled(client).await
}

fn with_us(layout: &Layout) -> Result<Layout, Error> {
    datacenters::add(
        layout,
        "us",
        &Vec::from_iter((US..US + 3).map(|server| (name(server), None))),
        None,
        None,
    )
}

/// A cluster in `eu` without datacenters, and three far servers that are alone.
fn run_before_us(story: impl AsyncFnOnce(&mut Fleet) -> Result<()>) -> Result<()> {
    run_in(&SITES, 3, async |fleet| {
        for server in US..US + 3 {
            fleet.start(server, None).await?;
        }
        load(fleet.client(EU), 0..KEYS).await?;
        story(fleet).await
    })
}

#[test]
fn a_new_datacenter_gets_each_record_once() -> Result<()> {
    run_before_us(async |fleet| {
        change(fleet, |layout| datacenters::name(layout, "eu")).await?;
        let crossings = crossings(fleet, KEYS, change(fleet, with_us)).await?;
        assert!((1.0..1.5).contains(&crossings), "{crossings}");
        Ok(())
    })
}

#[test]
fn clients_of_the_first_datacenter_do_not_notice_that_another_comes_and_goes() -> Result<()> {
    run_before_us(async |fleet| {
        let (client, is_over) = (fleet.client(EU + 1), Cell::new(false));
        let operator = async {
            change(fleet, |layout| datacenters::name(layout, "eu")).await?;
            change(fleet, with_us).await?;
            until_keys(fleet, US..US + 3, KEYS as u64 + 1).await?;
            change(fleet, |layout| datacenters::remove(layout, "us")).await?;
            is_over.set(true);
            anyhow::Ok(())
        };
        let user = async {
            for step in (0..).take_while(|_| !is_over.get()).map(|step: u32| step.to_string()) {
                let time = timed(client.put("key", step.clone())).await?;
                assert!(is_near(time), "{time:?}");
                assert_eq!(value(client, "key").await?, Some(step.into()));
                sleep(SECOND / 50).await;
            }
            Ok(())
        };
        tokio::try_join!(operator, user).map(drop)
    })
}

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
