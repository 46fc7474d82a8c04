//! Reads from a front end's cache (docs/internals/decisions/0042).

use std::time::Duration;

use bytes::Bytes;
use dkvs::register::Collection;
use dkvs::{Client, Operation};
use dkvs_driver::read::cache::ReadCacheConfig;
use dkvs_proto::page::Descriptor;
use dkvs_testkit::network::Link;
use tokio::time::{Instant, sleep, sleep_until};

use crate::helpers::redis_stage::Redis;
use crate::helpers::register_stage::play;
use crate::helpers::stage::{CLIENT, Stage, layout, name};

/// Asks until the cache has answered more often than a new connection needs to trust the length of its replies.
async fn warm(redis: &mut Redis, client: &Client, command: &str, reply: &str) {
    let before = client.driver().read_cache_hits();
    for _ in 0..60 {
        assert_eq!(redis.ask(command).await, reply, "{command}");
    }
    assert!(client.driver().read_cache_hits() > before + 20, "{command} is not cached");
}

/// Plays a story with a quorum key, with a register and in a bundle.
fn play_all(story: impl AsyncFn(&Stage, &Client, &mut Redis)) {
    play_in(&[100, 101, 16], story);
}

/// Plays a story with the kinds of keys that are cached. A bundle's writer needs no cache.
fn play_cached(story: impl AsyncFn(&Stage, &Client, &mut Redis)) {
    play_in(&[100, 101], story);
}

/// In each of these databases, `k` has one byte. Outside a bundle it is cached.
fn play_in(databases: &[u8], story: impl AsyncFn(&Stage, &Client, &mut Redis)) {
    for db in databases {
        play(layout(3, "ABC"), async |stage, client| {
            let mut redis = Redis::start(&client).await;
            redis.ask(&format!("SELECT {db}")).await;
            assert_eq!(redis.ask("SET k a").await, "+OK");
            if *db != 16 {
                warm(&mut redis, &client, "GET k", "$1 a").await;
            }
            story(stage, &client, &mut redis).await;
        });
    }
}

#[test]
fn a_pipeline_of_hits_takes_one_barrier_to_each_of_two_owners() {
    play_cached(async |stage, client, redis| {
        let reads = Vec::from_iter((0..100).map(|number| format!("STRLEN absent{number}")));
        redis.ask_each(&reads).await;
        let hits = client.driver().read_cache_hits();
        let bytes = stage.network.sent().bytes;
        assert_eq!(redis.ask_each(&reads).await, [":0"; 100]);
        assert_eq!(client.driver().read_cache_hits() - hits, 100);
        assert!(stage.network.sent().bytes - bytes < 1_000);
    });
}

#[test]
fn hits_keep_their_order_with_the_writes_of_their_pipeline() {
    play_all(async |_, _, redis| {
        let commands =
            ["STRLEN k", "STRLEN k", "SET k bb", "STRLEN k", "DEL k", "STRLEN k"].map(String::from);
        assert_eq!(redis.ask_each(&commands).await, [":1", ":1", "+OK", ":2", ":1", ":0"]);
    });
}

#[test]
fn a_stale_hit_is_read_again_before_a_later_write() {
    play_all(async |_, _, redis| {
        redis.ask("SET k bb").await;
        let commands = ["STRLEN k", "STRLEN k", "SET k ccc", "STRLEN k"].map(String::from);
        assert_eq!(redis.ask_each(&commands).await, [":2", ":2", "+OK", ":3"]);
    });
}

#[test]
fn a_batch_mixes_hits_with_stale_and_new_keys() {
    play_cached(async |_, client, redis| {
        warm(redis, client, "MGET k other", "*2 $1 a $-1").await;
        redis.ask("MSET other b new c").await;
        assert_eq!(redis.ask("MGET new k other").await, "*3 $1 c $1 a $1 b");
    });
}

#[test]
fn a_cached_value_expires() {
    play_cached(async |_, client, redis| {
        redis.ask("SET k b PX 1000").await;
        let written = Instant::now();
        warm(redis, client, "GET k", "$1 b").await;
        sleep_until(written + Duration::from_millis(1_002)).await;
        assert_eq!(redis.ask("GET k").await, "$-1");
    });
}

