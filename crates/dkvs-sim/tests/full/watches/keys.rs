//! Watchers of quorum keys.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::time::Duration;

use anyhow::Result;
use dkvs::{Client, ClientConfig, Cursor, Ring, cluster};
use dkvs_core::ring::position::Partition;
use dkvs_sim::fleet::{Fleet, ROUND_TRIP, name, run, run_in};
use dkvs_testkit::network::Link;
use tokio::time::{sleep, timeout};

use super::{COLLECTED, MOMENT, SECOND, SITES, last_words, next, stays_quiet, text};

const OUTSIDE: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::new(198, 18, 1, 0), 1));

fn address(server: u16) -> SocketAddr {
    name(server).to_string().parse().expect("the name is an address")
}

/// A client of three servers that outlives them all.
fn outside_client(fleet: &Fleet) -> Result<Client> {
    let mut config = ClientConfig { seed: Some(1), ..ClientConfig::default() };
    config.endpoint.is_simulated = true;
    let ring = Ring::new(fleet.client(0).ring().servers().clone());
    let addresses = Vec::from_iter((0..3).map(address));
    Ok(Client::with_socket(fleet.network.port(OUTSIDE), ring, addresses, None, config)?)
}

#[test]
fn writes_deletions_and_expiries_arrive_at_once_and_only_once() -> Result<()> {
    run(3, async |fleet| {
        let (writer, watch) = (fleet.client(0), &mut fleet.client(1).watch("k"));
        assert_eq!(text(&next(watch, SECOND).await?), "");
        for value in ["short".into(), "long".repeat(100_000)] {
            stays_quiet(watch, 33 * SECOND).await?;
            writer.put("k", value.clone()).await?;
            assert!(text(&next(watch, MOMENT).await?) == value);
        }
        writer.delete("k").await?;
        assert_eq!(text(&next(watch, MOMENT).await?), "");
        stays_quiet(watch, COLLECTED).await?;
        writer.put("k", "brief").ttl(25 * SECOND).await?;
        assert_eq!(text(&next(watch, MOMENT).await?), "brief");
        stays_quiet(watch, 25 * SECOND - MOMENT).await?;
        assert_eq!(text(&next(watch, 2 * MOMENT).await?), "");
        stays_quiet(watch, COLLECTED).await
    })
}

#[test]
fn a_reader_that_returns_learns_of_an_expiry_or_a_collected_deletion() -> Result<()> {
    run(3, async |fleet| {
        let client = fleet.client(0);
        let deleted = client.put("deleted", "v").await?.context().clone();
        let expired = client.put("expired", "v").ttl(2 * SECOND).await?.context().clone();
        stays_quiet(&mut client.get("expired").watch_after(expired.clone()), SECOND).await?;
        client.delete("deleted").await?;
        for away in [5 * SECOND, COLLECTED] {
            sleep(away).await;
            for (key, seen) in [("deleted", &deleted), ("expired", &expired)] {
                let got = next(&mut client.get(key).watch_after(seen.clone()), SECOND).await?;
                assert_eq!(text(&got), "", "{key}");
                let cursor: Cursor = got.cursor().to_string().parse()?;
                stays_quiet(&mut client.get(key).watch_after(cursor), SECOND).await?;
            }
        }
        assert!(client.get("deleted").await?.context().is_empty(), "the tombstone is gone");
        Ok(())
    })
}

#[test]
fn a_watcher_that_was_cut_off_learns_of_a_collected_deletion() -> Result<()> {
    run(3, async |fleet| {
        let writer = fleet.client(0);
        let link = |link| (0..3).for_each(|server| fleet.network.set(OUTSIDE, address(server), link));
        let watch = &mut outside_client(fleet)?.watch("k");
        writer.put("k", "old").await?;
        assert_eq!(text(&next(watch, SECOND).await?), "old");
        for last in ["new", ""] {
            link(Link::Cut);
            writer.delete("k").await?;
            assert!(next(watch, 60 * SECOND).await.unwrap_err().is::<dkvs::Error>());
            stays_quiet(watch, COLLECTED).await?;
            assert!(writer.get("k").await?.context().is_empty(), "the tombstone is gone");
            if !last.is_empty() {
                writer.put("k", last).await?;
            }
            link(Link::Whole);
            assert_eq!(text(&next(watch, 20 * SECOND).await?), last);
        }
        Ok(())
    })
}

