//! What commands on keys that merge mean under concurrency, as the manual's table says.

use anyhow::Result;
use dkvs_core::causal::part::Part;
use dkvs_replica::decode_entry;
use dkvs_storage::Keyspace;
use dkvs_testkit::network::Link;
use tokio::time::sleep;

use super::sites::{EU, FAR, SECOND, US, is_near, restart, run, timed};
use crate::fleet::quorum_keys;
use crate::fleet::stored_len;
use crate::merging::on_key;

/// Commands before a cut, in `eu` and then in `us` during it, and after it. Then the last one's reply.
const STORIES: [[&str; 5]; 24] = [
    ["", "INCRBY 2", "INCRBY 5; DECR", "GET", "6"],
    ["SET 10", "INCRBY 2", "INCRBY 5", "GET", "17"],
    ["INCRBY 10", "DEL", "INCR", "EXISTS", ":0"],
    ["INCRBY 10", "SET 3", "INCR", "GET", "3"],
    ["INCRBY 10", "DECRBY 10", "INCR", "GET", "1"],
    ["", "SET 10", "INCR", "GET", "11"],
    ["SET 10", "DEL", "EXPIRE 1000", "EXISTS", ":0"],
    ["SET 10; EXPIRE 1000", "DEL", "PERSIST", "EXISTS", ":0"],
    ["SET 10", "INCR", "EXPIRE 10", "EXISTS", ":0"],
    ["SET text", "DEL", "EXPIRE 1000", "EXISTS", ":0"],
    ["", "INCRBY 9223372036854775807", "INCR", "GET", "9223372036854775808"],
    ["HSET a 0", "HSET a 1 b 1", "HSET a 2", "HGETALL", "a 2 b 1"],
    ["HSET a 10", "HINCRBY a 2", "HINCRBY a 5", "HGET a", "17"],
    ["HSET a 0 b 0", "HSET a 1", "HDEL a b", "HGETALL", "a 1"],
    ["SADD a b", "SADD a", "SREM a b", "SMEMBERS", "a"],
    ["SADD a b", "SADD c", "DEL", "SMEMBERS", "c"],
    ["SADD a b", "SREM a", "SREM b", "EXISTS", ":0"],
    ["ZADD 1 a", "ZADD 5 a 2 b", "ZADD 3 a", "ZRANGE 0 -1 WITHSCORES", "b 2 a 3"],
    ["", "SADD a", "HSET b 1", "TYPE", "+hash"],
    ["SADD a; EXPIRE 10", "EXPIRE 1000", "", "SMEMBERS", "a"],
    ["SADD a", "EXPIRE 1000", "EXPIRE 10", "EXISTS", ":0"],
    ["SADD a", "DEL", "EXPIRE 1000", "EXISTS", ":0"],
    ["", "SADD a; EXPIRE 10", "SADD b", "SMEMBERS", "b"],
    ["INCR; EXPIRE 10", "INCR", "INCR", "EXISTS", ":0"],
];

#[test]
fn changes_on_both_sides_of_a_cut_merge() -> Result<()> {
    run(async |fleet| {
        for (column, side) in [EU, EU, US].into_iter().enumerate() {
            let mut redis = quorum_keys(fleet, side).await?;
            for (key, story) in STORIES.iter().enumerate() {
                assert!(is_near(timed(on_key(&mut redis, key, story[column])).await?), "{story:?}");
            }
            sleep(SECOND).await;
            fleet.link_sites(Link::Cut);
        }
        // Long enough for the expiry task of a side that has not heard of an extension.
        sleep(100 * SECOND).await;
        fleet.link_sites(FAR);
        sleep(10 * SECOND).await;
        for side in [EU, US] {
            for (key, story @ [.., question, reply]) in STORIES.iter().enumerate() {
                assert_eq!(
                    on_key(&mut quorum_keys(fleet, side).await?, key, question).await?,
                    *reply,
                    "{story:?}"
                );
            }
        }
        Ok(())
    })
}

