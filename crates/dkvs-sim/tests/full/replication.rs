//! What crosses the link between datacenters, with many keys or over minutes.

use std::time::Duration;

use anyhow::Result;
use dkvs::Scope;
use dkvs_sim::fleet::{name, run_in};
use dkvs_testkit::network::Link;
use tokio::time::sleep;

use crate::datacenters::sites::{
    EU, FAR, KEYS, SECOND, US, VALUE_LEN, crossings, lag, load, restart, run, until_keys, value,
};

#[test]
fn a_write_crosses_once() -> Result<()> {
    for scope in Scope::ALL {
        run(async |fleet| {
            let crossings = crossings(fleet, KEYS, load(&fleet.client(EU).in_scope(scope), 0..KEYS)).await?;
            assert!((1.0..1.5).contains(&crossings), "{scope}: {crossings}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn after_a_cut_a_write_crosses_once_with_hints_and_without() -> Result<()> {
    for (has_hints, are_new) in [(true, true), (false, true), (false, false)] {
        run(async |fleet| {
            if !are_new {
                load(&fleet.client(EU).in_scope(Scope::Each), 0..KEYS).await?;
            }
            if !has_hints {
                fleet.tune = |config| config.hint_bytes_max = 0;
                restart(fleet, 0..6).await?;
                sleep(20 * SECOND).await;
            }
            fleet.link_sites(Link::Cut);
            load(fleet.client(EU), 0..KEYS).await?;
            sleep(20 * SECOND).await;
            assert!(lag(fleet).await? >= 20 * SECOND);
            fleet.link_sites(FAR);
            let crossings = crossings(fleet, KEYS, async { Ok(()) }).await?;
            assert!((1.0..1.5).contains(&crossings), "hints: {has_hints}, new keys: {are_new}: {crossings}");
            assert_eq!(lag(fleet).await?, Duration::ZERO);
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn in_large_datacenters_too_a_write_crosses_once_to_each_after_a_cut() -> Result<()> {
    let each = 10;
    let sites: Vec<_> =
        ["eu", "us", "asia"].into_iter().flat_map(|site| std::iter::repeat_n(site, each)).collect();
    run_in(&sites, sites.len().try_into()?, async |fleet| {
        fleet.link_sites(Link::Cut);
        load(fleet.client(EU), 0..KEYS).await?;
        sleep(20 * SECOND).await;
        fleet.link_sites(FAR);
        let before = fleet.network.far_bytes();
        sleep(20 * SECOND).await;
        let crossings = (fleet.network.far_bytes() - before) as f64 / (2 * KEYS * VALUE_LEN) as f64;
        let statuses = fleet.client(EU).statuses(SECOND).await.1;
        assert_eq!(statuses.iter().flatten().map(|status| status.keys).sum::<u64>(), 9 * KEYS as u64);
        assert!(crossings < 1.5, "{crossings}");
        Ok(())
    })
}

#[test]
fn a_datacenter_that_is_restored_from_old_disks_brings_no_deleted_key_back() -> Result<()> {
    run(async |fleet| {
        fleet.client(EU).put("key", "v").await?;
        until_keys(fleet, 0..6, 1).await?;
        let mut old = Vec::new();
        for server in EU..US {
            let disk = fleet.kill(server).await.expect("it runs");
            old.push(disk.copy().await);
            fleet.start(server, Some(disk)).await?;
        }
        fleet.client(US).delete("key").await?;
        sleep(300 * SECOND).await;
        assert_eq!(fleet.client(US).status(&name(US)).await?.tombstones, 0);
        for server in EU..US {
            fleet.kill(server).await;
        }
        fleet.link_sites(Link::Cut);
        for (server, disk) in (EU..).zip(old) {
            fleet.start(server, Some(disk)).await?;
        }
        sleep(30 * SECOND).await;
        fleet.link_sites(FAR);
        sleep(60 * SECOND).await;
        assert_eq!(value(fleet.client(US), "key").await?, None);
        assert!(fleet.client(EU).get("key").await.is_err());
        Ok(())
    })
}

#[test]
fn expired_bytes_are_dropped_only_with_a_far_witness() -> Result<()> {
    run(async |fleet| {
        fleet.client(EU).put("key", vec![7; VALUE_LEN]).ttl(10 * SECOND).await?;
        until_keys(fleet, 0..6, 1).await?;
        for link in [Link::Cut, FAR] {
            fleet.link_sites(link);
            sleep(300 * SECOND).await;
            assert_eq!(value(fleet.client(EU), "key").await?, None);
            let bytes = fleet.client(EU).status(&name(EU)).await?.bytes;
            assert_eq!(bytes >= VALUE_LEN as u64, link == Link::Cut, "{bytes}");
        }
        Ok(())
    })
}
