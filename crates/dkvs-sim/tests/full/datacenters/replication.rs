//! What crosses the link, and when.

use std::time::Duration;

use anyhow::Result;
use dkvs_sim::fleet::{Fleet, name};
use dkvs_testkit::network::Link;
use futures::future::join_all;
use tokio::time::sleep;

use super::sites::{EU, FAR, SECOND, US, VALUE_LEN, lag, restart, run, value};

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

#[test]
fn a_server_on_an_empty_disk_tells_no_lag_until_it_is_filled() -> Result<()> {
    run(async |fleet| {
        fleet.link_sites(Link::Cut);
        fleet.client(EU).put("key", "v").await?;
        fleet.kill(EU).await;
        fleet.start(EU, None).await?;
        sleep(10 * SECOND).await;
        let (ring, reports) = fleet.client(EU + 1).health(SECOND).await;
        let report = &reports[ring.servers().position(&name(EU)).expect("it is a member").as_usize()];
        assert!(report.status.is_ok() && report.lags.is_empty(), "{report:?}");
        fleet.link_sites(FAR);
        sleep(60 * SECOND).await;
        assert_eq!(value(fleet.client(US), "key").await?, Some("v".into()));
        assert_eq!(lag(fleet).await?, Duration::ZERO);
        Ok(())
    })
}

#[test]
fn a_datacenter_on_empty_disks_does_not_take_itself_for_a_new_cluster() -> Result<()> {
    for link in [Link::Far(SECOND / 5), Link::Cut] {
        run(async |fleet| {
            fleet.client(EU).put("key", "v").scope(dkvs::Scope::Each).await?;
            fleet.link_sites(link);
            for server in US..US + 3 {
                fleet.kill(server).await;
            }
            for server in US..US + 3 {
                fleet.start(server, None).await?;
            }
            for _ in 0..10 {
                let client = fleet.client(US);
                assert!(value(client, "key").await.is_err() && client.put("other", "v").await.is_err());
                sleep(SECOND).await;
            }
            let (_, reports) = fleet.client(US).health(SECOND).await;
            let health = reports[usize::from(US)].health.clone()?;
            assert_eq!(health.state, dkvs::HealthState::EmptyDisk, "{link:?}");
            assert!(reports[usize::from(US)].lags.is_empty(), "{link:?}");
            Ok(())
        })?;
    }
    Ok(())
}
