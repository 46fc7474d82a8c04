//! Bundles that are caches share the budget of their owners, and front ends evict their keys.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use dkvs_cluster::ServerConfig;
use dkvs_commands::tree::PageLimits;
use dkvs_core::eviction::{Cache, Eviction};
use dkvs_metrics::{Source, Value};
use futures::future::join_all;
use tokio::time::sleep;

use crate::helpers::redis_stage::{Redis, bundle_owners};
use crate::helpers::stage::{Stage, layout, play_with};

const BUDGET: u64 = 100_000;
const VALUE_LEN: usize = 1_000;

/// The limit of a bundle in the stories whose budget is larger than that.
const SMALL_LEN_MAX: usize = 120_000;

/// Enough time for some passes and rounds. It is too little for a turn of the background purge.
const A_WHILE: Duration = Duration::from_secs(4);

/// Database 18 is no cache.
fn caches(bytes_max: u64) -> Eviction {
    Eviction { caches: [100, 101, 16, 17].map(Cache::Database).into(), bytes_max }
}

fn small_bundles() -> PageLimits {
    PageLimits { collection_len_max: SMALL_LEN_MAX, ..PageLimits::default() }
}

fn play(servers: &str, story: impl AsyncFnOnce(&Stage)) {
    play_with(layout(3, servers), |config| config.eviction = caches(BUDGET), story);
}

async fn front_end(stage: &Stage, server: char) -> Redis {
    Redis::at(stage, server, caches(BUDGET), PageLimits::default()).await
}

async fn select(front_end: &Redis, db: u8) -> Redis {
    let mut redis = front_end.another();
    assert_eq!(redis.ask(&format!("SELECT {db}")).await, "+OK");
    redis
}

/// Later keys expire sooner, so a cache that evicts its oldest values would keep the wrong ones.
async fn fill(redis: &mut Redis, keys: impl Iterator<Item = usize>) {
    for key in keys {
        let set = format!("SET {key} {key:0VALUE_LEN$} EX {}", 90_000 - 100 * key);
        assert_eq!(redis.ask(&set).await, "+OK");
    }
}

/// One step that sets these keys, all with the same expiry.
fn set_keys(keys: Range<usize>, len: usize) -> String {
    let set = format!("redis.call('SET', i, string.rep('x', {len}), 'EX', 9000)");
    format!("EVAL \"for i = {}, {} do {set} end return 1\" 0", keys.start, keys.end - 1)
}

/// The keys whose names are numbers.
async fn present(redis: &mut Redis) -> Vec<usize> {
    let mut keys = Vec::from_iter(redis.ask("KEYS *").await.split(' ').filter_map(|word| word.parse().ok()));
    keys.sort_unstable();
    keys
}

async fn info(redis: &mut Redis, name: &str) -> String {
    let info = redis.ask("INFO memory stats").await;
    let fields: BTreeMap<_, _> = info.split(' ').filter_map(|field| field.split_once(':')).collect();
    fields[name].into()
}

async fn figure(redis: &mut Redis, name: &str) -> u64 {
    info(redis, name).await.parse().unwrap()
}

fn metric(stage: &Stage, server: char, name: &str) -> f64 {
    let metrics = stage.server(server).metrics().metrics();
    let metric = metrics.iter().find(|metric| metric.name == name).unwrap();
    let (Value::Gauge(number) | Value::Counter(number)) = metric.value else { panic!("{metric:?}") };
    number
}

#[track_caller]
fn assert_are_first(kept: &[usize], count: Range<usize>) {
    assert!(count.contains(&kept.len()) && kept == Vec::from_iter(0..kept.len()), "{kept:?}");
}

