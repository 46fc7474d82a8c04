//! After a start, a server's quorum keys count only once its witnesses have answered, and a dead witness costs a second
//! (docs/internals/decisions/0004).

use std::time::Duration;

use bytes::Bytes;
use dkvs::Client;
use dkvs_cluster::ServerConfig;
use dkvs_core::ring::position::Partition;
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_testkit::TestDisk;
use dkvs_testkit::network::Link;
use tokio::time::{Instant, sleep, timeout};

use crate::helpers::stage::{A_MOMENT, CLIENT, LONG, Stage, key_of, layout, play, play_with};

/// A link with a round trip of 300 ms.
const SLOW: Link = Link::Slow(Duration::from_millis(150));

/// Plays a story on three servers, in which no tombstone GC can expose a rollback.
fn play_without_gc(story: impl AsyncFnOnce(&Stage, Client)) {
    let settings = |config: &mut ServerConfig| config.reap_interval = Duration::ZERO;
    play_with(layout(3, "ABC"), settings, async |stage| {
        sleep(10 * A_MOMENT).await;
        story(stage, stage.client()).await;
    });
}

/// Returns a snapshot of C. Like B, it lacks the last write of each kind of key, and only A knows that. C is down, and
/// the client reaches only B and C.
async fn snapshot_that_only_a_exposes(stage: &Stage, client: &Client) -> TestDisk {
    let write = async |value: &'static str| {
        client.put(key_of("CAB"), value).await.unwrap();
        client.put(value, "is listed").await.unwrap();
        client.items("room").put("topic", value).await.unwrap();
        client.merging(key_of("CBA")).add(1).await.unwrap();
        sleep(30 * A_MOMENT).await;
    };
    write("old").await;
    let snapshot = stage.disk('C').copy().await;
    stage.link('B', "AC", Link::Cut);
    stage.link(CLIENT, "B", Link::Cut);
    write("new").await;
    stage.kill('C');
    stage.link('B', &format!("C{CLIENT}"), Link::Whole);
    stage.link(CLIENT, "A", Link::Cut);
    snapshot
}

/// Reads again and again, from the start of C until it is repaired. `is_latest` returns `None` if its read fails.
async fn assert_no_read_is_stale(is_latest: impl AsyncFn() -> Option<bool>) {
    let until = Instant::now() + LONG;
    while Instant::now() < until {
        assert_ne!(is_latest().await, Some(false));
        sleep(A_MOMENT / 2).await;
    }
    assert_eq!(is_latest().await, Some(true));
}

/// Rolls C back while its only witness is slow, and reads with a new client.
fn assert_waits_for_slow_witness(is_latest: impl AsyncFn(&Client) -> Option<bool>) {
    play_without_gc(async |stage, client| {
        let snapshot = snapshot_that_only_a_exposes(stage, &client).await;
        stage.link('A', "C", SLOW);
        stage.start('C', Some(snapshot)).await;
        let client = stage.client();
        assert_no_read_is_stale(async || is_latest(&client).await).await;
    });
}

async fn gets_latest(client: &Client) -> Option<bool> {
    let got = client.get(key_of("CAB")).await.ok()?;
    Some(got.value().unwrap().unwrap() == "new")
}

// ----------------------------------------------------------------------------------------------------- reads

#[test]
fn a_get_waits_for_a_slow_witness() {
    assert_waits_for_slow_witness(gets_latest);
}

#[test]
fn a_range_waits_for_a_slow_witness() {
    assert_waits_for_slow_witness(async |client| {
        let page = client.items("room").range().page().await.ok()?;
        Some(page.items[0].got.value().unwrap().unwrap() == "new")
    });
}

#[test]
fn a_listing_waits_for_a_slow_witness() {
    assert_waits_for_slow_witness(async |client| {
        let page = client.keys(Partition::new(0), 100).await.ok()?;
        Some(page.keys.contains(&Bytes::from("new")))
    });
}

#[test]
#[ignore = "second tier"]
fn an_edit_waits_for_a_slow_witness() {
    assert_waits_for_slow_witness(async |client| Some(client.merging(key_of("CBA")).add(0).await.ok()? == 2));
}

#[test]
fn a_watch_waits_for_a_slow_witness() {
    assert_waits_for_slow_witness(async |client| {
        let got = timeout(LONG, client.watch(key_of("CAB")).next()).await.ok()??.ok()?;
        Some(got.value().unwrap().unwrap() == "new")
    });
}

