//! What commands on keys that merge mean under concurrency, as the manual's table says.

use anyhow::Result;
use dkvs_testkit::network::Link;
use tokio::time::sleep;

use super::sites::{EU, FAR, SECOND, US, is_near, run, timed};
use crate::merging::on_key;

/// Commands before a cut, in `eu` and then in `us` during it, and after it. Then the last one's reply.
const STORIES: [[&str; 5]; 22] = [
    ["", "INCRBY 2", "INCRBY 5; DECR", "GET", "6"],
    ["SET 10", "INCRBY 2", "INCRBY 5", "GET", "17"],
    ["INCRBY 10", "DEL", "INCR", "EXISTS", ":0"],
    ["INCRBY 10", "SET 3", "INCR", "GET", "3"],
    ["INCRBY 10", "DECRBY 10", "INCR", "GET", "1"],
    ["", "SET 10", "INCR", "GET", "11"],
    ["SET 10", "DEL", "EXPIRE 1000", "GET", "0"],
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
            let mut redis = fleet.connect(side);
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
                assert_eq!(on_key(&mut fleet.connect(side), key, question).await?, *reply, "{story:?}");
            }
        }
        Ok(())
    })
}