#[test]
fn a_side_that_has_missed_an_extension_destroys_nothing() -> Result<()> {
    // Commands before the cut, and in `us` after the key has expired there. Then a question, and its reply.
    let stories = [
        ["SADD a b", "SADD c", "SMEMBERS", "a b c"],
        ["SADD a b", "SADD c; SREM c", "SMEMBERS", "a b"],
        ["HSET a 5", "HINCRBY a 1", "HGETALL", "a 6"],
        ["HINCRBY a 7", "HSET a 100", "HGETALL", "a 100"],
        ["SADD a b", "SREM a", "SMEMBERS", "b"],
        ["INCRBY 5", "INCR", "GET", "6"],
        ["SET 5", "INCR", "GET", "6"],
        ["SADD a b", "DEL", "EXISTS", ":0"],
    ];
    run(async |fleet| {
        let (mut eu, mut us) = (quorum_keys(fleet, EU).await?, quorum_keys(fleet, US).await?);
        for (key, [before, ..]) in stories.iter().enumerate() {
            on_key(&mut eu, key, &format!("{before}; EXPIRE 10")).await?;
        }
        sleep(SECOND).await;
        fleet.link_sites(Link::Cut);
        for key in 0..stories.len() {
            on_key(&mut eu, key, "EXPIRE 1000").await?;
        }
        sleep(100 * SECOND).await;
        for (key, [_, meanwhile, ..]) in stories.iter().enumerate() {
            on_key(&mut us, key, meanwhile).await?;
        }
        fleet.link_sites(FAR);
        sleep(10 * SECOND).await;
        for (key, story @ [.., question, reply]) in stories.iter().enumerate() {
            assert_eq!(on_key(&mut eu, key, question).await?, *reply, "{story:?}");
        }
        Ok(())
    })
}

#[test]
fn a_counter_that_expires_again_and_again_stays_short_also_during_a_cut() -> Result<()> {
    run(async |fleet| {
        let mut redis = quorum_keys(fleet, EU).await?;
        let longest = |fleet: &_| (0..3).map(|server| stored_len(fleet, server, Keyspace::Records)).max();
        for (link, len_max) in [(FAR, 800), (Link::Cut, 1_500), (FAR, 800)] {
            fleet.link_sites(link);
            for _ in 0..20 {
                assert_eq!(on_key(&mut redis, 0, "INCR").await?, ":1");
                on_key(&mut redis, 0, "EXPIRE 2").await?;
                sleep(3 * SECOND).await;
            }
            assert!(longest(fleet) < Some(len_max), "{:?}", longest(fleet));
        }
        Ok(())
    })
}

#[test]
fn a_sum_beyond_64_bits_can_be_lowered_but_not_raised() -> Result<()> {
    run(async |fleet| {
        let (mut eu, mut us) = (quorum_keys(fleet, EU).await?, quorum_keys(fleet, US).await?);
        fleet.link_sites(Link::Cut);
        for (redis, by) in [(&mut eu, i64::MAX), (&mut us, 5)] {
            on_key(redis, 0, &format!("INCRBY {by}")).await?;
            on_key(redis, 1, &format!("HINCRBY a -{by}")).await?;
        }
        fleet.link_sites(FAR);
        sleep(10 * SECOND).await;
        for (key, command) in [(0, "INCR"), (0, "DECR"), (1, "HINCRBY a -1")] {
            assert!(on_key(&mut eu, key, command).await?.contains("overflow"), "{command}");
        }
        assert_eq!(on_key(&mut eu, 0, "DECRBY 6; INCR").await?, format!(":{}", i64::MAX));
        assert_eq!(on_key(&mut eu, 1, "HINCRBY a 5").await?, format!(":{}", -i64::MAX));

        let text = "SET 9223372036854775812; DECRBY 6";
        assert!(on_key(&mut eu, 2, text).await?.contains("not an integer"));
        Ok(())
    })
}

#[test]
fn a_counter_that_both_sides_have_created_is_folded_and_loses_no_increment() -> Result<()> {
    run(async |fleet| {
        let mut sum = 0;
        for round in 0..12 {
            fleet.link_sites(if round % 3 == 0 { Link::Cut } else { FAR });
            for _ in 0..20 {
                for side in [EU, US] {
                    fleet.client(side).merging("merge:0").add(1).await?;
                    sum += 1;
                }
                sleep(SECOND / 10).await;
            }
            restart(fleet, EU..US).await?;
            sleep(6 * SECOND).await;
        }
        assert_eq!(fleet.client(US).merging("merge:0").count().await?, sum);
        let (storage_key, entry) = &fleet.disk(US).entries(Keyspace::Records)[0];
        let record = decode_entry(storage_key, entry).unwrap().record;
        assert!(record.parts().iter().filter_map(Part::share).count() <= 8, "{record:?}");
        Ok(())
    })
}
