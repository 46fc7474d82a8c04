//! A bundle with a log has the same keys as one without, for any reader of any version, and its log stays short.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use dkvs_commands::Reply;
use dkvs_commands::transaction::{AttemptPages, FetchedPages, LogCache, WorkingCopy};
use dkvs_commands::tree::PageLimits;
use dkvs_core::eviction::EvictionGoal;
use dkvs_core::register::Value;
use dkvs_proto::page::{DIRECTORY_LEVEL, Descriptor, Page, PageIds, key_of};
use proptest::prelude::*;
use proptest::sample::select;

use super::bundles::{Database, batches, list, run, step_in_bundle};

const LAP_MS: u64 = 5_000;

fn with_lap(lap_len: usize) -> Database {
    let mut database = Database::default();
    database.owner.limits.lap_len = lap_len;
    database
}

fn descriptor(database: &Database) -> Option<Descriptor> {
    Descriptor::of(database.owner.value.as_ref()?)
}

fn log_len(database: &Database) -> usize {
    let Some(bundle) = descriptor(database).filter(Descriptor::has_head) else { return 0 };
    let parts = database.owner.pages[&bundle.root.id].subtrees().filter(|it| it.id.level() < DIRECTORY_LEVEL);
    parts.map(|part| part.len).sum()
}

/// The entries in the directory of a bundle with a log.
fn stored_count(database: &Database) -> usize {
    database.owner.pages[&descriptor(database).unwrap().root.id].subtrees().next().unwrap().count
}

fn come_to_rest(database: &mut Database) {
    database.now += LAP_MS;
    let checkpoint = |bundle: &mut WorkingCopy<'_>| bundle.checkpoint();
    while database.batch(checkpoint) {}
    assert_eq!(log_len(database), 0);
}

/// The leaves of the directory of a bundle at rest.
fn leaves(database: &Database) -> Vec<&Page> {
    let mut level = vec![&database.owner.pages[&descriptor(database).unwrap().root.id]];
    while !level[0].id().is_leaf() {
        level = level.into_iter().flat_map(Page::subtrees).map(|it| &database.owner.pages[&it.id]).collect();
    }
    level
}

fn is_wide(leaf: &Page) -> bool {
    leaf.count() > 1 && leaf.bytes().len() > 1 << 10
}

/// Writes the keys in an order that is not the directory's, and waits for the checkpoint.
fn write_all(database: &mut Database, count: usize, line: &str) {
    for first in (0..count).step_by(100) {
        database
            .batch(|bundle| (first..first + 100).for_each(|it| _ = run(bundle, &format!("{it}:1"), line)));
    }
    come_to_rest(database);
}

/// All that a reader with these folds finds in a version.
fn contents(database: &Database, version: Option<&Value>, logs: &LogCache) -> String {
    let fetched = FetchedPages { pages: Arc::new(database.owner.pages.clone()), ..FetchedPages::default() };
    let pages = AttemptPages::new(fetched, None, PageIds::default(), database.owner.limits);
    let pages = pages.with_logs(logs.clone(), 0);
    let mut bundle = WorkingCopy::of_bundle(version.cloned(), database.clock(), &pages);
    let listed = (bundle.count(), list(&mut bundle), bundle.random_key(7).unwrap().is_some());
    let read = |key: String| ["GET", "LRANGE 0 -1", "ZCARD", "PTTL"].map(|line| run(&mut bundle, &key, line));
    format!("{listed:?} {:?}", Vec::from_iter((0..16).map(|number| format!("k{number}")).map(read)))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    #[ignore = "second tier"]
    fn each_version_is_the_same_in_the_writers_fold_in_a_new_one_and_without_a_log(
        batches in batches(),
        pauses in prop::collection::vec(select(vec![1, 1, 1, 1, 1, 600]), 30),
        entries_max in 2..6_usize,
        lap_len in select(vec![500, 2_000, 20_000]),
    ) {
        let mut databases = [lap_len, 0].map(|lap_len| {
            let mut database = Database::default();
            database.owner.limits = PageLimits { flat_len_max: 30, entries_max, lap_len, ..PageLimits::default() };
            database
        });
        let mut versions = Vec::new();
        for (batch, pause) in batches.iter().zip(pauses) {
            for database in &mut databases {
                database.now += pause;
                database.batch(|bundle| {
                    batch.iter().flat_map(|(steps, _)| steps).for_each(|step| _ = step_in_bundle(bundle, step));
                });
            }
            let [logged, plain] = &databases;
            let version = logged.owner.value.clone();
            let own = contents(logged, version.as_ref(), &logged.logs);
            prop_assert_eq!(&own, &contents(logged, version.as_ref(), &LogCache::default()));
            let values = |contents: &str| contents.split_once(") [").unwrap().1.to_owned();
            prop_assert_eq!(values(&own), values(&contents(plain, plain.owner.value.as_ref(), &plain.logs)));

            versions.push(version);
            let older = versions[versions.len().saturating_sub(3)].as_ref();
            prop_assert_eq!(contents(logged, older, &logged.logs), contents(logged, older, &LogCache::default()));
        }
    }
}

