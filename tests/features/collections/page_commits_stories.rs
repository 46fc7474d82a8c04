//! Scripts on large collections, with the page cache of a front end (docs/internals/decisions/0041).

use dkvs::Client;
use dkvs::register::Collection;
use tokio::time::sleep;

use crate::helpers::redis_stage::Redis;
use crate::helpers::register_stage::play;
use crate::helpers::stage::{LONG, Stage, layout, play_with};

fn script(source: &str) -> String {
    format!("EVAL \"local k = KEYS[1] {source}\" 1 k")
}

/// A list with ten elements in a page.
fn list(len: usize) -> Collection {
    Collection::List((0..len).map(|number| format!("{number:096}").into()).collect())
}

async fn front_end_with_list(client: &Client, len: usize) -> Redis {
    client.register(1, "k").set_collection(&list(len)).await.unwrap();
    let mut redis = Redis::start(client).await;
    redis.ask("SELECT 101").await;
    redis
}

#[test]
fn a_second_search_fetches_only_what_has_changed() {
    play(layout(1, "A"), async |stage, client| {
        let mut redis = front_end_with_list(&client, 10_000).await;
        let search = script("return redis.call('LREM', k, 0, 'new')");
        assert_eq!(redis.ask(&search).await, ":0");
        redis.ask("RPUSH k new").await;
        let before = stage.network.sent().bytes;
        assert_eq!(redis.ask(&search).await, ":1");
        let sent = stage.network.sent().bytes - before;
        assert!(sent < 100_000, "{sent} bytes for a list of a million");
    });
}

#[test]
fn a_loop_that_the_false_replies_after_a_page_miss_would_never_end_counts_once() {
    play(layout(3, "ABC"), async |_, client| {
        let mut redis = front_end_with_list(&client, 500).await;
        let drain =
            "local n = 0 while redis.call('LLEN', k) > 200 do redis.call('LPOP', k) n = n + 1 end return n";
        assert_eq!(redis.ask(&script(drain)).await, ":300");
        assert_eq!(redis.ask(&script("return redis.call('LINDEX', k, 99) + 0")).await, ":399");
    });
}

#[test]
fn a_script_that_spins_after_a_page_miss_has_all_its_steps_in_the_run_that_counts() {
    play(layout(1, "A"), async |_, client| {
        let mut redis = front_end_with_list(&client, 500).await;
        let count = "local step = tonumber(redis.call('LINDEX', k, 2)) or 0 \
                     local n = 0 while n < 100000 do n = n + step end return n";
        assert_eq!(redis.ask(&script(count)).await, ":100000");
    });
}

#[test]
fn cached_pages_of_a_tree_that_was_swept_away_do_not_come_back() {
    play(layout(3, "ABC"), async |_, client| {
        let mut redis = front_end_with_list(&client, 500).await;
        let push = script("return redis.call('RPUSH', k, 'a')");
        for len in 501..505 {
            assert_eq!(redis.ask(&push).await, format!(":{len}"));
        }
        client.register(1, "k").set_collection(&list(100)).await.unwrap();
        sleep(LONG).await;
        assert_eq!(redis.ask(&push).await, ":101");
    });
}

/// The list gets pages on the way up, and loses them on the way down.
async fn fill_and_drain(stage: &Stage) {
    let mut redis = front_end_with_list(&stage.register_client(), 1).await;
    for number in 1..60 {
        let push = script(&format!("return redis.call('RPUSH', k, '{number:096}')"));
        assert_eq!(redis.ask(&push).await, format!(":{}", number + 1));
    }
    for number in 0..60 {
        assert_eq!(redis.ask(&script("return redis.call('LPOP', k) + 0")).await, format!(":{number}"));
    }
}

#[test]
fn scripts_go_on_when_the_proposer_flattens_their_tree() {
    play_with(layout(3, "ABC"), |config| config.page_limits.flat_len_max = 16 << 10, fill_and_drain);
}