#[test]
fn a_hit_needs_a_quorum_and_no_particular_owner() {
    play_cached(async |stage, _, redis| {
        stage.link(CLIENT, "B", Link::Cut);
        let began = Instant::now();
        assert_eq!(redis.ask("GET k").await, "$1 a");
        assert!(began.elapsed() < Duration::from_millis(100), "{:?}", began.elapsed());
        stage.kill('B');
        stage.kill('C');
        assert!(redis.ask("GET k").await.starts_with('-'));
    });
}

#[test]
#[ignore = "second tier"]
fn few_reads_of_a_key_that_changes_all_the_time_take_two_round_trips() {
    play_all(async |_, _, redis| {
        let mut times = Vec::new();
        for number in 100..260 {
            redis.ask(&format!("SET k {number}")).await;
            // The third owner gets the write too.
            sleep(Duration::from_millis(20)).await;
            let began = Instant::now();
            assert_eq!(redis.ask("GET k").await, format!("$3 {number}"));
            times.push(began.elapsed());
        }
        let round_trip = *times.iter().min().unwrap();
        assert!(times.iter().filter(|time| **time >= 2 * round_trip).count() <= 16, "{times:?}");
    });
}

#[test]
fn the_fields_of_a_large_hash_share_an_entry() {
    play(layout(3, "ABC"), async |_, client| {
        let field = |number: u32| (Bytes::from(number.to_string()), Bytes::from("old"));
        client
            .register(1, "h")
            .set_collection(&Collection::Hash((0..2_000).map(field).collect()))
            .await
            .unwrap();
        let mut redis = Redis::start(&client).await;
        redis.ask("SELECT 101").await;
        warm(&mut redis, &client, "HGET h 7", "$3 old").await;
        let hits = client.driver().read_cache_hits();
        assert_eq!(redis.ask("HLEN h").await, ":2000");
        assert_eq!(client.driver().read_cache_hits(), hits + 1);
        redis.ask("HSET h 7 new").await;
        warm(&mut redis, &client, "HGET h 7", "$3 new").await;
        for refused in ["GET h", "LLEN h"].repeat(5) {
            assert!(redis.ask(refused).await.starts_with("-WRONGTYPE"));
        }
        let hits = client.driver().read_cache_hits();
        assert_eq!(redis.ask("HGET h 7").await, "$3 new");
        assert_eq!(
            client.driver().read_cache_hits(),
            hits + 1,
            "commands that need an owner leave the entry alone"
        );
    });
}

#[test]
fn a_few_misses_cache_all_pages_of_a_modest_collection() {
    play(layout(3, "ABC"), async |_, client| {
        let field = |number: u32| (Bytes::from(number.to_string()), Bytes::from("old"));
        let hash = Collection::Hash((0..4_000).map(field).collect());
        client.register(1, "h").set_collection(&hash).await.unwrap();
        let mut redis = Redis::start(&client).await;
        redis.ask("SELECT 101").await;
        for number in 0..200 {
            assert_eq!(redis.ask(&format!("HGET h {number}")).await, "$3 old");
        }
        assert!(client.driver().read_cache_hits() > 175, "{} hits", client.driver().read_cache_hits());
    });
}

#[test]
fn an_entry_serves_no_read_with_a_larger_quorum() {
    play(layout(3, "ABC"), async |stage, client| {
        let mut redis = Redis::for_quorum_keys(&client).await;
        warm(&mut redis, &client, "GET k", "$-1").await;
        stage.kill('C');
        assert!(client.get("k").r(3).await.is_err());
    });
}

#[test]
fn the_cache_stays_within_its_budget() {
    play(layout(3, "ABC"), async |_, client| {
        client.refresh().await.unwrap();
        client.driver().enable_read_cache(ReadCacheConfig { len_max: 20_000, is_eager: false });
        for keys in [0..200, 200..400] {
            client.get_many(keys.map(|number| number.to_string())).await;
        }
        let level = client.levels().into_iter().find(|level| level.name == "read_cache_bytes").unwrap();
        assert!((10_000..=20_000).contains(&level.now), "{level:?}");
    });
}