#[test]
fn the_answer_of_one_witness_lets_no_read_in() {
    play_without_gc(async |stage, client| {
        // As after a round of tombstone GC, B knows a GC count of C.
        let ring = stage.ring('C').await;
        let Some(ReplicaAnswer::Count { disk, count }) = stage.ask('C', &ring, Ask::Count).await else {
            panic!("C does not count");
        };
        stage.ask('B', &ring, Ask::Counts(vec![(disk, count)])).await.unwrap();

        let snapshot = snapshot_that_only_a_exposes(stage, &client).await;
        stage.link('A', "C", SLOW);
        stage.start('C', Some(snapshot)).await;
        stage.link(CLIENT, "B", Link::Cut);
        let got = timeout(A_MOMENT, stage.client().get(key_of("CAB")).r(1)).await;
        assert!(got.is_err(), "{got:?}");
    });
}

#[test]
fn a_disk_that_has_missed_tombstone_gc_or_is_empty_answers_nobody_while_its_witnesses_are_slow() {
    for is_empty in [false, true] {
        play(layout(3, "ABC"), async |stage| {
            let client = stage.client();
            let key = key_of("CAB");
            client.put(key.clone(), "deleted").w(3).await.unwrap();
            sleep(30 * A_MOMENT).await;
            let snapshot = stage.disk('C').copy().await;
            client.delete(key.clone()).w(3).await.unwrap();
            sleep(LONG).await;

            stage.link('C', "AB", SLOW);
            stage.start('C', (!is_empty).then_some(snapshot)).await;
            assert!(stage.get('C', &key, 3, 1).await.is_err(), "is_empty: {is_empty}");
        });
    }
}

#[test]
fn a_recovery_of_registers_lets_no_unrepaired_quorum_key_count() {
    let settings = |config: &mut ServerConfig| config.reap_interval = Duration::ZERO;
    play_with(layout(3, "ABCD"), settings, async |stage| {
        let client = stage.client();
        let key = key_of("CDBA");
        client.put(key.clone(), "old").w(3).await.unwrap();
        sleep(30 * A_MOMENT).await;
        let snapshot = stage.disk('C').copy().await;
        stage.link('B', "CD", Link::Cut);
        let long_value = Bytes::from(vec![7; 100_000]);
        client.put(key.clone(), long_value.clone()).await.unwrap();
        sleep(30 * A_MOMENT).await;

        // A exposes the rollback, and only D has the lost write.
        stage.kill('D');
        stage.start('C', Some(snapshot)).await;
        stage.link('B', "C", Link::Whole);
        sleep(LONG).await;
        client.recover_registers(stage.view('A').await.epoch).await.unwrap();

        // D can confirm the disk, but cannot repair it.
        stage.link('C', "D", Link::NoTcp);
        stage.link(CLIENT, "D", Link::Cut);
        stage.start('D', Some(stage.disk('D').copy().await)).await;
        sleep(LONG).await;
        assert!(!["no_vote", "vote_withheld"].contains(&stage.health('C')));
        assert!(client.get(key.clone()).await.is_err());

        stage.link('C', "D", Link::Whole);
        sleep(LONG).await;
        assert_eq!(client.get(key).await.unwrap().value().unwrap(), Some(&long_value));
    });
}

// ------------------------------------------------------------------------------------------------------ puts

#[test]
fn a_blind_put_replaces_a_value_that_a_rolled_back_owner_has_lost() {
    for coordinator in ['B', 'C'] {
        play_without_gc(async |stage, client| {
            let key = key_of("CAB");
            let snapshot = snapshot_that_only_a_exposes(stage, &client).await;
            stage.link('A', "C", Link::Slow(A_MOMENT));
            stage.start('C', Some(snapshot)).await;
            stage.put(coordinator, &key, 3, 2).await.unwrap();
            sleep(LONG).await;
            let got = stage.client().get(key).await.unwrap();
            assert_eq!(got.value().unwrap().unwrap(), "v", "{coordinator}");
        });
    }
}

// ---------------------------------------------------------------------------------------------- availability

#[test]
fn a_server_that_restarts_while_others_are_dead_fails_no_request() {
    for (dead, quorum) in [("A", 2), ("AB", 1)] {
        play_without_gc(async |stage, client| {
            let key = key_of("CAB");
            client.put(key.clone(), "before").w(3).await.unwrap();
            dead.chars().for_each(|server| stage.kill(server));
            stage.start('C', Some(stage.disk('C').copy().await)).await;
            sleep(A_MOMENT).await;
            let client = stage.client();
            let (got, put) = tokio::join!(client.get(key).r(quorum), client.put("other", "after").w(quorum));
            assert_eq!(got.unwrap().value().unwrap().unwrap(), "before");
            put.unwrap();
        });
    }
}

#[test]
fn servers_that_start_together_do_not_wait_for_each_other() {
    play_without_gc(async |stage, client| {
        client.put("key", "v").w(3).await.unwrap();
        for server in 'A'..='C' {
            stage.start(server, Some(stage.disk(server).copy().await)).await;
        }
        timeout(5 * A_MOMENT, stage.client().get("key").r(3)).await.unwrap().unwrap();
    });
}
