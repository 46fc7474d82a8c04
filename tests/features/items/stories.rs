//! Items are read in order from any quorum, and a large partition costs little to list and to repair.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use dkvs::{Client, Error, Items};
use dkvs_cluster::ServerConfig;
use dkvs_storage::Keyspace;
use dkvs_testkit::network::Link;
use futures::TryStreamExt;
use tokio::time::sleep;

use crate::helpers::stage::{A_MOMENT, CLIENT, LONG, Stage, key_of, layout, play, play_with};

fn sort_keys(numbers: Range<u32>) -> Vec<Bytes> {
    numbers.map(|number| format!("{number:05}").into()).collect()
}

async fn fill(items: &Items, numbers: Range<u32>) {
    let written = items.put_many(sort_keys(numbers).into_iter().map(|key| (key, "v"))).await;
    assert!(written.iter().all(Result::is_ok));
}

async fn read(range: dkvs::items::Range) -> Vec<Bytes> {
    range.stream().map_ok(|item| item.sort_key).try_collect().await.unwrap()
}

fn records(stage: &Stage, server: char) -> usize {
    stage.disk(server).entries(Keyspace::Records).len()
}

/// Owners learn of missed writes only from reads.
fn without_repair(config: &mut ServerConfig) {
    config.hint_bytes_max = 0;
    config.repair_interval = Duration::ZERO;
    config.reap_interval = Duration::ZERO;
}

#[test]
fn a_range_repairs_a_deletion_that_only_one_owner_has() {
    play_with(layout(3, "ABC"), without_repair, async |stage| {
        let items = stage.client().items(key_of("ABC"));
        stage.link('B', "AC", Link::Cut);
        items.put("1", "v").await.unwrap();
        stage.link('A', "C", Link::Cut);
        items.delete("1").w(1).await.unwrap();
        sleep(LONG).await;

        stage.link('A', "B", Link::Whole);
        stage.link(CLIENT, "C", Link::Cut);
        assert_eq!(read(items.range()).await, [""; 0]);
        stage.kill('A');
        stage.link('C', "BY", Link::Whole);
        sleep(LONG).await;
        assert_eq!(read(items.range()).await, [""; 0]);
    });
}

#[test]
fn a_range_returns_to_silent_owners_if_the_others_are_too_few() {
    play(layout(3, "ABC"), async |stage| {
        let items = stage.client().items("room");
        fill(&items, 0..1).await;
        stage.link(CLIENT, "ABC", Link::Cut);
        let heal = async {
            sleep(3 * A_MOMENT).await;
            stage.link(CLIENT, "ABC", Link::Whole);
        };
        let (found, ()) = tokio::join!(read(items.range().timeout(LONG)), heal);
        assert_eq!(found, sort_keys(0..1));
    });
}

#[test]
fn a_put_that_a_later_delete_has_not_seen_stays_in_the_range() {
    play(layout(3, "ABC"), async |stage| {
        let items = stage.client().items("room");
        let seen = items.put("1", "old").await.unwrap();
        items.put("1", "new").await.unwrap();
        items.delete("1").context(seen.context()).await.unwrap();
        sleep(A_MOMENT).await;
        let page = items.range().page().await.unwrap();
        assert_eq!(page.items[0].got.siblings(), [None, Some("new".into())]);
    });
}

#[test]
#[ignore = "second tier"]
fn a_range_goes_past_more_tombstones_than_an_answer_has() {
    play_with(layout(3, "ABC"), without_repair, async |stage| {
        let items = stage.client().items("queue");
        fill(&items, 0..4_203).await;
        assert_eq!(items.range().min("00001").below("04201").delete().await.unwrap(), 4_200);
        let mut left = [sort_keys(0..1), sort_keys(4_201..4_203)].concat();
        assert_eq!(read(items.range()).await, left);
        left.reverse();
        assert_eq!(read(items.range().reverse()).await, left);
    });
}

#[test]
fn a_whole_partition_is_deleted_only_by_name() {
    play(layout(3, "ABC"), async |stage| {
        let items = stage.client().items("orders");
        fill(&items, 0..3).await;
        let range = || items.range();
        for slip in [
            range(),
            range().reverse(),
            range().prefix(""),
            range().min("").below("9"),
            range().all().min("0"),
        ] {
            assert!(matches!(slip.delete_page().await.unwrap_err().error, Error::Usage(_)));
            assert!(matches!(slip.delete().await.unwrap_err().error, Error::Usage(_)));
        }
        assert_eq!(range().limit(1).delete().await.unwrap(), 1);
        assert_eq!(range().all().delete().await.unwrap(), 2);
    });
}

#[test]
fn both_sides_of_a_cut_add_and_delete_items_and_agree_afterwards() {
    play(layout(3, "ABC"), async |stage| {
        let items = stage.client().items("room");
        fill(&items, 0..6).await;
        stage.link('A', "BC", Link::Cut);
        for (away, new, doomed) in [("BC", "a", "00000"), ("A", "b", "00005")] {
            stage.link(CLIENT, "ABC", Link::Whole);
            stage.link(CLIENT, away, Link::Cut);
            items.put(new, "v").w(1).await.unwrap();
            assert_eq!(items.range().prefix(doomed).r(1).w(1).delete().await.unwrap(), 1);
        }
        stage.link('A', "BCY", Link::Whole);
        sleep(LONG).await;
        for others in ["BC", "AC", "AB"] {
            stage.link(CLIENT, "ABC", Link::Whole);
            stage.link(CLIENT, others, Link::Cut);
            assert_eq!(
                read(items.range().r(1)).await,
                [sort_keys(1..5), vec!["a".into(), "b".into()]].concat()
            );
        }
    });
}

#[test]
fn a_listing_of_plain_keys_seeks_past_items() {
    play(layout(3, "ABC"), async |stage| {
        let client = stage.client();
        let keys = async |client: &Client| {
            let before: usize = "ABC".chars().map(|server| stage.disk(server).records_read()).sum();
            let keys: Vec<Bytes> = client.key_stream().try_collect().await.unwrap();
            (keys, "ABC".chars().map(|server| stage.disk(server).records_read()).sum::<usize>() - before)
        };
        client.put("room", "v").await.unwrap();
        fill(&client.items("room"), 0..3_000).await;
        sleep(LONG).await;
        let (listed, records_read) = keys(&client).await;
        assert_eq!(listed, ["room"]);
        assert!(records_read < 1_000, "{records_read}");
    });
}

#[test]
#[ignore = "second tier"]
fn a_large_partition_is_repaired_under_steady_writes_and_moves_to_a_new_server() {
    let without_hints = |config: &mut ServerConfig| config.hint_bytes_max = 0;
    play_with(layout(3, "ABC"), without_hints, async |stage| {
        let items = stage.client().items(key_of("DABC"));
        fill(&items, 100..5_000).await;
        stage.link('C', "ABY", Link::Cut);
        fill(&items, 0..100).await;
        sleep(LONG).await;
        assert_eq!(records(stage, 'C'), 4_900);

        stage.link('C', "ABY", Link::Whole);
        let write = async {
            loop {
                items.put("steady", "v").await.unwrap();
                sleep(A_MOMENT).await;
            }
        };
        let repair_and_move = async {
            sleep(LONG).await;
            assert_eq!(records(stage, 'C'), 5_001);
            stage.change(layout(3, "ABCD")).await;
        };
        tokio::select! {
            () = write => {}
            () = repair_and_move => {}
        }
        assert_eq!([records(stage, 'D'), records(stage, 'C')], [5_001, 0]);
        assert_eq!(read(items.range().below("s")).await, sort_keys(0..5_000));
    });
}
