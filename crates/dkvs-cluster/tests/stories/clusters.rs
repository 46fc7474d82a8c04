//! Two clusters with the same server names leave each other alone (docs/internals/decisions/0030).

use std::collections::BTreeMap;

use dkvs::cluster::MemberState;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use dkvs_proto::message::replica::Ask;
use dkvs_proto::message::{Answer, Request};
use dkvs_testkit::TestDisk;
use tokio::time::sleep;

use crate::stage::{LONG, Stage, key_of, layout, play};
use dkvs_testkit::network::Link;

/// Ends the cluster, and founds a new one of these servers. Returns the disks of the old one.
async fn found_anew(stage: &Stage, servers: &str) -> BTreeMap<char, TestDisk> {
    let mut disks = BTreeMap::new();
    for server in 'A'..='D' {
        stage.kill(server);
        disks.insert(server, stage.disk(server).copy().await);
    }
    for server in servers.chars() {
        stage.start(server, None).await;
    }
    sleep(LONG).await;
    disks
}

#[test]
fn a_server_of_an_earlier_cluster_stops_itself_and_not_the_new_one() {
    play(layout(3, "ABC"), async |stage| {
        stage.change(layout(3, "ABCD")).await;
        let earlier = stage.view('D').await;
        let mut disks = found_anew(stage, "ABC").await;
        stage.put('A', &key_of("ABC"), 3, 3).await.unwrap();
        stage.start('D', disks.remove(&'D')).await;
        // Earlier releases push their view.
        stage.ask('A', &stage.ring('A').await, Ask::Join(Box::new((&earlier).into()))).await.unwrap();
        sleep(LONG).await;
        assert_eq!(
            ['A', 'B', 'C', 'D'].map(|server| stage.health(server)),
            ["ok", "ok", "ok", "other_cluster"]
        );
        stage.get('A', &key_of("ABC"), 3, 3).await.unwrap();
    });
}

#[test]
fn a_stranger_that_still_serves_misleads_neither_a_client_nor_an_operator() {
    play(layout(3, "ABC"), async |stage| {
        stage.change(layout(2, "ABC")).await;
        let mut disks = found_anew(stage, "ABC").await;
        let (client, key) = (stage.client(), key_of("ABC"));
        client.put(key.clone(), "v").await.unwrap();
        client.refresh().await.unwrap();
        stage.link('A', "C", Link::Cut);
        stage.start('A', disks.remove(&'A')).await;
        sleep(LONG).await;
        client.refresh().await.unwrap();
        client.put(key, "w").await.unwrap();
        assert_eq!(client.ring().id(), stage.ring('B').await.id());

        // For another disk the client would advise to empty it.
        let answer = stage.call('A', Request::Admin(AdminRequest::Cluster)).await;
        let Some(Answer::Admin(AdminAnswer::Cluster(report))) = answer else { panic!("{answer:?}") };
        assert!(matches!(report.members[1], MemberState::Silent { .. }), "{report:?}");
    });
}

#[test]
fn a_client_follows_a_cluster_whose_disks_were_all_replaced_while_it_was_idle() {
    for refreshes in [false, true] {
        play(layout(3, "ABC"), async |stage| {
            let client = stage.client();
            client.put("k", "v").await.unwrap();
            client.refresh().await.unwrap();
            for server in 'A'..='C' {
                stage.start(server, None).await;
                sleep(LONG).await;
            }
            if refreshes {
                client.refresh().await.unwrap();
            } else {
                assert_eq!(client.get("k").await.unwrap().value().unwrap().unwrap(), "v");
            }
            assert_eq!(client.ring().id(), stage.ring('A').await.id());
        });
    }
}

#[test]
fn a_disk_that_has_left_one_cluster_joins_no_other() {
    play(layout(3, "ABC"), async |stage| {
        stage.change(layout(3, "ABCD")).await;
        stage.change(layout(3, "ABC")).await;
        let mut disks = found_anew(stage, "ABC").await;
        stage.start('D', disks.remove(&'D')).await;
        assert!(!stage.command('A', Some(layout(3, "ABCD")), "").await);
        stage.start('D', None).await;
        stage.change(layout(3, "ABCD")).await;
    });
}

#[test]
fn a_lone_server_with_data_that_a_cluster_claims_keeps_its_data() {
    play(layout(1, "A"), async |stage| {
        stage.change(layout(2, "AB")).await;
        let mut disks = found_anew(stage, "A").await;
        stage.put('A', &key_of("AB"), 1, 1).await.unwrap();
        stage.start('B', disks.remove(&'B')).await;
        sleep(LONG).await;
        assert_eq!(stage.health('A'), "other_cluster");
        stage.kill('B');
        stage.restart('A').await;
        sleep(LONG).await;
        assert_eq!((stage.health('A'), stage.holders("A", &key_of("AB")).await), ("ok", "A".into()));
    });
}
