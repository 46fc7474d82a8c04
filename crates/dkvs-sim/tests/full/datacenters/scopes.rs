//! What each scope waits for.

use std::time::Duration;

use anyhow::Result;
use dkvs::{Error, Scope};
use dkvs_sim::fleet::{ROUND_TRIP, name};
use dkvs_testkit::network::Link;
use tokio::time::sleep;

use super::sites::{EU, FAR, SECOND, US, is_near, load, restart, run, timed, until_keys, value};

#[test]
fn a_local_request_stays_at_home_and_the_others_take_one_round_trip() -> Result<()> {
    run(async |fleet| {
        for home in [EU, US] {
            // The first requests open channels and links.
            load(&fleet.client(home).in_scope(Scope::Each), 0..100).await?;
            for (scope, key) in Scope::ALL.into_iter().flat_map(|scope| (0..20).map(move |key| (scope, key)))
            {
                let (client, key) =
                    (fleet.client(home).in_scope(scope), format!("{home} {scope} {}", key % 10));
                for time in [timed(client.put(key.clone(), "v")).await?, timed(client.get(key)).await?] {
                    let crossing =
                        if scope == Scope::Local { Some(time) } else { time.checked_sub(ROUND_TRIP) };
                    assert!(crossing.is_some_and(is_near), "{scope}: {time:?}");
                }
            }
        }
        Ok(())
    })
}

#[test]
fn a_local_write_is_readable_on_the_other_side_after_half_a_round_trip() -> Result<()> {
    run(async |fleet| {
        load(fleet.client(EU), 0..100).await?;
        sleep(SECOND).await;
        fleet.client(EU).put("key", "v").await?;
        assert_eq!(value(fleet.client(US), "key").await?, None);
        sleep(ROUND_TRIP * 5 / 8).await;
        assert_eq!(value(fleet.client(US), "key").await?, Some("v".into()));
        Ok(())
    })
}

#[test]
fn both_sides_of_a_cut_write_at_full_speed_and_their_siblings_meet() -> Result<()> {
    run(async |fleet| {
        fleet.link_sites(Link::Cut);
        for step in 0..200 {
            for home in [EU, US] {
                let time = timed(fleet.client(home).put("key", format!("{home}:{step}"))).await?;
                assert!(is_near(time), "{time:?}");
            }
            sleep(SECOND / 10).await;
        }
        for scope in [Scope::Each, Scope::Global] {
            let put = fleet.client(EU).put("other", "v").scope(scope).await;
            assert!(matches!(put, Err(Error::Unknown(_))), "{put:?}");
            assert!(fleet.client(EU).get("other").scope(scope).await.is_err());
        }
        fleet.link_sites(FAR);
        sleep(5 * SECOND).await;
        for home in [EU, US] {
            let mut siblings = fleet.client(home).get("key").await?.siblings().to_vec();
            siblings.sort();
            assert_eq!(siblings, [Some("0:199".into()), Some("3:199".into())]);
        }
        Ok(())
    })
}

#[test]
fn a_datacenter_that_restarts_during_a_cut_serves_its_clients() -> Result<()> {
    run(async |fleet| {
        fleet.client(EU).put("key", "before").await?;
        fleet.link_sites(Link::Cut);
        restart(fleet, EU..US).await?;
        sleep(SECOND).await;
        assert_eq!(value(fleet.client(EU), "key").await?, Some("before".into()));
        assert!(is_near(timed(fleet.client(EU).put("key", "after")).await?));
        fleet.link_sites(FAR);
        sleep(5 * SECOND).await;
        assert_eq!(value(fleet.client(US), "key").await?, Some("after".into()));
        Ok(())
    })
}

#[test]
fn without_a_local_quorum_only_a_sloppy_request_goes_to_another_datacenter() -> Result<()> {
    run(async |fleet| {
        for server in EU + 1..US {
            fleet.kill(server).await;
        }
        sleep(5 * SECOND).await;
        assert!(fleet.client(EU).put("key", "v").await.is_err());
        assert!(fleet.client(EU).get("key").await.is_err());
        let put = fleet.client(EU).put("key", "v").sloppy(true).await?;
        let far: Vec<_> = (US..US + 3).map(name).collect();
        assert!(matches!(put.stand_ins(), [first, ..] if far.contains(&first.server)), "{put:?}");
        Ok(())
    })
}

#[test]
fn a_far_stand_in_under_backpressure_gives_the_write_to_its_own_datacenter() -> Result<()> {
    run(async |fleet| {
        fleet.tune = |config| (config.background_bytes_max, config.repair_interval) = (0, Duration::ZERO);
        restart(fleet, US..US + 3).await?;
        fleet.client(US).set_datacenter("eu").await?;
        for server in EU..US {
            fleet.kill(server).await;
        }
        sleep(10 * SECOND).await;
        let put = fleet.client(US).put("key", "v").sloppy(true).timeout(10 * SECOND).await?;
        assert!(put.acked().is_empty(), "{put:?}");
        until_keys(fleet, US..US + 3, 1).await
    })
}

#[test]
fn an_n_of_its_own_is_for_each_datacenter_and_is_refused_in_the_global_scope() -> Result<()> {
    run(async |fleet| {
        let put = |scope, n| fleet.client(EU).put("key", "v").scope(scope).n(n).w(n);
        assert_eq!(put(Scope::Each, 2).await?.acked().len(), 4);
        assert!(matches!(put(Scope::Local, 4).await, Err(Error::Usage(_))));
        assert!(matches!(put(Scope::Global, 2).await, Err(Error::Usage(_))));
        let unknown = fleet.client(EU).set_datacenter("asia").await.unwrap_err().to_string();
        assert!(unknown.contains("choose one of eu, us"), "{unknown}");
        Ok(())
    })
}
