//! A browser shows each key and each element once, and no page costs more because the data is large.

use bytes::Bytes;
use dkvs::{Error, Partition};
use dkvs_browse::{Browser, Contents, KeyKind, Names, Paging, Search, Space};
use dkvs_testkit::network::Link;
use futures::TryStreamExt;
use futures::future::try_join_all;
use tokio::time::sleep;

use crate::helpers::redis_stage::Redis;
use crate::helpers::register_stage::play;
use crate::helpers::stage::{LONG, Stage, layout};

fn with_prefix(prefix: &Bytes) -> Search<'_> {
    Search { names: Names::Prefix(prefix), kind: None }
}

/// All keys with the prefix, sorted.
async fn list(browser: &Browser, prefix: &'static str, limit: usize) -> Vec<Bytes> {
    let mut keys = Vec::new();
    let mut cursor = None;
    loop {
        let page = browser.search(with_prefix(&prefix.into()), cursor.as_deref(), limit).await.unwrap();
        assert!(page.keys.len() <= limit);
        keys.extend(page.keys.into_iter().map(|summary| summary.key));
        cursor = page.next;
        if cursor.is_none() {
            keys.sort();
            return keys;
        }
    }
}

/// For each page of a key, the first cell of each row.
async fn pages(browser: &Browser, key: &'static str, limit: usize) -> Vec<Vec<Bytes>> {
    let mut pages = Vec::new();
    let mut cursor = None;
    loop {
        let paging = Paging { cursor: cursor.as_deref(), limit, reverse: false, element: None };
        let page = browser.open_page(key.into(), paging).await.unwrap().unwrap();
        pages.push(match page.contents {
            Contents::Elements(rows) => rows.iter().map(|row| row[0].clone()).collect(),
            Contents::Items(items) => items.into_iter().map(|(sort_key, _)| sort_key).collect(),
            Contents::Stream(stream) => {
                stream.entries.iter().map(|entry| entry.fields[0][0].clone()).collect()
            }
            Contents::Values(_) | Contents::Lock(_) => panic!("{key} has no rows"),
        });
        cursor = page.next;
        if cursor.is_none() {
            return pages;
        }
    }
}

fn numbers(count: usize) -> Vec<Bytes> {
    (0..count).map(|number| number.to_string().into()).collect()
}

fn sorted(mut keys: Vec<Bytes>) -> Vec<Bytes> {
    keys.sort();
    keys
}

fn records_read(stage: &Stage) -> usize {
    "ABC".chars().map(|server| stage.disk(server).records_read()).sum()
}

/// Runs a Lua call for each `i` below `count`.
async fn repeat(redis: &mut Redis, key: &str, count: usize, call: &str) {
    let script = format!("EVAL \"for i = 0, {count} - 1 do redis.call({call}) end return 1\" 1 {key}");
    assert_eq!(redis.ask(&script).await, ":1");
}

#[test]
#[ignore = "second tier"]
fn each_key_with_the_prefix_is_on_one_page_also_with_a_server_down() {
    play(layout(3, "ABCD"), async |stage, client| {
        // Some share a partition, so that pages end within it.
        let neighbors = (0..).map(|number| format!("1:{number}"));
        let neighbors =
            neighbors.filter(|key| Partition::of_key(key.as_bytes()) == Partition::new(7)).take(3);
        let keys = sorted(numbers(25).into_iter().chain(neighbors.map(Bytes::from)).collect());
        let mut redis = Redis::start(&client).await;
        redis.ask("SELECT 16").await;
        for key in &keys {
            client.put(key, "v").await.unwrap();
            client.register(1, key).set("v").await.unwrap();
            client.items(key).put_many([("a", "v"), ("b", "v")]).await;
            redis.ask(&format!("SET {} v", key.escape_ascii())).await;
        }
        stage.kill('B');
        let ones = Vec::from_iter(keys.iter().filter(|key| key.starts_with(b"1")).cloned());
        for space in [Space::Keys, Space::Items, Space::Database(1), Space::Database(16)] {
            let browser = Browser::new(&client, space);
            for limit in [1, 7, 200] {
                assert_eq!(list(&browser, "", limit).await, keys, "{space:?}");
                assert_eq!(list(&browser, "1", limit).await, ones, "{space:?}");
            }
            assert_eq!(sorted(browser.names().try_collect().await.unwrap()), keys);
            let exact = browser.search(with_prefix(&"1".into()), None, 1).await.unwrap();
            assert_eq!((&exact.keys[0].key[..], exact.scanned), (&b"1"[..], 0));
            assert!(matches!(
                browser.search(with_prefix(&Bytes::new()), Some("AAAx"), 1).await,
                Err(Error::Usage(_))
            ));
        }
    });
}