#[test]
fn a_watcher_takes_no_majority_with_old_disks_for_a_deletion() -> Result<()> {
    run(4, async |fleet| {
        let client = fleet.client(3).clone();
        let ring = client.ring();
        let is_elsewhere = |key: &String| {
            let owners = &ring.group(Partition::of_key(key.as_bytes())).owners;
            ring.servers().position(&name(3)).is_some_and(|own| !owners.contains(&own))
        };
        let key = (0..1_000).map(|number| number.to_string()).find(is_elsewhere).unwrap();
        let mut old_disks = Vec::new();
        for server in [1, 2] {
            let disk = fleet.kill(server).await.unwrap();
            old_disks.push((server, disk.copy().await));
            fleet.start(server, Some(disk)).await?;
        }
        let watch = &mut client.watch(key.clone());
        next(watch, 20 * SECOND).await?;
        client.put(key.clone(), "v").w(3).sloppy(false).await?;
        assert_eq!(text(&next(watch, 20 * SECOND).await?), "v");
        let only_copy = fleet.kill(0).await;
        fleet.kill(1).await;
        fleet.kill(2).await;
        for (server, disk) in old_disks {
            fleet.start(server, Some(disk)).await?;
        }
        assert!(next(watch, 60 * SECOND).await.unwrap_err().is::<dkvs::Error>());
        assert_eq!(text(&client.get(key).sloppy(false).await?), "", "a majority lacks the write");
        fleet.start(0, only_copy).await?;
        stays_quiet(watch, 60 * SECOND).await
    })
}

#[test]
fn a_watch_outlasts_each_owner_and_tells_an_outage_once() -> Result<()> {
    run(3, async |fleet| {
        let watch = &mut fleet.client(0).watch("k");
        next(watch, SECOND).await?;
        for server in [1, 2] {
            let disk = fleet.kill(server).await;
            fleet.client(0).put("k", server.to_string()).await?;
            assert_eq!(text(&next(watch, SECOND).await?), server.to_string());
            fleet.start(server, disk).await?;
            stays_quiet(watch, 20 * SECOND).await?;
        }
        fleet.divide(|server| server == 0, Link::Cut);
        assert!(next(watch, 30 * SECOND).await.unwrap_err().is::<dkvs::Error>());
        fleet.client(1).put("k", "meanwhile").await?;
        stays_quiet(watch, 60 * SECOND).await?;
        fleet.divide(|server| server == 0, Link::Whole);
        assert_eq!(text(&next(watch, 5 * SECOND).await?), "meanwhile");
        Ok(())
    })
}

#[test]
fn a_watch_moves_with_its_key() -> Result<()> {
    run(3, async |fleet| {
        let (client, watch) = (fleet.client(0).clone(), &mut fleet.client(0).watch("k"));
        next(watch, SECOND).await?;
        for (old, new) in [(1, 3), (2, 4)] {
            fleet.start(new, None).await?;
            let view = client.cluster().await?.view;
            client
                .change(
                    view.epoch,
                    Some(cluster::replace(&view.old, &name(old), name(new))?),
                    &BTreeSet::new(),
                )
                .await?;
            stays_quiet(watch, 60 * SECOND).await?;
            fleet.kill(old).await;
            client.put("k", new.to_string()).await?;
            assert_eq!(text(&next(watch, MOMENT).await?), new.to_string());
        }
        Ok(())
    })
}

#[test]
fn during_a_cut_a_watcher_sees_its_own_side_and_takes_no_missing_write_for_a_deletion() -> Result<()> {
    run_in(&SITES, 6, async |fleet| {
        let (eu, us) = (fleet.client(0), fleet.client(3));
        let local = &mut us.watch("k");
        next(local, SECOND).await?;
        fleet.link_sites(Link::Cut);
        let moved = &mut us.get("k").watch_after(eu.put("k", "eu").await?.context().clone());
        let error = next(moved, 30 * SECOND).await.unwrap_err().to_string();
        assert!(error.contains("has not arrived"), "{error}");
        assert!(moved.confirm().await.is_err());
        us.put("k", "us").await?;
        assert_eq!(text(&next(local, MOMENT).await?), "us");
        stays_quiet(moved, 30 * SECOND).await?;
        fleet.link_sites(Link::Far(ROUND_TRIP / 2));
        for watch in [local, moved] {
            assert_eq!(text(&next(watch, 20 * SECOND).await?), "eu us");
        }
        Ok(())
    })
}

