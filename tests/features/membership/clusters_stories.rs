//! Two clusters with the same server names leave each other alone (docs/internals/decisions/0030).

use std::collections::BTreeMap;
use std::time::Duration;

use dkvs::cluster::MemberState;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use dkvs_proto::message::replica::Ask;
use dkvs_proto::message::{Answer, Request};
use dkvs_storage::Start;
use dkvs_testkit::TestDisk;
use tokio::time::sleep;

use crate::helpers::stage::{LONG, Stage, key_of, layout, play};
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

// ------------------------------------------------------------------------------------------ the last founder

/// Replaces the founders A and B by D and E, so that the list of C has only former servers. A and B still run.
async fn replace_founders(stage: &Stage) {
    stage.put('A', &key_of("ABC"), 3, 3).await.unwrap();
    stage.start('E', None).await;
    stage.change(layout(3, "BCD")).await;
    assert!(stage.command('C', Some(layout(3, "CDE")), "").await);
    sleep(LONG).await;
}

async fn is_refilled(stage: &Stage) -> bool {
    sleep(2 * LONG).await;
    stage.health('C') == "ok" && stage.holders("C", &key_of("ABC")).await == "C"
}

#[test]
#[ignore = "second tier"]
fn the_last_founder_is_refilled_although_its_list_has_only_former_servers() {
    for stopped in ["AB", "A", "B", ""] {
        play(layout(3, "ABC"), async |stage| {
            replace_founders(stage).await;
            stopped.chars().for_each(|server| stage.kill(server));
            stage.start('C', None).await;
            assert!(is_refilled(stage).await, "without {stopped:?}");
        });
    }
}

#[test]
fn the_last_founder_is_refilled_although_a_former_server_tells_it_a_view_that_is_long_gone() {
    play(layout(3, "ABC"), async |stage| {
        replace_founders(stage).await;
        stage.kill('B');
        stage.start('F', None).await;
        assert!(stage.command('C', Some(layout(3, "CEF")), "").await);
        sleep(LONG).await;
        stage.start('C', None).await;
        assert!(is_refilled(stage).await);
    });
}

#[test]
fn the_last_founder_keeps_an_early_write_and_is_refilled_with_a_present_list() {
    play(layout(3, "ABC"), async |stage| {
        replace_founders(stage).await;
        "AB".chars().for_each(|server| stage.kill(server));
        stage.start('C', None).await;
        stage.put('C', &key_of("CAB"), 3, 1).await.unwrap();
        sleep(LONG).await;
        assert_eq!((stage.health('C'), stage.holders("C", &key_of("CAB")).await), ("other_disk", "C".into()));

        stage.start_with_list('C', layout(3, "CDE"), TestDisk::default(), Start::New).await;
        stage.put('C', &key_of("CAB"), 3, 1).await.unwrap_err();
        assert!(is_refilled(stage).await);
    });
}

#[test]
#[ignore = "second tier"]
fn a_founder_of_a_new_cluster_follows_no_earlier_one_that_has_none_of_its_servers() {
    // Either another founder answers, or too little is left of the earlier cluster.
    for (founders, stopped) in [("AC", "AB"), ("C", "ABE")] {
        play(layout(3, "ABC"), async |stage| {
            replace_founders(stage).await;
            stopped.chars().for_each(|server| stage.kill(server));
            stage.kill('C');
            for server in founders.chars() {
                stage.start(server, None).await;
            }
            sleep(LONG).await;
            for server in "AB".chars().filter(|server| !founders.contains(*server)) {
                stage.start(server, None).await;
            }
            sleep(LONG).await;
            assert_eq!(stage.view('C').await.old, layout(3, "ABC"), "{founders}");
            stage.put('C', &key_of("ABC"), 3, 3).await.unwrap();
        });
    }
}

// ------------------------------------------------------------------------------------------- planned servers

#[test]
#[ignore = "second tier"]
fn new_servers_whose_list_has_all_of_them_are_added_one_by_one() {
    for pause in [Duration::ZERO, LONG] {
        play(layout(3, "ABC"), async |stage| {
            stage.put('A', &key_of("ABC"), 3, 3).await.unwrap();
            // The second pair meets a cluster that has changed already.
            for (first, both) in [("ABCD", "ABCDE"), ("ABCDEF", "ABCDEFG")] {
                for server in both[both.len() - 2..].chars() {
                    stage.start_with_list(server, layout(3, both), TestDisk::default(), Start::New).await;
                }
                sleep(LONG).await;
                stage.begin_change(layout(3, first)).await;
                sleep(pause).await;
                stage.change(layout(3, both)).await;
                assert!(both.chars().all(|server| stage.health(server) == "ok"), "{both}, {pause:?}");
            }
            stage.get('G', &key_of("ABC"), 3, 3).await.unwrap();
        });
    }
}

#[test]
fn a_founder_of_another_cluster_is_added_only_once_its_list_has_this_cluster() {
    play(layout(3, "ABC"), async |stage| {
        stage.start_with_list('D', layout(2, "DE"), TestDisk::default(), Start::New).await;
        sleep(LONG).await;
        assert!(!stage.command('A', Some(layout(3, "ABCD")), "").await);
        stage.start_with_list('D', layout(3, "ABCDE"), TestDisk::default(), Start::New).await;
        stage.change(layout(3, "ABCD")).await;
    });
}
