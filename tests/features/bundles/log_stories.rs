//! All readers of a bundle see the keys in its log, and the log ends when nobody writes.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use dkvs::{Client, ClientConfig};
use dkvs_commands::transaction::{AttemptPages, KeyRecord, key_order};
use dkvs_driver::register::pages::download::Download;
use dkvs_proto::page::Descriptor;
use dkvs_testkit::network::Link;
use futures::join;
use tokio::time::{Instant, sleep};

use crate::helpers::redis_stage::Redis;
use crate::helpers::register_stage::{play, wall_ms};
use crate::helpers::stage::layout;

/// Enough time for two purges in the background.
const REST: Duration = Duration::from_secs(11);

const KEYS: usize = 900;

const SCRIPT_TIME: Duration = Duration::from_millis(200);

async fn open_bundle(client: &Client) -> Redis {
    let mut redis = Redis::start(client).await;
    assert_eq!(redis.ask("SELECT 16").await, "+OK");
    redis
}

async fn has_log(client: &Client) -> bool {
    let mut opened = client.driver().bundle(16).open().await.unwrap();
    let snapshot = opened.snapshot();
    let look = |pages: AttemptPages| {
        let bundle = snapshot.working_copy(&pages);
        let has_log = bundle.has_log();
        ready(bundle.discard().map(|()| has_log))
    };
    opened.reader.run(look).await.unwrap()
}

/// Runs a command for the keys from `first` on, in steps of `step`.
async fn for_keys(redis: &mut Redis, first: usize, step: usize, arguments: &str) {
    let script = format!("for i = {first}, {KEYS} - 1, {step} do redis.call({arguments}) end return 1");
    assert_eq!(redis.ask(&format!("EVAL \"{script}\" 0")).await, ":1");
}

/// Leaves a third of the keys only in the directory, deletes a third in the log, and writes the last third there.
async fn write_into_both(client: &Client) -> Redis {
    let mut redis = open_bundle(client).await;
    for first in [0, 1] {
        for_keys(&mut redis, first, 3, "'SET', i .. ':1', 'stored'").await;
    }
    sleep(REST).await;
    assert!(!has_log(client).await);
    assert_eq!(redis.ask("SET 0:1 stored").await, "+OK");
    for_keys(&mut redis, 1, 3, "'DEL', i .. ':1'").await;
    for_keys(&mut redis, 2, 3, "'SET', i .. ':1', 'logged'").await;
    assert!(has_log(client).await);
    redis
}

#[test]
fn another_front_end_goes_on_from_the_log_of_one_that_has_stopped() {
    play(layout(3, "ABC"), async |stage, client| {
        drop(write_into_both(&client).await);
        let client = stage.register_client();
        let mut other = open_bundle(&client).await;
        for (command, reply) in
            [("DBSIZE", ":600"), ("EXISTS 0:1 1:1 2:1", ":2"), ("APPEND 2:1 !", ":7"), ("DEL 1:1 5:1", ":1")]
        {
            assert_eq!(other.ask(command).await, reply, "{command}");
        }
        sleep(REST).await;
        assert!(!has_log(&client).await);
        assert_eq!([other.ask("DBSIZE").await, other.ask("STRLEN 2:1").await], [":599", ":7"]);
    });
}

#[test]
fn a_download_in_mid_lap_has_each_key_once_and_in_order() {
    play(layout(1, "A"), async |stage, client| {
        let _redis = write_into_both(&client).await;
        let mut download =
            Download::of(stage.register_client().driver().bundle(16).open().await.unwrap()).unwrap();
        let mut found = Vec::new();
        while let Some(entries) = download.next_entries().await.unwrap() {
            let keys = entries.iter().map(|entry| KeyRecord::decode(entry).unwrap());
            found.extend(keys.map(|(name, record)| (name.to_vec(), record.value.bytes)));
        }
        let key =
            |number: usize| (format!("{number}:1").into_bytes(), ["stored", "", "logged"][number % 3].into());
        let mut expected = Vec::from_iter((0..KEYS).filter(|number| number % 3 != 1).map(key));
        expected.sort_by_key(|(name, _)| key_order(name));
        assert_eq!(found, expected);
    });
}

#[test]
fn a_bundle_whose_keys_are_all_deleted_keeps_only_the_header_of_its_writer() {
    play(layout(1, "A"), async |_, client| {
        let mut redis = write_into_both(&client).await;
        for_keys(&mut redis, 0, 1, "'DEL', i .. ':1'").await;
        sleep(REST).await;
        let bundle = client.driver().bundle(16).open().await.unwrap().slot.value.unwrap();
        let bundle = Descriptor::of(&bundle).unwrap();
        assert_eq!((bundle.key_count(), bundle.flat_len, bundle.root.count), (0, 0, 1));
    });
}

#[test]
fn a_script_runs_while_the_commit_before_it_is_in_flight_and_again_if_that_is_refused() {
    play(layout(3, "ABC"), async |stage, client| {
        let mut first = Redis::with_work_time(&client, SCRIPT_TIME).await;
        let mut second = first.another();
        let rival = stage.client_at('a', ClientConfig::default());
        rival.driver().set_wall_clock(Arc::new(wall_ms));
        let mut rival = open_bundle(&rival).await;
        for redis in [&mut first, &mut second] {
            assert_eq!(redis.ask("SELECT 16").await, "+OK");
            redis.ask("INCR n").await;
        }
        for server in "ABC".chars() {
            stage.link(server, "ABC", Link::Slow(SCRIPT_TIME / 4));
        }
        let increment = async |redis: &mut Redis, delay| {
            sleep(delay).await;
            (redis.ask("EVAL \"return redis.call('INCR', 'n')\" 0").await, Instant::now())
        };
        let (one, other) =
            join!(increment(&mut first, Duration::ZERO), increment(&mut second, SCRIPT_TIME / 2));
        assert_eq!([one.0, other.0], [":3", ":4"]);
        assert!(other.1 - one.1 < SCRIPT_TIME * 5 / 4, "{:?}", other.1 - one.1);

        // This outdates the state on which the next script runs.
        assert_eq!(rival.ask("INCRBY n 10").await, ":14");
        let (one, other) =
            join!(increment(&mut first, Duration::ZERO), increment(&mut second, SCRIPT_TIME / 2));
        assert_eq!([one.0, other.0], [":15", ":16"]);
    });
}