#[test]
fn a_wrong_context_or_quorum_ends_a_watch() -> Result<()> {
    run(3, async |fleet| {
        let client = fleet.client(0);
        for context in [client.put("other", "v").await?.context().clone(), "abcd".parse()?] {
            let error = last_words(client.get("k").watch_after(context)).await;
            assert!(error.contains("get the key again"), "{error}");
        }
        let error = last_words(client.get("k").r(9).watch()).await;
        assert!(error.contains('9'), "{error}");
        Ok(())
    })
}

#[test]
fn one_wrong_clock_ends_no_watched_value() -> Result<()> {
    const HOUR: Duration = Duration::from_secs(3_600);
    for wrong in 0..3 {
        run(3, async |fleet| {
            let client = fleet.client(0);
            client.put("k", "up").ttl(HOUR).w(3).await?;
            let early = &mut client.watch("k");
            assert_eq!(text(&next(early, SECOND).await?), "up");
            fleet.set_clock_ahead(wrong, 2 * HOUR);
            stays_quiet(early, 20 * SECOND).await?;

            let late = &mut fleet.client(wrong).get("k").r(3).watch();
            assert_eq!(text(&next(late, SECOND).await?), "up");
            fleet.set_clock_ahead(wrong, Duration::ZERO);
            stays_quiet(early, 20 * SECOND).await
        })?;
    }
    Ok(())
}

#[test]
fn only_a_quorum_confirms_that_nothing_has_changed() -> Result<()> {
    run(3, async |fleet| {
        let watch = &mut fleet.client(0).watch("k");
        assert!(watch.confirm().await?.is_some_and(|first| first.latest().is_none()));
        assert!(watch.confirm().await?.is_none());
        fleet.divide(|server| server == 0, Link::Cut);
        fleet.client(1).put("k", "meanwhile").await?;
        assert!(watch.confirm().await.is_err());
        fleet.divide(|server| server == 0, Link::Whole);
        sleep(5 * SECOND).await;
        assert_eq!(text(&watch.confirm().await?.unwrap()), "meanwhile");
        stays_quiet(watch, 20 * SECOND).await
    })
}

#[test]
fn a_watch_follows_a_cluster_whose_disks_are_all_put_back() -> Result<()> {
    run(3, async |fleet| {
        let client = outside_client(fleet)?;
        let context = client.put("k", "old").w(3).await?.context().clone();
        let mut backups = Vec::new();
        for server in 0..3 {
            let disk = fleet.kill(server).await.unwrap();
            backups.push(disk.copy().await);
            fleet.start(server, Some(disk)).await?;
        }
        sleep(5 * SECOND).await;
        client.put("k", "new").context(&context).w(3).await?;
        let watch = &mut client.watch("k");
        let lost = next(watch, SECOND).await?;
        for server in 0..3 {
            fleet.kill(server).await;
        }
        for (server, disk) in (0..).zip(backups) {
            fleet.start(server, Some(disk)).await?;
        }
        assert_eq!(text(&next(watch, 20 * SECOND).await?), "old");
        let resumed = &mut fleet.client(0).get("k").watch_after(lost.cursor());
        assert_eq!(text(&next(resumed, 5 * SECOND).await?), "old");
        Ok(())
    })
}

#[test]
fn a_watch_ends_when_its_cluster_is_rebuilt_on_empty_disks() -> Result<()> {
    run(3, async |fleet| {
        let watch = &mut outside_client(fleet)?.watch("k");
        next(watch, SECOND).await?;
        for server in 0..3 {
            fleet.kill(server).await;
        }
        for server in 0..3 {
            fleet.start(server, None).await?;
        }
        let mut last = String::new();
        while let Some(state) = timeout(60 * SECOND, watch.next()).await? {
            last = state.map_or_else(|error| error.to_string(), |got| text(&got));
        }
        assert!(last.ends_with("rebuilt from a backup; connect again"), "{last}");
        Ok(())
    })
}
