//! Caches that pass their budget.

use std::time::Duration;

use anyhow::Result;
use dkvs_core::eviction::{Cache, Eviction};
use dkvs_sim::fleet::{Fleet, name, run};
use dkvs_storage::Keyspace;
use dkvs_testkit::network::Link;
use tokio::io::DuplexStream;
use tokio::time::sleep;

use crate::fleet::quorum_keys;
use crate::fleet::{ask, stored_len};

const VALUE_LEN: usize = 1_000;
const BUDGET: u64 = 20_000;
const A_WHILE: Duration = Duration::from_secs(10);

/// Makes caches of the databases 0 and 1.
async fn restart_with_caches(fleet: &mut Fleet) -> Result<()> {
    fleet.tune = |config| {
        config.eviction =
            Eviction { caches: vec![Cache::QuorumKeys, Cache::Database(101)], bytes_max: BUDGET };
    };
    for server in 0..3 {
        let disk = fleet.kill(server).await;
        fleet.start(server, disk).await?;
        sleep(A_WHILE).await;
    }
    Ok(())
}

async fn select(fleet: &Fleet, db: u8) -> Result<DuplexStream> {
    let mut redis = fleet.connect(0);
    ask(&mut redis, &format!("SELECT {db}")).await?;
    Ok(redis)
}

/// Later keys expire sooner, so that the oldest ones must stay.
async fn fill(redis: &mut DuplexStream, keys: std::ops::Range<usize>) -> Result<()> {
    for key in keys {
        assert_eq!(
            ask(redis, &format!("SET {key} {key:0VALUE_LEN$} EX {}", 90_000 - 100 * key)).await?,
            "+OK"
        );
    }
    Ok(())
}

async fn present(redis: &mut DuplexStream) -> Result<Vec<usize>> {
    let mut keys = Vec::from_iter(ask(redis, "KEYS *").await?.lines().filter_map(|line| line.parse().ok()));
    keys.sort_unstable();
    Ok(keys)
}

