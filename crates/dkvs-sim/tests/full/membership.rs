//! A datacenter joins a cluster that has many keys.

use std::cell::Cell;

use anyhow::Result;
use dkvs::cluster::Layout;
use dkvs::{Error, datacenters};
use dkvs_sim::fleet::{Fleet, name, run_in};
use tokio::time::sleep;

use crate::datacenters::sites::{
    EU, KEYS, SECOND, SITES, US, change, crossings, is_near, load, timed, until_keys, value,
};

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
