//! The expiry of keys that merge: it destroys nothing by one clock, and frees the disk in the end.

use std::time::Duration;

use anyhow::Result;
use dkvs_sim::fleet::run;
use dkvs_storage::Keyspace;
use tokio::time::sleep;

use crate::fleet::quorum_keys;
use crate::fleet::stored_len;
use crate::merging::on_key;

/// Enough for each server to coordinate some.
const KEYS: usize = 20;
const TWO_HOURS: Duration = Duration::from_secs(7_200);

/// Commands before a clock is wrong, and meanwhile. Then a question, and its reply.
const STORIES: [[&str; 4]; 3] = [
    ["SADD a b; EXPIRE 3600", "SADD c", "SMEMBERS", "a b c"],
    ["SET 5; EXPIRE 3600", "INCR", "GET", "6"],
    ["SET 5 EX 3600", "INCR", "GET", "6"],
];

fn keys() -> impl Iterator<Item = (usize, [&'static str; 4])> {
    STORIES.into_iter().cycle().take(KEYS * STORIES.len()).enumerate()
}

/// Two servers cannot tell whose clock is wrong. Three can, so their keys also keep the TTL.
#[test]
fn a_coordinator_whose_clock_is_ahead_empties_no_key() -> Result<()> {
    for servers in [2, 3] {
        run(servers, async |fleet| {
            let mut redis = quorum_keys(fleet, 0).await?;
            for (key, [before, ..]) in keys() {
                on_key(&mut redis, key, before).await?;
            }
            fleet.set_clock_ahead(1, TWO_HOURS);
            for (key, [_, meanwhile, ..]) in keys() {
                on_key(&mut redis, key, meanwhile).await?;
            }
            sleep(Duration::from_secs(100)).await;
            fleet.set_clock_ahead(1, Duration::ZERO);
            for (key, story @ [.., question, reply]) in keys() {
                assert_eq!(on_key(&mut redis, key, question).await?, reply, "{servers}: {story:?}");
                let has_ttl = on_key(&mut redis, key, "TTL").await? != ":-1";
                assert!(has_ttl || servers == 2, "{story:?}");
            }
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn a_ttl_counts_from_the_later_of_two_clocks() -> Result<()> {
    run(2, async |fleet| {
        fleet.set_clock_ahead(0, TWO_HOURS);
        sleep(Duration::from_secs(20)).await;
        let mut redis = quorum_keys(fleet, 0).await?;
        for key in 0..KEYS {
            on_key(&mut redis, key, "SADD a; EXPIRE 3600").await?;
            assert_eq!(on_key(&mut redis, key, "SMEMBERS").await?, "a");
        }
        Ok(())
    })
}

#[test]
fn expired_hashes_leave_the_disk_while_a_server_is_down() -> Result<()> {
    const PAGE_LEN: usize = 10_000;
    run(3, async |fleet| {
        fleet.kill(2).await;
        sleep(Duration::from_secs(10)).await;
        for key in 0..KEYS {
            let page = fleet.client(0).merging(key.to_string()).ttl(Duration::from_secs(1));
            page.set_fields([("body", vec![7; PAGE_LEN])]).await?;
        }
        sleep(Duration::from_secs(100)).await;
        for server in 0..2 {
            for keyspace in [Keyspace::Records, Keyspace::Hints] {
                let len = stored_len(fleet, server, keyspace);
                assert!(len < PAGE_LEN, "{len} bytes in {keyspace:?}");
            }
        }
        Ok(())
    })
}