#[test]
#[ignore = "second tier"]
fn a_bundle_keeps_its_keys_without_a_ttl_and_those_that_expire_last() {
    play("ABC", async |stage| {
        let front_end = front_end(stage, 'A').await;
        let mut other = select(&front_end, 18).await;
        fill(&mut other, 300..450).await;
        let mut cache = select(&front_end, 16).await;
        cache.ask("SET lasting v").await;
        fill(&mut cache, 0..300).await;
        sleep(A_WHILE).await;

        let kept = present(&mut cache).await;
        assert_are_first(&kept, 93..96);
        assert_eq!(cache.ask("EXISTS lasting").await, ":1");
        assert_eq!(present(&mut other).await.len(), 150);

        let evicted = 300 - kept.len() as u64;
        assert_eq!(figure(&mut cache, "evicted_keys").await, evicted);
        assert_eq!(figure(&mut cache, "expired_keys").await, 0);
        assert_eq!(metric(stage, 'A', "evicted_keys").to_string(), evicted.to_string());
        let used = figure(&mut cache, "used_memory").await;
        assert!((BUDGET - 1_100..=BUDGET).contains(&used), "{used}");
        assert_eq!(metric(stage, 'B', "eviction_used_bytes").to_string(), used.to_string());
        assert_eq!(figure(&mut cache, "maxmemory").await, BUDGET);
        assert_eq!(info(&mut cache, "maxmemory_policy").await, "volatile-ttl");
    });
}

#[test]
#[ignore = "second tier"]
fn bundles_and_other_caches_share_one_budget_and_one_order() {
    play("ABC", async |stage| {
        let front_end = front_end(stage, 'A').await;
        let mut caches = join_all([16, 101, 17, 100].map(|db| select(&front_end, db))).await;
        for (first, cache) in caches.iter_mut().enumerate() {
            fill(cache, (first..300).step_by(4)).await;
        }
        sleep(3 * A_WHILE).await;
        let mut kept = join_all(caches.iter_mut().map(present)).await.concat();
        kept.sort_unstable();
        // A bundle's keys go a moment after the others, so the last few may change places.
        assert_are_first(&kept[..kept.len() - 2], 83..94);
        assert!(kept.last() < Some(&96), "{kept:?}");
    });
}

#[test]
fn a_bundle_with_a_few_long_values_does_not_cost_another_cache_its_later_keys() {
    play("ABC", async |stage| {
        let front_end = front_end(stage, 'A').await;
        let mut registers = select(&front_end, 101).await;
        fill(&mut registers, 0..60).await;
        let set = "redis.call('SET', i, string.rep('x', i % 199 == 0 and 20000 or 1), 'EX', 1000 + i)";
        let script = format!("EVAL \"for i = 1, 600 do {set} end return 1\" 0");
        assert_eq!(select(&front_end, 16).await.ask(&script).await, ":1");
        sleep(3 * A_WHILE).await;
        assert_eq!(present(&mut registers).await.len(), 60);
        assert!(figure(&mut registers, "used_memory").await <= BUDGET);
    });
}

#[test]
fn a_bundle_that_nobody_writes_gives_way_to_later_values_also_without_its_first_owner() {
    play("ABC", async |stage| {
        let owners = Vec::from_iter(bundle_owners(&stage.register_client(), 16).chars());
        let front_end = front_end(stage, owners[1]).await;
        let mut bundle = select(&front_end, 16).await;
        fill(&mut bundle, 60..140).await;
        stage.kill(owners[0]);
        sleep(2 * A_WHILE).await;
        let mut registers = select(&front_end, 101).await;
        fill(&mut registers, 0..60).await;
        sleep(A_WHILE).await;
        assert_are_first(&[present(&mut registers).await, present(&mut bundle).await].concat(), 85..96);
    });
}

