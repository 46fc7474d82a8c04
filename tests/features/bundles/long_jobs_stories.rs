//! Work on all keys outlasts late pages and short outages, and goes on where it was.

use std::time::Duration;

use bytes::Bytes;
use dkvs_cluster::ServerConfig;
use dkvs_driver::listing::Listing;
use dkvs_storage::Keyspace;
use futures::future::join;
use futures::{StreamExt, TryStreamExt};
use tokio::time::{Instant, sleep};

use crate::browsing::listings_stories::{keys, set_all};
use crate::helpers::redis_stage::Redis;
use crate::helpers::register_stage::play;
use crate::helpers::stage::{CLIENT, layout, play_with};
use dkvs_testkit::network::Link;

/// Several times the client's timeout.
const FAULT_TIME: Duration = Duration::from_secs(7);

/// Runs `work` while each server has a fault at first.
async fn despite<A>(fault: impl Fn(char, bool), work: impl Future<Output = A>) -> A {
    "ABCD".chars().for_each(|server| fault(server, true));
    let heal = async {
        sleep(FAULT_TIME).await;
        "ABCD".chars().for_each(|server| fault(server, false));
    };
    join(work, heal).await.0
}

#[test]
fn redis_commands_wait_for_a_late_page() {
    play(layout(3, "ABC"), async |stage, client| {
        let mut redis = Redis::start(&client).await;
        for (select, keyspace) in [("SELECT 100", Keyspace::Records), ("SELECT 101", Keyspace::Registers)] {
            assert_eq!([redis.ask(select).await, redis.ask("SET k v").await], ["+OK"; 2]);
            let stall = |server, is_on: bool| stage.disk(server).hold(is_on.then_some(keyspace));
            for (command, reply) in [("KEYS *", "*1 $1 k"), ("DBSIZE", ":1"), ("FLUSHDB", "+OK")] {
                assert_eq!(despite(stall, redis.ask(command)).await, reply);
            }
        }
    });
}

#[test]
fn a_flush_repeats_deletes_that_are_late() {
    play(layout(3, "ABC"), async |stage, client| {
        let mut redis = Redis::start(&client).await;
        for select in ["SELECT 100", "SELECT 101"] {
            assert_eq!([redis.ask(select).await, redis.ask("MSET a 1 b 2").await], ["+OK"; 2]);
            let stall = |server, is_on| stage.disk(server).hold_commits(is_on);
            assert_eq!(despite(stall, redis.ask("FLUSHDB")).await, "+OK");
            assert_eq!(redis.ask("DBSIZE").await, ":0");
        }
    });
}

#[test]
fn a_listing_resumes_after_an_outage() {
    play(layout(3, "ABCD"), async |stage, client| {
        set_all(&client, 1, &keys(30)).await;
        let mut stream = client.driver().stream(Listing::Registers(1));
        let mut listed: Vec<Bytes> = stream.by_ref().take(10).try_collect().await.unwrap();
        let cut = |server: char, is_on| {
            stage.link(CLIENT, &server.to_string(), if is_on { Link::Cut } else { Link::Whole });
        };
        listed.extend(despite(cut, stream.try_collect::<Vec<_>>()).await.unwrap());
        listed.sort();
        assert_eq!(listed, Vec::from_iter(keys(30)));
    });
}

#[test]
fn a_listing_gives_up_on_disks_that_hang_and_at_once_on_a_cluster_that_is_down() {
    play(layout(3, "ABC"), async |stage, client| {
        let timeouts_to_fail = async || {
            let start = Instant::now();
            client.key_stream().try_next().await.unwrap_err();
            start.elapsed().as_secs() / client.timeout().as_secs()
        };
        "ABC".chars().for_each(|server| stage.disk(server).hold(Some(Keyspace::Records)));
        assert!((10..20).contains(&timeouts_to_fail().await));
        stage.link(CLIENT, "ABC", Link::Cut);
        assert_eq!(timeouts_to_fail().await, 0);
    });
}

#[test]
#[ignore = "second tier"]
fn a_new_owner_gets_most_records_in_runs_and_not_by_their_keys() {
    // Otherwise the new owner fetches all in no time, before the others have begun.
    let pace = |config: &mut ServerConfig| config.repair_bytes_per_s_max = 8 << 10;
    play_with(layout(3, "ABC"), pace, async |stage| {
        let keys = Vec::from_iter((0..600).map(|number| Bytes::from(format!("key {number}"))));
        for key in &keys {
            stage.put('A', key, 3, 3).await.unwrap();
        }
        for server in "ABC".chars() {
            stage.restart(server).await;
        }
        stage.change(layout(4, "ABCD")).await;
        let stored_keys = |server| {
            Vec::from_iter(stage.disk(server).entries(Keyspace::Records).into_iter().map(|(key, _)| key))
        };
        assert_eq!(stored_keys('D').len(), keys.len());
        assert_eq!(stored_keys('D'), stored_keys('A'));
        let read: usize = "ABC".chars().map(|server| stage.disk(server).records_read()).sum();
        assert!(read < keys.len() / 2, "{read}");
    });
}
