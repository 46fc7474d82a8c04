//! To a client, an empty server that has yet to learn the membership is like one that is down.

use std::time::Duration;

use dkvs::{Client, Error, ErrorKind, Partition};
use dkvs_driver::listing::Listing;
use dkvs_driver::listing::runs::RunCursor;
use dkvs_testkit::network::Link;
use tokio::time::{sleep, timeout};

use crate::helpers::register_stage::play;
use crate::helpers::stage::{A_MOMENT, CLIENT, LONG, Stage, layout, name};

/// Restarts a server on a new disk. Only clients reach it, so it learns nothing.
async fn empty(stage: &Stage, server: char, others: &str) {
    stage.link(server, others, Link::Cut);
    stage.start(server, None).await;
}

async fn saved_keys(client: &Client, lane: usize) -> usize {
    let mut reader = client.driver().run_reader(Listing::Keys, lane);
    let mut next = Some(RunCursor::at(Partition::new(0)));
    let mut keys = 0;
    while let Some(cursor) = next {
        let page = reader.page(&cursor, Partition::new(u16::MAX)).await.unwrap();
        keys += page.keys.len();
        next = page.next;
    }
    keys
}

#[test]
fn the_pages_of_a_backup_come_from_the_other_owners_even_if_those_are_slow() {
    play(layout(3, "ABC"), async |stage, client| {
        client.put("key", "value").await.unwrap();
        client.refresh().await.unwrap();
        empty(stage, 'A', "BC").await;
        stage.link(CLIENT, "BC", Link::Slow(Duration::from_millis(70)));
        for lane in 0..3 {
            assert_eq!(timeout(10 * LONG, saved_keys(&client, lane)).await, Ok(1));
        }
    });
}

#[test]
fn a_request_that_needs_an_empty_server_is_unavailable_and_not_invalid() {
    play(layout(3, "ABC"), async |stage, client| {
        client.put("key", "value").await.unwrap();
        client.refresh().await.unwrap();
        empty(stage, 'A', "BC").await;
        let error = client.get("key").r(3).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        stage.kill('B');
        let error = client.keys(Partition::new(0), 100).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    });
}

#[test]
fn the_largest_collections_are_listed_while_an_empty_server_learns_the_membership() {
    play(layout(3, "ABC"), async |stage, client| {
        client.largest_collections().await.unwrap();
        empty(stage, 'A', "BC").await;
        client.largest_collections().await.unwrap();
        // The server first hears of a view that names its old disk. It leaves its ring, and waits to be admitted.
        stage.link('A', "BC", Link::Whole);
        for _ in 0..1_000 {
            client.largest_collections().await.unwrap();
            sleep(A_MOMENT / 50).await;
        }
    });
}

#[test]
fn a_register_changes_also_if_its_proposer_is_the_empty_server() {
    for (server, others) in [('A', "BC"), ('B', "AC"), ('C', "AB")] {
        play(layout(3, "ABC"), async |stage, client| {
            client.register(1, "key").set("value").await.unwrap();
            empty(stage, server, others).await;
            let _guard = stage.register_client().register(1, "lock").lock().await.unwrap();
        });
    }
}

#[test]
fn no_message_calls_a_ring_another_than_itself() {
    let error = Error::WrongRing { server: name('A'), theirs: "1".into(), ours: "1".into() };
    assert!(!error.to_string().contains("another ring"), "{error}");
}
