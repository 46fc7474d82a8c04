//! What crosses the link, and when.

use std::time::Duration;

use anyhow::Result;
use dkvs::Scope;
use dkvs_sim::fleet::{Fleet, name, run_in};
use dkvs_testkit::network::Link;
use futures::future::join_all;
use tokio::time::sleep;

use super::{EU, FAR, KEYS, SECOND, US, VALUE_LEN, load, restart, run, until_keys, value};

/// The bytes that cross for each byte of the values, until `us` has `keys` keys and anti-entropy has had its turn.
pub(super) async fn crossings(
    fleet: &Fleet,
    keys: usize,
    work: impl Future<Output = Result<()>>,
) -> Result<f64> {
    let before = fleet.network.far_bytes();
    work.await?;
    until_keys(fleet, US..US + 3, keys as u64).await?;
    sleep(20 * SECOND).await;
    Ok((fleet.network.far_bytes() - before) as f64 / (keys * VALUE_LEN) as f64)
}

/// The most that `us` may be behind a server of `eu`.
async fn lag(fleet: &Fleet) -> Result<Duration> {
    let mut most = Duration::ZERO;
    for server in EU..US {
        most = most.max(fleet.client(server).lags(&name(server)).await?[0].age);
    }
    Ok(most)
}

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
fn the_lag_includes_a_write_that_a_crash_has_kept_from_becoming_a_hint() -> Result<()> {
    run(async |fleet| {
        sleep(60 * SECOND).await;
        fleet.link_sites(Link::Cut);
        fleet.client(EU).put("key", "v").await?;
        restart(fleet, EU..US).await?;
        sleep(10 * SECOND).await;
        assert!((10..45).contains(&lag(fleet).await?.as_secs()));
        fleet.link_sites(FAR);
        sleep(30 * SECOND).await;
        assert_eq!(
            (value(fleet.client(US), "key").await?, lag(fleet).await?),
            (Some("v".into()), Duration::ZERO)
        );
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

/// Restarts the servers with room for one uncommitted value, and with neither background work nor anti-entropy.
async fn shrink_budgets(fleet: &mut Fleet) -> Result<()> {
    fleet.tune = |config| {
        (config.background_bytes_max, config.change_bytes_max) = (0, VALUE_LEN);
        config.repair_interval = Duration::ZERO;
    };
    restart(fleet, 0..6).await?;
    sleep(20 * SECOND).await;
    Ok(())
}

/// Runs 16 writers at once. `put` tells whether a writer's key was acknowledged, and `us` must get each such key.
async fn assert_burst_reaches_us(fleet: &Fleet, put: impl AsyncFn(u16, String) -> bool) -> Result<()> {
    let write = async |writer: u16| {
        let mut acknowledged = Vec::new();
        for key in (0..20).map(|key| format!("{writer}:{key}")) {
            acknowledged.extend(put(writer, key.clone()).await.then_some(key));
        }
        acknowledged
    };
    let acknowledged = join_all((0..16).map(write)).await.concat();
    assert!(acknowledged.len() >= 20, "{acknowledged:?}");
    sleep(120 * SECOND).await;
    for key in acknowledged {
        assert!(fleet.client(US).get(key.clone()).await?.value()?.is_some(), "us lacks {key}");
    }
    Ok(())
}

#[test]
fn an_overloaded_coordinator_keeps_a_hint_of_every_write_that_it_acknowledges() -> Result<()> {
    run(async |fleet| {
        shrink_budgets(fleet).await?;
        let put = async |writer, key| fleet.client(writer % US).put(key, vec![7; VALUE_LEN]).await.is_ok();
        assert_burst_reaches_us(fleet, put).await
    })
}

#[test]
fn an_overloaded_far_stand_in_gives_every_acknowledged_write_to_its_own_datacenter() -> Result<()> {
    run(async |fleet| {
        shrink_budgets(fleet).await?;
        fleet.client(US + 1).set_datacenter("eu").await?;
        for server in EU..US {
            fleet.kill(server).await;
        }
        sleep(10 * SECOND).await;
        let client = fleet.client(US + 1);
        let put = async |_, key| {
            client.put(key, vec![7; VALUE_LEN]).sloppy(true).timeout(10 * SECOND).await.is_ok()
        };
        assert_burst_reaches_us(fleet, put).await
    })
}