#[test]
fn a_commit_of_scattered_keys_writes_a_record_and_a_head() {
    let mut database = Database::default();
    database.fill(10_000, "SET value");
    database.owner.limits.lap_len = 8 << 20;
    let before = database.owner.pages.len();
    database.batch(|bundle| {
        (0..50).for_each(|number| _ = run(bundle, &format!("job:{}", 199 * number), "SET new"));
    });
    assert_eq!(database.owner.pages.len() - before, 2);
    assert_eq!(database.ask("job:199", "GET"), Reply::Bulk("new".into()));
}

#[test]
#[ignore = "second tier"]
fn the_log_keeps_about_the_length_of_a_lap_even_if_all_keys_are_neighbors() {
    const LAP_LEN: usize = 64 << 10;
    let scattered = |number: usize| format!("{number}:1");
    let neighbors =
        |number: usize| format!("v1:{}", format!("{number:b}").replace('0', "a").replace('1', "b"));
    for name in [scattered, neighbors] {
        let mut database = with_lap(LAP_LEN);
        for first in (0..10_000).step_by(20) {
            database
                .batch(|bundle| (first..first + 20).for_each(|it| _ = run(bundle, &name(it), "SET value")));
            assert!(log_len(&database) < 3 * LAP_LEN / 2, "{} bytes after {first} keys", log_len(&database));
        }
        assert!(log_len(&database) > LAP_LEN / 2);
        assert_eq!(database.batch(|bundle| list(bundle).len()), 10_000);
    }
}

#[test]
fn dense_overwrites_widen_the_leaves_of_keys_and_a_single_write_splits_its_own() {
    let mut database = with_lap(8 << 20);
    write_all(&mut database, 3_000, "SET old EX 100");
    assert!(!leaves(&database).into_iter().any(is_wide));
    write_all(&mut database, 3_000, "SET new EX 100");
    let is_timeline = |leaf: &&Page| key_of(leaf.entries().last().unwrap()) >= 1 << 63;
    let (timeline, keys): (Vec<_>, Vec<_>) = leaves(&database).into_iter().partition(is_timeline);
    assert!(!timeline.into_iter().any(is_wide));
    assert!(keys.len() < 40, "{} leaves", keys.len());

    let wide_count = |database: &Database| leaves(database).into_iter().filter(|leaf| is_wide(leaf)).count();
    let before = wide_count(&database);
    database.owner.limits.lap_len = 0;
    database.ask("7:1", "SET own KEEPTTL");
    assert_eq!(wide_count(&database), before - 1);

    let values =
        database.batch(|bundle| Vec::from_iter((0..3_001).map(|it| run(bundle, &format!("{it}:1"), "GET"))));
    let count = |reply: Reply| values.iter().filter(|value| **value == reply).count();
    assert_eq!([Reply::Bulk("new".into()), Reply::Bulk("own".into()), Reply::Nil].map(count), [2_999, 1, 1]);
}

#[test]
fn sparse_slices_make_no_wide_leaves() {
    let mut database = with_lap(8 << 20);
    write_all(&mut database, 5_000, &format!("SET {}", "x".repeat(200)));
    write_all(&mut database, 300, "APPEND y");
    assert!(!leaves(&database).into_iter().any(is_wide));
}

#[test]
fn a_small_commit_after_a_pause_is_logged_and_pays_little_of_the_debt() {
    let mut database = with_lap(8 << 20);
    database.batch(|bundle| (0..5_000).for_each(|it| _ = run(bundle, &format!("{it}:1"), "SET value")));
    let stored = stored_count(&database);
    database.now += LAP_MS;
    for key in ["one", "two"] {
        let before = log_len(&database);
        database.ask(key, "SET value");
        assert!(log_len(&database) > before + 50);
    }
    assert!((1..100).contains(&(stored_count(&database) - stored)));
}

#[test]
fn a_bundle_with_a_log_has_the_size_that_it_will_have_at_rest() {
    let mut database = with_lap(8 << 10);
    let long = format!("RPUSH {}", "x".repeat(5_000));
    for (round, line) in ["SET value", "PEXPIRE 999999", "APPEND more", "DEL", &long].into_iter().enumerate()
    {
        for number in 0..100 - 20 * round {
            database.ask(&format!("{number}:1"), line);
        }
    }
    let busy = descriptor(&database).unwrap();
    assert!(busy.has_head());
    come_to_rest(&mut database);
    let at_rest = descriptor(&database).unwrap();
    assert_eq!((busy.flat_len, busy.key_count()), (at_rest.root.len, 80));
}