#[test]
fn a_list_of_partition_keys_skips_their_items_and_those_that_are_deleted() {
    play(layout(3, "ABC"), async |stage, client| {
        client.items("large").put_many(numbers(3_000).into_iter().map(|key| (key, "v"))).await;
        client.items("small").put("a", "v").await.unwrap();
        client.items("gone").put("a", "v").await.unwrap();
        sleep(LONG).await;
        stage.link('A', "BC", Link::Cut);
        stage.kill('A');
        client.items("gone").delete("a").await.unwrap();
        stage.restart('A').await;

        let before = records_read(stage);
        let keys = Browser::new(&client, Space::Items).names().try_collect().await.unwrap();
        assert_eq!(sorted(keys), ["large", "small"]);
        assert!(records_read(stage) - before < 2_000, "{}", records_read(stage) - before);
        let large =
            dkvs_browse::Browser::new(&client, Space::Items).summary("large".into()).await.unwrap().unwrap();
        assert_eq!((large.count, large.has_more), (Some(100), true));
    });
}

#[test]
fn the_pages_of_a_collection_have_each_element_once() {
    play(layout(3, "ABC"), async |_, client| {
        let mut redis = Redis::start(&client).await;
        for db in [1, 16] {
            redis.ask(&format!("SELECT {}", dkvs_core::numbering::number_of_stored(db))).await;
            let browser = Browser::new(&client, Space::Database(db));
            for (key, call) in [
                ("hash", "'HSET', KEYS[1], i, ('v'):rep(200)"),
                ("set", "'SADD', KEYS[1], i"),
                ("list", "'RPUSH', KEYS[1], ('v'):rep(200)"),
                ("zset", "'ZADD', KEYS[1], i, i"),
                ("stream", "'XADD', KEYS[1], '*', i, ('v'):rep(200)"),
            ] {
                repeat(&mut redis, key, 200, call).await;
                let summary = browser.summary(key.into()).await.unwrap().unwrap();
                assert_eq!((summary.kind.name(), summary.count), (key, Some(200)));
                for limit in [50, 199] {
                    let pages = pages(&browser, key, limit).await;
                    assert_eq!(pages.len(), 200_usize.div_ceil(limit), "{key} in {db}");
                    if matches!(summary.kind, KeyKind::Hash | KeyKind::Set) {
                        assert_eq!(sorted(pages.concat()), sorted(numbers(200)));
                    } else {
                        assert_eq!(pages.concat(), numbers(200), "{key} in {db}");
                    }
                }
                let paging = Paging { cursor: Some("x"), limit: 50, reverse: false, element: None };
                assert!(matches!(browser.open_page(key.into(), paging).await, Err(Error::Usage(_))));
            }
        }
    });
}

#[test]
#[ignore = "second tier"]
fn long_values_make_short_pages() {
    play(layout(3, "ABC"), async |_, client| {
        let long = Bytes::from(vec![b'v'; 800_000]);
        try_join_all(numbers(12).into_iter().map(|key| client.put(key, &long).into_future())).await.unwrap();
        let mut redis = Redis::start(&client).await;
        redis.ask("SELECT 16").await;
        for key in 0..12 {
            repeat(&mut redis, &key.to_string(), 1, "'SET', KEYS[1], ('v'):rep(800000)").await;
        }
        // A bundle lists its keys without reading long strings.
        for (space, page_lens) in [(Space::Keys, 1..=8), (Space::Database(16), 12..=12)] {
            let browser = Browser::new(&client, space);
            let page_len = browser.search(with_prefix(&Bytes::new()), None, 50).await.unwrap().keys.len();
            assert!(page_lens.contains(&page_len), "{space:?}: {page_len}");
            assert_eq!(list(&browser, "", 50).await, sorted(numbers(12)));
        }

        for number in 0..12 {
            repeat(&mut redis, "stream", 1, &format!("'XADD', KEYS[1], '*', {number}, ('v'):rep(800000)"))
                .await;
        }
        let pages = pages(&dkvs_browse::Browser::new(&client, Space::Database(16)), "stream", 50).await;
        assert!(pages.iter().all(|page| page.len() <= 8));
        assert_eq!(pages.concat(), numbers(12));
    });
}

#[test]
fn a_search_in_a_bundle_uses_most_of_what_it_fetches() {
    play(layout(3, "ABC"), async |_, client| {
        let mut redis = Redis::start(&client).await;
        redis.ask("SELECT 16").await;
        // The ages of the pages are not in the order of their keys.
        for round in 'a'..='j' {
            repeat(&mut redis, "k", 300, &format!("'SET', i .. '{round}', ('v'):rep(4000)")).await;
        }
        let page = dkvs_browse::Browser::new(&client, Space::Database(16))
            .search(with_prefix(&"none".into()), None, 50)
            .await
            .unwrap();
        assert!((500..1_500).contains(&page.scanned), "{}", page.scanned);
    });
}
