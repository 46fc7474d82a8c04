//! Clusters whose stored view is older than the oldest protocol, and servers that are.

use std::cell::Cell;

use dkvs_cluster::ServerConfig;
use dkvs_core::membership::features::{FIRST_PROTOCOL, OLDEST_PROTOCOL};
use dkvs_core::membership::view::View;
use dkvs_proto::message::view::ViewReport;
use dkvs_proto::{PROTOCOL, codec};
use dkvs_storage::{Batch, Durability, Keyspace, Store};
use dkvs_testkit::network::Link;
use tokio::time::sleep;

use crate::helpers::register_stage::{play, value};
use crate::helpers::stage::{LONG, Stage, key_of, layout, name, play_with};

/// Stops the servers, and gives them this view, as an older release would have left it.
async fn stop_with_view(stage: &Stage, servers: &str, mut view: View, protocol: u16) {
    let mut settings = view.settings();
    settings.protocol = protocol;
    view.protocol = settings.encode();
    // A stored note is a version, the wire encoding, and their CRC.
    let mut note = vec![1];
    codec::encode(&ViewReport::from(&view), &mut note);
    note.extend(crc32fast::hash(&note).to_be_bytes());
    servers.chars().for_each(|server| stage.kill(server));
    for server in servers.chars() {
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, "view", note.clone());
        stage.disk(server).commit(batch, Durability::Fsync).await.unwrap();
    }
}

async fn start_all(stage: &Stage, servers: &str) {
    for server in servers.chars() {
        stage.start(server, Some(stage.disk(server).copy().await)).await;
    }
    sleep(LONG).await;
}

#[test]
fn a_change_that_an_older_release_began_ends_with_its_registers() {
    play(layout(1, "A"), async |stage, client| {
        let key = key_of("BA");
        client.register(1, &key).set("v").await.unwrap();
        stage.begin_change(layout(1, "AB")).await;
        stage.link('A', "B", Link::Cut);
        let view = stage.view('A').await;
        assert!(view.new.is_some());
        stop_with_view(stage, "AB", view, 10).await;
        stage.link('A', "B", Link::Whole);

        start_all(stage, "AB").await;
        let view = stage.view('B').await;
        assert!(view.new.is_none() && view.old.has(&name('B')), "{view:?}");
        assert_eq!(view.features().protocol(), PROTOCOL);
        assert_eq!(value(&stage.register_client().register(1, &key)).await, "v");
    });
}

#[test]
fn a_stored_view_of_the_first_protocol_is_raised() {
    play(layout(3, "ABC"), async |stage, _| {
        sleep(LONG).await;
        stop_with_view(stage, "ABC", stage.view('A').await, FIRST_PROTOCOL).await;
        start_all(stage, "ABC").await;
        assert_eq!(stage.view('A').await.features().protocol(), PROTOCOL);
        stage.register_client().register(1, "k").set("v").await.unwrap();
    });
}

#[test]
fn no_server_works_beside_an_older_one_until_all_start_anew() {
    thread_local!(static PROTOCOL_OF_C: Cell<u16> = const { Cell::new(PROTOCOL) });
    let settings = |config: &mut ServerConfig| {
        if config.me.as_usize() == 2 {
            config.protocol = PROTOCOL_OF_C.get();
        }
    };
    play_with(layout(3, "ABC"), settings, async |stage| {
        sleep(LONG).await;
        stop_with_view(stage, "ABC", stage.view('A').await, OLDEST_PROTOCOL - 1).await;
        PROTOCOL_OF_C.set(OLDEST_PROTOCOL - 1);
        start_all(stage, "ABC").await;
        let client = stage.client();
        client.refresh().await.unwrap();
        let (_, reports) = client.health(LONG).await;
        for report in &reports[..2] {
            let health = format!("{:?}", report.health);
            assert!(health.contains("stop all servers, and start them on the new programs"), "{health}");
        }
        assert!(client.put("k", "v").w(2).await.is_err());

        PROTOCOL_OF_C.set(PROTOCOL);
        "ABC".chars().for_each(|server| stage.kill(server));
        start_all(stage, "ABC").await;
        assert_eq!(stage.view('A').await.features().protocol(), PROTOCOL);
        stage.client().put("k", "v").w(3).await.unwrap();
    });
}