#[test]
fn the_values_nearest_to_their_expiry_go_and_no_others_also_while_a_server_is_down() -> Result<()> {
    for db in [100, 101] {
        run(3, async |fleet| {
            fill(&mut select(fleet, 102).await?, 300..350).await?;
            fill(&mut select(fleet, db).await?, 0..100).await?;
            restart_with_caches(fleet).await?;
            let mut cache = select(fleet, db).await?;
            ask(&mut cache, "SET lasting 1").await?;
            fleet.kill(2).await;
            fill(&mut cache, 100..200).await?;
            sleep(A_WHILE).await;
            let kept = present(&mut cache).await?;
            assert!(
                (15..20).contains(&kept.len()) && kept == Vec::from_iter(0..kept.len()),
                "{db}: {kept:?}"
            );
            assert_eq!(ask(&mut cache, "EXISTS lasting").await?, ":1");
            assert_eq!(present(&mut select(fleet, 102).await?).await?.len(), 50);
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn registers_without_a_majority_do_not_hold_up_the_eviction_of_other_keys() -> Result<()> {
    run(3, async |fleet| {
        restart_with_caches(fleet).await?;
        fill(&mut select(fleet, 101).await?, 0..15).await?;
        fleet.kill(1).await;
        fleet.kill(2).await;
        sleep(A_WHILE).await;
        let after_the_registers = Duration::from_secs(100_000);
        for key in 0..15 {
            fleet.client(0).put(key.to_string(), vec![7; VALUE_LEN]).w(1).ttl(after_the_registers).await?;
        }
        sleep(3 * A_WHILE).await;
        let kept = fleet.client(0).status(&name(0)).await?.keys;
        assert!((1..5).contains(&kept), "{kept}");
        Ok(())
    })
}

#[test]
fn redis_clients_hear_the_policy_of_their_database() -> Result<()> {
    run(3, async |fleet| {
        assert!(ask(&mut fleet.connect(0), "CONFIG GET maxmemory-policy").await?.ends_with("noeviction"));
        restart_with_caches(fleet).await?;
        for (db, policy) in [(100, "volatile-ttl"), (101, "volatile-ttl"), (102, "noeviction")] {
            let mut redis = select(fleet, db).await?;
            assert!(ask(&mut redis, "CONFIG GET maxmemory-policy").await?.ends_with(policy));
            assert!(ask(&mut redis, "INFO memory").await?.contains(&format!("maxmemory_policy:{policy}")));
        }
        Ok(())
    })
}

#[test]
fn a_value_that_has_just_been_renewed_stays() -> Result<()> {
    for (db, index) in [(100, Keyspace::Expiries), (101, Keyspace::RegistersDue)] {
        run(3, async |fleet| {
            restart_with_caches(fleet).await?;
            let mut cache = select(fleet, db).await?;
            fill(&mut cache, 0..15).await?;
            // A pass reads the row of the value that expires first, and loads that value after its renewal.
            let hold_scans = |keyspace| (0..3).for_each(|server| fleet.disk(server).hold(keyspace));
            hold_scans(Some(index));
            ask(&mut cache, &format!("SET lasting {:05000}", 0)).await?;
            sleep(A_WHILE / 10).await;
            ask(&mut cache, &format!("SET 14 {:0VALUE_LEN$} EX 900000", 14)).await?;
            sleep(A_WHILE / 10).await;
            hold_scans(None);
            sleep(A_WHILE).await;
            let kept = present(&mut cache).await?;
            assert!(kept.contains(&14) && !kept.contains(&13), "{db}: {kept:?}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn eviction_does_not_read_the_expiries_of_other_databases_again() -> Result<()> {
    run(3, async |fleet| {
        restart_with_caches(fleet).await?;
        fill(&mut select(fleet, 102).await?, 300..350).await?;
        let mut cache = select(fleet, 101).await?;
        fill(&mut cache, 0..30).await?;
        sleep(A_WHILE).await;

        for server in 0..3 {
            fleet.disk(server).hold(Some(Keyspace::RegistersDue));
        }
        fill(&mut cache, 30..50).await?;
        sleep(A_WHILE).await;
        let kept = present(&mut cache).await?;
        assert!((15..20).contains(&kept.len()) && kept == Vec::from_iter(0..kept.len()), "{kept:?}");
        Ok(())
    })
}

#[test]
fn a_reader_sees_no_deletion_beside_a_value_that_was_rewritten_during_its_eviction() -> Result<()> {
    run(3, async |fleet| {
        restart_with_caches(fleet).await?;
        let ttl = Duration::from_secs(600);
        fleet.client(0).put("page", "old").ttl(ttl).w(3).await?;
        fleet.divide(|server| server == 0, Link::Cut);
        sleep(A_WHILE).await;
        fleet.client(0).put("page", "new").ttl(1_000 * ttl).w(1).await?;
        fill(&mut quorum_keys(fleet, 1).await?, 0..30).await?;
        sleep(A_WHILE).await;
        assert_eq!(fleet.client(1).get("page").await?.latest(), None);

        fleet.divide(|server| server == 0, Link::Whole);
        sleep(A_WHILE).await;
        assert_eq!(fleet.client(1).get("page").await?.siblings(), [Some("new".into())]);
        Ok(())
    })
}

#[test]
fn hints_do_not_keep_evicted_values() -> Result<()> {
    const KEYS: usize = 100;
    run(3, async |fleet| {
        restart_with_caches(fleet).await?;
        let disk = fleet.kill(2).await;
        sleep(A_WHILE).await;
        fill(&mut quorum_keys(fleet, 0).await?, 0..KEYS).await?;
        sleep(2 * A_WHILE).await;
        let hinted: usize = (0..2).map(|server| stored_len(fleet, server, Keyspace::Hints)).sum();
        assert!(hinted < KEYS * VALUE_LEN / 2, "{hinted}");

        let kept = present(&mut quorum_keys(fleet, 0).await?).await?.len();
        fleet.start(2, disk).await?;
        sleep(A_WHILE).await;
        assert_eq!(fleet.client(0).status(&name(2)).await?.keys, kept as u64);
        Ok(())
    })
}