#[test]
fn hits_count_as_requests_of_their_owners() {
    play(layout(3, "ABC"), async |_, client| {
        let mut redis = Redis::for_quorum_keys(&client).await;
        redis.ask("SET k a").await;
        warm(&mut redis, &client, "GET k", "$1 a").await;
        let mut reports = Vec::new();
        for server in "ABC".chars() {
            reports.extend(client.status(&name(server)).await.unwrap().requests);
        }
        for operation in [Operation::Read, Operation::Check] {
            let counts =
                reports.iter().filter(|report| report.operation == operation).map(|report| report.ok);
            assert_eq!(counts.sum::<u64>(), 60, "{operation:?}");
        }
    });
}

#[test]
fn stale_hits_of_one_key_share_the_barriers_of_their_second_try() {
    play_cached(async |stage, client, redis| {
        client.put("k", "bb").await.unwrap();
        client.register(1, "k").set("bb").await.unwrap();
        let before = stage.network.sent().messages;
        assert_eq!(redis.ask_each(&vec!["STRLEN k".into(); 100]).await, [":2"; 100]);
        let messages = stage.network.sent().messages - before;
        assert!(messages < 100, "{messages} messages");
    });
}

#[test]
#[ignore = "second tier"]
fn commands_that_cannot_use_their_entry_do_not_pause_the_cache() {
    play(layout(3, "ABC"), async |_, client| {
        let mut redis = Redis::start(&client).await;
        redis.ask("SELECT 101").await;
        for number in 0..100 {
            redis.ask(&format!("SET k{number} a")).await;
        }
        let refused = Vec::from_iter((0..100).map(|number| format!("LLEN k{number}")));
        for _ in 0..170 {
            redis.ask_each(&refused).await;
        }
        warm(&mut redis, &client, "GET k0", "$1 a").await;
    });
}

#[test]
fn a_script_waits_for_the_reads_before_it_and_later_reads_for_the_script() {
    play_in(&[16], async |_, _, redis| {
        redis.ask("SET k bb").await;
        let commands = ["STRLEN k", "EVAL redis.call([[set]],[[k]],333) 0", "STRLEN k"].map(String::from);
        assert_eq!(redis.ask_each(&commands).await, [":2", "$-1", ":3"]);
    });
}

#[test]
fn a_read_of_an_expired_key_in_a_bundle_deletes_it() {
    play_in(&[16], async |_, client, redis| {
        redis.ask("SET k b PX 1000").await;
        let written = Instant::now();
        assert_eq!(redis.ask("GET k").await, "$1 b");
        sleep_until(written + Duration::from_millis(1_002)).await;
        assert_eq!(redis.ask("GET k").await, "$-1");
        let bundle = client.driver().bundle(16).open().await.unwrap().slot.value.unwrap();
        assert_eq!(Descriptor::of(&bundle).unwrap().key_count(), 0);
    });
}

#[test]
fn the_cache_works_while_all_servers_are_slow() {
    play_cached(async |stage, client, redis| {
        stage.link(CLIENT, "ABC", Link::Slow(Duration::from_millis(8)));
        let reads = Vec::from_iter((0..20).map(|number| format!("STRLEN absent{number}")));
        for _ in 0..20 {
            redis.ask("GET k").await;
        }
        let hits = client.driver().read_cache_hits();
        for _ in 0..50 {
            redis.ask_each(&reads).await;
        }
        assert!(
            client.driver().read_cache_hits() - hits > 900,
            "{} hits",
            client.driver().read_cache_hits() - hits
        );
    });
}

#[test]
fn a_read_at_the_writer_of_a_bundle_needs_a_quorum() {
    play_in(&[16], async |stage, _, redis| {
        stage.kill('B');
        assert_eq!(redis.ask("GET k").await, "$1 a");
        stage.kill('C');
        assert_eq!(redis.ask("GET k").await, "", "an outage closes the connection");
    });
}