#[test]
fn the_count_of_keys_follows_the_expiries_in_the_log() {
    let mut database = with_lap(8 << 20);
    // More keys expire than a batch purges.
    database.fill(2_000, "SET value PX 10000");
    come_to_rest(&mut database);
    database.fill(1_500, "PERSIST");
    database.ask("brief", "SET value PX 5");
    assert!(log_len(&database) > 0);
    database.now += 10_000;
    assert_eq!(database.batch(|bundle| bundle.count().unwrap()), 1_500);
}

#[test]
fn an_eviction_spares_a_key_whose_expiry_the_log_has_removed() {
    let mut database = with_lap(8 << 20);
    database.fill(2, "SET value EX 100");
    come_to_rest(&mut database);
    database.ask("job:0", "PERSIST");
    database.ask("logged", "SET value EX 100");
    let evicted = database.batch(|bundle| bundle.evict(&[EvictionGoal::of_len(0)], 1).unwrap());
    assert_eq!((evicted.count, evicted.has_more), (2, false));
    assert_eq!(database.batch(list), [Bytes::from("job:0")]);
}

#[test]
fn a_purge_finds_the_expiries_in_the_log_behind_outdated_ones() {
    let mut database = with_lap(8 << 20);
    database.fill(1_000, "SET value PX 3");
    database.fill(1_000, "PERSIST");
    database.ask("brief", "SET value PX 5");
    database.now += 6;
    assert_eq!(database.batch(|bundle| (bundle.expired_count(), bundle.count())), (1, Ok(1_000)));
}

#[test]
fn a_random_key_does_not_favor_one_that_the_log_has_many_times() {
    let mut database = with_lap(8 << 20);
    database.fill(1_000, "SET value");
    for _ in 0..5 {
        database.ask("hot", "INCR");
    }
    let draw = |bundle: &mut WorkingCopy<'_>, number: u64| {
        bundle.random_key(number.wrapping_mul(0x9e37_79b9_7f4a_7c15)).unwrap()
    };
    let drawn = database.batch(|bundle| Vec::from_iter((0..1_000).map(|number| draw(bundle, number))));
    let drawn = Vec::from_iter(drawn.into_iter().map(Option::unwrap));
    assert!(drawn.iter().filter(|name| *name == "hot").count() < 20);
    assert!(BTreeSet::from_iter(drawn).len() > 400);
}

#[test]
fn a_purge_checkpoints_so_few_keys_that_clients_hardly_wait() {
    let mut database = with_lap(8 << 20);
    database.batch(|bundle| (0..5_000).for_each(|it| _ = run(bundle, &format!("{it}:1"), "SET value")));
    let stored = stored_count(&database);
    database.now += LAP_MS;
    let checkpoint = |bundle: &mut WorkingCopy<'_>| bundle.checkpoint();
    assert!(database.batch(checkpoint));
    assert!((1..=512).contains(&(stored_count(&database) - stored)));
}

#[test]
fn deleting_the_last_key_leaves_nothing() {
    let mut database = with_lap(8 << 20);
    database.fill(100, "SET value");
    database.fill(100, "DEL");
    assert_eq!(database.owner.value, None);
}

#[test]
#[ignore = "second tier"]
fn a_commit_may_log_more_keys_than_a_page_has_entries() {
    let mut database = with_lap(64 << 20);
    database.fill(70_000, "SET old");
    database.fill(70_000, "SET v");
    database.logs = LogCache::default();
    assert!(log_len(&database) > 0);
    assert_eq!(database.ask("job:69999", "GET"), Reply::Bulk("v".into()));
}

#[test]
fn a_bulk_load_is_not_logged() {
    let mut database = with_lap(8 << 20);
    let set = format!("SET {}", "v".repeat(1_000));
    database.fill(1_000, &set);
    assert_eq!(log_len(&database), 0);
    database.fill(1_000, &set);
    assert!(log_len(&database) > 0);
}

#[test]
fn a_commit_that_fetches_leaves_of_a_sparse_bundle_writes_them_at_once() {
    let mut database = Database::default();
    database.fill(1_000, "SET old");
    database.owner.limits.lap_len = 8 << 20;
    let huge = Descriptor::for_bundle(descriptor(&database).unwrap().root, 5_000_000);
    database.owner.value.as_mut().unwrap().bytes = huge.encode();
    database.ask("job:7", "SET new");
    assert_eq!(log_len(&database), 0);
}
