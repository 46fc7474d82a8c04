//! Each fault causes its health state, and the state clears with the fault.

use dkvs::{Health, HealthState, Liveness};
use dkvs_metrics::Source;
use tokio::time::sleep;

use crate::helpers::stage::{A_MOMENT, LONG, Stage, index, key_of, layout, name, play};
use dkvs_testkit::network::Link;

/// The health that a server reports to a client, and whether older clients see a problem.
async fn told(stage: &Stage, server: char) -> (Health, bool) {
    let (ring, mut reports) = stage.client().health(LONG).await;
    let report = reports.remove(ring.servers().position(&name(server)).unwrap().as_usize());
    (report.health.unwrap(), !report.status.unwrap().poisoned.is_empty())
}

/// Checks both the state that a server publishes on its own and the one that it reports when asked.
async fn is(stage: &Stage, server: char, state: HealthState) {
    assert_eq!(stage.server(server).metrics().health().unwrap().state, state, "{server}");
    let (health, is_poisoned) = told(stage, server).await;
    assert_eq!((health.state, is_poisoned), (state, !state.takes_writes()), "{server}");
}

#[test]
fn a_server_tells_that_its_disk_hangs_while_it_does() {
    play(layout(3, "ABC"), async |stage| {
        sleep(LONG).await;
        stage.disk('B').hold_commits(true);
        stage.put('A', &key_of("ABC"), 3, 2).await.unwrap();
        sleep(LONG / 10).await;
        is(stage, 'B', HealthState::Ok).await;
        sleep(LONG).await;
        is(stage, 'B', HealthState::DiskHangs).await;
        is(stage, 'A', HealthState::Ok).await;
        stage.disk('B').hold_commits(false);
        sleep(LONG).await;
        is(stage, 'B', HealthState::Ok).await;
    });
}

#[test]
fn idle_servers_find_a_firewall_and_do_not_take_a_dead_server_for_one() {
    play(layout(3, "ABC"), async |stage| {
        sleep(LONG).await;
        stage.link('A', "B", Link::NoTcp);
        sleep(LONG).await;
        is(stage, 'A', HealthState::TcpBlocked).await;
        is(stage, 'C', HealthState::Ok).await;
        let reason = told(stage, 'A').await.0.reason;
        assert_eq!(reason, format!("only UDP reaches {}, so long values do not", name('B')));
        stage.link('A', "B", Link::Whole);
        sleep(LONG).await;
        is(stage, 'A', HealthState::Ok).await;

        // Cut the link at every phase of the probe cycle.
        for _ in 0..20 {
            stage.link('A', "B", Link::Cut);
            for _ in 0..100 {
                sleep(A_MOMENT).await;
                assert_eq!(stage.server('A').metrics().health().unwrap().state, HealthState::Ok);
            }
            stage.link('A', "B", Link::Whole);
            sleep(27 * A_MOMENT).await;
        }
    });
}

/// Has A send B a value that needs a connection, and fail.
async fn fail_to_connect(stage: &Stage) {
    stage.link('A', "B", Link::NoTcp);
    stage.client().put(key_of("ABC"), vec![0; 100_000]).w(3).await.unwrap_err();
}

/// What A's status says against B.
async fn complaint(stage: &Stage) -> Option<String> {
    let (ring, mut reports) = stage.client().health(LONG).await;
    let peers = reports.remove(0).status.unwrap().peers;
    let peer = peers.into_iter().find(|peer| peer.server == index(&ring, 'B')).unwrap();
    (peer.liveness != Liveness::Up).then_some(peer.reason)
}

#[test]
fn connections_that_fail_for_a_moment_are_no_firewall() {
    play(layout(3, "ABC"), async |stage| {
        sleep(LONG).await;
        fail_to_connect(stage).await;
        stage.link('A', "B", Link::Whole);
        for _ in 0..100 {
            assert_eq!((complaint(stage).await, stage.health('A')), (None, "ok"));
            sleep(A_MOMENT).await;
        }
    });
}

#[test]
#[ignore = "second tier"]
fn a_firewall_is_blamed_only_while_it_blocks() {
    // The firewall opens at every phase of the probe cycle.
    for phase in 0..8 {
        play(layout(3, "ABC"), async |stage| {
            sleep(LONG).await;
            fail_to_connect(stage).await;
            sleep((80 + 20 * phase) * A_MOMENT).await;
            assert!(complaint(stage).await.unwrap().contains("firewall"));
            assert_eq!(stage.health('A'), "tcp_blocked");
            stage.link('A', "B", Link::Whole);
            sleep(50 * A_MOMENT).await;
            assert_eq!((complaint(stage).await, stage.health('A')), (None, "ok"));
        });
    }
}

#[test]
fn a_server_that_joins_is_filling_and_one_that_has_left_says_so() {
    play(layout(2, "ABC"), async |stage| {
        sleep(LONG).await;
        assert!(stage.command('A', Some(layout(2, "ABD")), "").await);
        // A change waits for every server.
        stage.link('C', "ABD", Link::Cut);
        sleep(LONG).await;
        is(stage, 'D', HealthState::Filling).await;
        stage.link('C', "ABD", Link::Whole);
        assert!(stage.change_ends().await);
        is(stage, 'D', HealthState::Ok).await;
        assert_eq!(stage.server('C').metrics().health().unwrap().state, HealthState::Left);
    });
}

#[test]
#[ignore = "second tier"]
fn a_server_on_an_empty_disk_or_a_replaced_one_says_so() {
    play(layout(3, "ABC"), async |stage| {
        sleep(LONG).await;
        stage.put('A', &key_of("ABC"), 3, 3).await.unwrap();
        stage.change(layout(3, "ABCD")).await;
        let old = stage.disk('B').copy().await;
        stage.link('D', "ABC", Link::Cut);
        sleep(LONG).await;
        stage.start('B', None).await;
        sleep(LONG).await;
        is(stage, 'B', HealthState::EmptyDisk).await;

        stage.link('D', "ABC", Link::Whole);
        assert!(stage.command('A', Some(layout(3, "ABCD")), "B").await);
        stage.link('D', "ABC", Link::Cut);
        sleep(LONG).await;
        is(stage, 'B', HealthState::Filling).await;
        stage.link('D', "ABC", Link::Whole);
        assert!(stage.change_ends().await);
        is(stage, 'B', HealthState::Ok).await;

        stage.start('B', Some(old)).await;
        sleep(LONG).await;
        is(stage, 'B', HealthState::OtherDisk).await;
    });
}
