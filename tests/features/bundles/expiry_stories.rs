//! Front ends remove the expired keys of a bundle as fast as they come.

use std::time::Duration;

use dkvs::Client;
use dkvs_cluster::ServerConfig;
use dkvs_commands::tree::PageLimits;
use dkvs_testkit::network::Link;
use tokio::time::sleep;

use crate::helpers::redis_stage::{Redis, bundle_owners, give_inbox};
use crate::helpers::register_stage::{play, play_with_each_writer};
use crate::helpers::stage::{Stage, layout, play_with};

/// Enough time for a short TTL and its grace, or for some purges. It is too little for a patrol.
const SECOND: Duration = Duration::from_secs(1);

const BUNDLE_LEN_MAX: usize = 128 << 10;
const FULL: &str = "-OOM this database is full";

async fn open_bundle(client: &Client) -> Redis {
    let limits = PageLimits { collection_len_max: BUNDLE_LEN_MAX, ..PageLimits::default() };
    let mut redis = Redis::with_page_limits(client, limits).await;
    assert_eq!(redis.ask("SELECT 16").await, "+OK");
    redis
}

/// One step that sets so many keys.
fn set_keys(prefix: &str, count: usize, len: usize, ttl_ms: u64) -> String {
    let set = format!("redis.call('SET', '{prefix}' .. i, string.rep('x', {len}), 'PX', {ttl_ms})");
    format!("EVAL \"for i = 1, {count} do {set} end return 1\" 0")
}

/// Also the keys that have expired. Asking for them purges none.
async fn stored_keys(client: &Client) -> u64 {
    client.driver().key_counts(client.driver().bundle_owners(16)[0]).await.unwrap().of(16)
}

fn play_with_small_bundles(story: impl AsyncFnOnce(&Stage)) {
    let small = |config: &mut ServerConfig| config.page_limits.collection_len_max = BUNDLE_LEN_MAX;
    play_with(layout(1, "A"), small, story);
}

#[test]
fn a_write_removes_twice_as_many_expired_keys_or_bytes_as_it_adds() {
    for (count, len) in [(700, 1), (4, 300_000)] {
        play(layout(1, "A"), async |_, client| {
            let mut redis = Redis::start(&client).await;
            redis.ask("SELECT 16").await;
            assert_eq!(redis.ask(&set_keys("old", 2 * count, len, 100)).await, ":1");
            sleep(SECOND).await;
            assert_eq!(redis.ask(&set_keys("new", count, len, 60_000)).await, ":1");
            sleep(SECOND).await;
            assert_eq!(stored_keys(&client).await, count as u64);
        });
    }
}

#[test]
fn only_live_keys_make_the_proposer_refuse_a_write() {
    play_with_small_bundles(async |stage| {
        let mut redis = open_bundle(&stage.register_client()).await;
        assert_eq!(redis.ask(&set_keys("old", 2_000, 1, 100)).await, ":1");
        sleep(SECOND).await;
        assert_eq!(redis.ask("SETRANGE long 125000 x").await, ":125001");
        let refused = redis.ask("SETRANGE other 10000 x").await;
        assert!(refused.starts_with(FULL), "{refused}");
    });
}

#[test]
fn a_push_into_the_reserve_waits_for_a_purge_and_keeps_its_place_in_the_pipeline() {
    play_with_small_bundles(async |stage| {
        let mut redis = open_bundle(&stage.register_client()).await;
        assert_eq!(redis.ask(&set_keys("old", 1, 125_000, 100)).await, ":1");
        let refused = redis.ask("RPUSH list a").await;
        assert!(refused.starts_with(FULL), "{refused}");
        sleep(SECOND).await;
        let commands = ["LLEN list", "RPUSH list a", "LLEN list", "RPUSH list b"].map(String::from);
        assert_eq!(redis.ask_each(&commands).await, [":0", ":1", ":1", ":2"]);
    });
}

#[test]
fn a_refusal_stands_if_the_disk_is_too_full_for_a_purge() {
    play_with_small_bundles(async |stage| {
        let client = stage.register_client();
        let mut redis = open_bundle(&client).await;
        assert_eq!(redis.ask(&set_keys("old", 1_200, 48, 3_000)).await, ":1");
        stage.disk('A').set_free_bytes(0);
        // The server notices its full disk before the keys expire.
        sleep(5 * SECOND).await;
        let replies = redis.ask_each(&["RPUSH list a", "EXISTS old1"].map(String::from)).await;
        assert!(replies[0].starts_with(FULL) && replies[1] == ":0", "{replies:?}");
        assert_eq!(stored_keys(&client).await, 1_200);
    });
}

#[test]
fn an_untouched_bundle_is_purged_within_seconds_whichever_server_has_the_only_front_end() {
    for server in ['A', 'B', 'C'] {
        play_with(layout(2, "ABC"), give_inbox, async |stage| {
            sleep(2 * SECOND).await;
            let mut redis = Redis::with_inbox(stage, server, Duration::ZERO).await;
            redis.ask("SELECT 16").await;
            assert_eq!(redis.ask("SET lasting v").await, "+OK");
            assert_eq!(redis.ask(&set_keys("old", 1_100, 1, 100)).await, ":1");
            sleep(6 * SECOND).await;
            assert_eq!(stored_keys(&stage.register_client()).await, 1, "{server}");
        });
    }
}

#[test]
fn the_writer_purges_a_bundle_and_the_next_one_takes_that_over() {
    play_with(layout(3, "ABC"), give_inbox, async |stage| {
        sleep(2 * SECOND).await;
        let client = stage.register_client();
        let owners = Vec::from_iter(bundle_owners(&client, 16).chars());
        let mut first = Redis::with_inbox(stage, owners[0], Duration::ZERO).await;
        let mut second = Redis::with_inbox(stage, owners[1], Duration::ZERO).await;
        first.ask("SELECT 16").await;
        assert_eq!(first.ask("SET lasting v").await, "+OK");
        second.ask("SELECT 16").await;
        // Each front end counts the keys that it has purged itself.
        for (is_first_up, expected) in [(true, "expired_keys:0 "), (false, "expired_keys:1 ")] {
            if !is_first_up {
                stage.link(owners[0].to_ascii_lowercase(), "ABC", Link::Cut);
                stage.kill(owners[0]);
            }
            assert_eq!(second.ask("SET timer due PX 4000").await, "+OK");
            sleep(11 * SECOND).await;
            let info = second.ask("INFO stats").await;
            assert!(info.contains(expected), "{info}");
        }
    });
}

#[test]
fn info_counts_the_keys_with_an_expiry_at_the_writer_and_elsewhere() {
    play_with_each_writer(async |_, mut near, mut far| {
        for (command, expected) in [
            ("MSET a 1 b 1 c 1", "db16:keys=3,expires=0,"),
            ("EXPIRE a 900", "db16:keys=3,expires=1,"),
            ("SET d 1 EX 900", "db16:keys=4,expires=2,"),
            ("PERSIST a", "db16:keys=4,expires=1,"),
            ("PEXPIRE d 1", "db16:keys=3,expires=0,"),
        ] {
            far.ask(command).await;
            sleep(5 * SECOND).await;
            let info = near.ask("INFO keyspace").await;
            assert!(info.contains(expected), "{command}: {info}");
        }
    });
}
