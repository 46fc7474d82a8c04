//! Caches that pass their budget.

use std::time::Duration;

use anyhow::Result;
use dkvs_core::eviction::{Cache, Eviction};
use dkvs_core::membership::features::Db0;
use dkvs_sim::fleet::{Fleet, name, run};
use tokio::io::DuplexStream;
use tokio::time::sleep;

use crate::fleet::ask;

const VALUE_LEN: usize = 1_000;
const BUDGET: u64 = 20_000;
const A_WHILE: Duration = Duration::from_secs(10);

/// Makes caches of the databases 0 and 1.
async fn restart_with_caches(fleet: &mut Fleet) -> Result<()> {
    fleet.tune = |config| {
        config.eviction = Eviction { caches: vec![Cache::QuorumKeys, Cache::Database(1)], bytes_max: BUDGET };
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
    for db in [0, 1] {
        run(3, async |fleet| {
            fill(&mut select(fleet, 2).await?, 300..350).await?;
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
            assert_eq!(present(&mut select(fleet, 2).await?).await?.len(), 50);
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn registers_without_a_majority_do_not_hold_up_the_eviction_of_other_keys() -> Result<()> {
    run(3, async |fleet| {
        restart_with_caches(fleet).await?;
        fill(&mut select(fleet, 1).await?, 0..15).await?;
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
fn a_cache_in_an_atomic_database_0_spares_quorum_keys_while_the_setting_is_rolled_out() -> Result<()> {
    run(3, async |fleet| {
        fill(&mut fleet.connect(0), 0..50).await?;
        fleet.tune = |config| {
            config.redis_db0 = Some(Db0::Atomic);
            config.eviction = Eviction { caches: vec![Cache::Database(0)], bytes_max: BUDGET };
        };
        let disk = fleet.kill(2).await;
        fleet.start(2, disk).await?;
        sleep(A_WHILE).await;
        assert_eq!(present(&mut fleet.connect(0)).await?.len(), 50);
        Ok(())
    })
}

#[test]
fn redis_clients_hear_the_policy_of_their_database() -> Result<()> {
    run(3, async |fleet| {
        assert!(ask(&mut fleet.connect(0), "CONFIG GET maxmemory-policy").await?.ends_with("noeviction"));
        restart_with_caches(fleet).await?;
        for (db, policy) in [(0, "volatile-ttl"), (1, "volatile-ttl"), (2, "noeviction")] {
            let mut redis = select(fleet, db).await?;
            assert!(ask(&mut redis, "CONFIG GET maxmemory-policy").await?.ends_with(policy));
            assert!(ask(&mut redis, "INFO memory").await?.contains(&format!("maxmemory_policy:{policy}")));
        }
        Ok(())
    })
}