#[test]
fn a_bundle_that_nobody_writes_gives_way_also_if_no_owner_has_a_front_end() {
    play("ABCD", async |stage| {
        let client = stage.register_client();
        let owners = bundle_owners(&client, 16);
        let front_end = front_end(stage, ('A'..='D').find(|server| !owners.contains(*server)).unwrap()).await;
        let mut bundle = select(&front_end, 16).await;
        fill(&mut bundle, 60..140).await;
        sleep(A_WHILE).await;
        fill(&mut select(&front_end, 101).await, 0..60).await;
        sleep(A_WHILE).await;
        let kept = client.driver().key_counts(client.driver().bundle_owners(16)[0]).await.unwrap().of(16);
        assert!(kept < 70, "{kept} of 80 keys are left");
    });
}

#[test]
fn keys_with_the_same_expiry_go_only_as_far_as_needed_and_count_with_their_pages() {
    for (count, len) in [(300, VALUE_LEN), (30, 10 * VALUE_LEN)] {
        play("ABC", async |stage| {
            let front_ends = join_all(['A', 'B', 'C'].map(|server| front_end(stage, server))).await;
            let mut cache = select(&front_ends[0], 16).await;
            assert_eq!(cache.ask(&set_keys(0..count, len)).await, ":1");
            sleep(A_WHILE).await;
            let used = figure(&mut cache, "used_memory").await;
            assert!((BUDGET - len as u64 * 11 / 10..=BUDGET).contains(&used), "{len}: {used}");
        });
    }
}

#[test]
#[ignore = "second tier"]
fn steady_writes_through_a_server_that_is_no_owner_do_not_outrun_eviction() {
    const STEP_KEYS: usize = 2_000;
    const STEP_LEN: u64 = 120_000;
    play("ABCD", async |stage| {
        let owners = bundle_owners(&stage.register_client(), 16);
        let stranger = ('A'..='D').find(|server| !owners.contains(*server)).unwrap();
        let mut cache = select(&front_end(stage, stranger).await, 16).await;
        for step in 0..10 {
            assert_eq!(cache.ask(&set_keys(step * STEP_KEYS..(step + 1) * STEP_KEYS, 1)).await, ":1");
            let used = figure(&mut cache, "used_memory").await;
            assert!((BUDGET / 2..BUDGET + STEP_LEN).contains(&used), "{step}: {used}");
        }
    });
}

#[test]
fn a_server_that_is_no_owner_evicts_for_the_budget_of_the_owners() {
    play("ABCD", async |stage| {
        let owners = bundle_owners(&stage.register_client(), 16);
        let stranger = ('A'..='D').find(|server| !owners.contains(*server)).unwrap();
        let front_end = front_end(stage, stranger).await;
        // Three of the four servers own it, so at least two owners of the first bundle do.
        assert_eq!(select(&front_end, 17).await.ask("SETRANGE lasting 49999 x").await, ":50000");
        let mut cache = select(&front_end, 16).await;
        fill(&mut cache, 0..80).await;
        for count in 1..=10 {
            cache.ask(&format!("SET tick{count} v")).await;
            sleep(A_WHILE / 20).await;
        }
        assert_are_first(&present(&mut cache).await, 44..48);
    });
}

#[test]
fn an_eviction_is_a_write_for_watch() {
    play("ABC", async |stage| {
        let front_end = front_end(stage, 'A').await;
        let mut cache = select(&front_end, 16).await;
        fill(&mut cache, [0, 200].into_iter()).await;
        let mut watchers = Vec::new();
        for key in [0, 200] {
            let mut watcher = select(&front_end, 16).await;
            assert_eq!(watcher.ask(&format!("WATCH {key} absent")).await, "+OK");
            assert_eq!(watcher.ask_each(&["MULTI", "INCR runs"].map(String::from)).await, ["+OK", "+QUEUED"]);
            watchers.push(watcher);
        }
        fill(&mut cache, 1..150).await;
        sleep(A_WHILE).await;
        assert_eq!(watchers[0].ask("EXEC").await, "*1 :1");
        assert_eq!(watchers[1].ask("EXEC").await, "*-1");
    });
}

#[test]
fn keys_without_a_ttl_that_exceed_the_budget_raise_the_metric_until_they_are_deleted() {
    play("ABC", async |stage| {
        let mut cache = select(&front_end(stage, 'A').await, 16).await;
        fill(&mut cache, 0..20).await;
        assert_eq!(cache.ask("SETRANGE lasting 149999 x").await, ":150000");
        sleep(A_WHILE).await;
        assert_eq!(cache.ask("KEYS *").await, "*1 $7 lasting");
        assert!(metric(stage, 'B', "eviction_stuck") > 0.0);
        cache.ask("DEL lasting").await;
        sleep(A_WHILE).await;
        assert!(metric(stage, 'B', "eviction_stuck") < 1.0);
    });
}

#[test]
#[ignore = "second tier"]
fn a_cache_evicts_at_the_limit_of_its_bundle_and_another_bundle_refuses() {
    let settings = |config: &mut ServerConfig| {
        config.eviction = caches(100 * BUDGET);
        config.page_limits = small_bundles();
    };
    play_with(layout(3, "ABC"), settings, async |stage| {
        let front_end = Redis::at(stage, 'A', caches(100 * BUDGET), small_bundles()).await;
        let mut cache = select(&front_end, 16).await;
        for first in (0..300).step_by(20) {
            fill(&mut cache, first..first + 20).await;
            sleep(A_WHILE / 4).await;
        }
        assert_eq!(figure(&mut cache, "maxmemory").await, 80_000);
        assert!((78_000..=80_000).contains(&figure(&mut cache, "used_memory").await));
        assert_eq!(stage.health('A'), "ok");

        let mut other = select(&front_end, 18).await;
        fill(&mut other, 0..70).await;
        assert_eq!(cache.ask("SETRANGE long 69999 x").await, ":70000");
        assert!(other.ask("SETRANGE long 69999 x").await.starts_with("-OOM"));
        // Nothing with a TTL is left to make room for this one.
        assert!(cache.ask("SETRANGE second 69999 x").await.starts_with("-OOM"));
    });
}

#[test]
fn database_0_is_a_cache_where_it_is_a_bundle() {
    fn only_db0() -> Eviction {
        Eviction { caches: vec![Cache::Database(0)], bytes_max: BUDGET }
    }
    fn settings(config: &mut ServerConfig) {
        config.eviction = only_db0();
        config.has_old_numbers = false;
    }
    play_with(layout(3, "ABC"), settings, async |stage| {
        sleep(A_WHILE).await;
        let mut cache = Redis::at(stage, 'A', only_db0(), PageLimits::default()).await;
        fill(&mut cache, 0..200).await;
        sleep(A_WHILE).await;
        assert_are_first(&present(&mut cache).await, 93..96);
        assert_eq!(figure(&mut cache, "maxmemory").await, BUDGET);
    });
}

#[test]
fn a_bundle_that_is_no_cache_shows_its_limit_and_its_size_also_in_an_outage() {
    play_with(
        layout(3, "ABC"),
        |_| {},
        async |stage| {
            let front_end = Redis::at(stage, 'A', Eviction::default(), small_bundles()).await;
            let mut bundle = select(&front_end, 16).await;
            assert_eq!(figure(&mut bundle, "used_memory").await, 0);
            bundle.ask("SET key value").await;
            assert_eq!(figure(&mut bundle, "used_memory").await, 19 + 3 + 5);
            assert_eq!(figure(&mut bundle, "maxmemory").await, SMALL_LEN_MAX as u64);
            assert_eq!(bundle.ask("CONFIG GET maxmemory").await, "*2 $9 maxmemory $6 120000");
            assert_eq!(info(&mut bundle, "maxmemory_policy").await, "noeviction");
            assert_eq!(figure(&mut select(&front_end, 101).await, "maxmemory").await, 0);

            stage.kill('B');
            stage.kill('C');
            assert_eq!(figure(&mut bundle, "used_memory").await, 19 + 3 + 5);
        },
    );
}
