//! A disk votes on registers only if it has all its votes, and then it does vote (docs/internals/decisions/0030).

use dkvs::Client;
use dkvs_core::register::name_of;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::register::{ReadRegisters, Voting};
use dkvs_proto::message::{Answer, Request};
use dkvs_testkit::TestDisk;
use tokio::time::sleep;

use crate::helpers::register_stage::{ARE_COPIES, play, value};
use crate::helpers::stage::{A_MOMENT, LONG, Stage, index, key_of, layout};
use dkvs_testkit::network::Link;

async fn voting(stage: &Stage, server: char) -> Voting {
    let answer = stage.call(server, Request::Admin(AdminRequest::Registers)).await;
    let Some(Answer::Admin(AdminAnswer::Registers(report))) = answer else { panic!("{answer:?}") };
    report.voting
}

/// Starts a server on a disk that it can tell from the original.
async fn start_on_copy(stage: &Stage, server: char, copy: TestDisk) {
    ARE_COPIES.set(true);
    stage.start(server, Some(copy)).await;
    ARE_COPIES.set(false);
}

/// Has a server vote on a register, and returns its disk from before that.
async fn copy_before_a_vote(stage: &Stage, client: &Client, server: char, owners: &str) -> TestDisk {
    sleep(20 * A_MOMENT).await;
    let copy = stage.disk(server).copy().await;
    client.register(1, key_of(owners)).set("new").await.unwrap();
    sleep(20 * A_MOMENT).await;
    copy
}

// ------------------------------------------------------------------------------------------------- witnesses

/// Returns a snapshot of C that lacks a vote of which only A knows. B is up, and C is down.
async fn snapshot_that_only_a_exposes(stage: &Stage, client: &Client) -> TestDisk {
    client.register(1, key_of("ABC")).set("old").await.unwrap();
    sleep(20 * A_MOMENT).await;
    stage.kill('B');
    let snapshot = copy_before_a_vote(stage, client, 'C', "ABC").await;
    stage.kill('C');
    stage.link('A', "B", Link::Cut);
    stage.restart('B').await;
    snapshot
}

#[test]
fn a_slow_witness_is_heard_before_the_first_vote() {
    play(layout(3, "ABC"), async |stage, client| {
        let snapshot = snapshot_that_only_a_exposes(stage, &client).await;
        stage.link('A', "C", Link::Slow(A_MOMENT));
        stage.start('C', Some(snapshot)).await;
        for _ in 0..100 {
            assert_ne!(voting(stage, 'C').await, Voting::Yes);
            sleep(A_MOMENT / 5).await;
        }
        assert_eq!(voting(stage, 'C').await, Voting::No);
    });
}

#[test]
fn a_witness_that_returns_ends_the_vote_although_the_counter_has_caught_up() {
    play(layout(3, "ABC"), async |stage, client| {
        let snapshot = snapshot_that_only_a_exposes(stage, &client).await;
        stage.link('A', "C", Link::Cut);
        stage.start('C', Some(snapshot)).await;
        sleep(LONG).await;
        let counter = client.register(1, key_of("CBA"));
        for _ in 0..20 {
            counter.add(1).await.unwrap();
        }
        stage.link('A', "BC", Link::Whole);
        for _ in 0..5 {
            counter.add(1).await.unwrap();
        }
        sleep(LONG).await;
        assert_eq!(stage.health('C'), "no_vote");
    });
}

#[test]
fn a_witness_that_returns_does_not_take_new_votes_for_lost_ones() {
    play(layout(3, "ABC"), async |stage, client| {
        let counter = client.register(1, key_of("CAB"));
        counter.add(1).await.unwrap();
        stage.link('A', "C", Link::Cut);
        stage.restart('C').await;
        sleep(LONG).await;
        counter.add(1).await.unwrap();
        stage.link('A', "C", Link::Whole);
        for key in ["ACB", "CAB"].map(key_of) {
            client.register(1, key).add(1).await.unwrap();
        }
        sleep(LONG).await;
        assert_eq!(voting(stage, 'C').await, Voting::Yes);
    });
}

#[test]
fn a_server_on_an_empty_disk_is_no_witness() {
    play(layout(3, "ABC"), async |stage, client| {
        let copy = snapshot_that_only_a_exposes(stage, &client).await;
        let unmounted = stage.disk('A').copy().await;
        stage.start('A', None).await;
        start_on_copy(stage, 'C', copy).await;
        sleep(LONG).await;
        assert_eq!(voting(stage, 'C').await, Voting::Checking);
        stage.start('A', Some(unmounted)).await;
        sleep(LONG).await;
        assert_eq!(stage.health('C'), "no_vote");
    });
}

#[test]
#[ignore = "second tier"]
fn a_witness_whose_disk_is_swapped_while_it_is_asked_is_asked_again() {
    for swapped_after in (4..10).map(|step| step * A_MOMENT * 3 / 2) {
        play(layout(3, "ABC"), async |stage, client| {
            let copy = snapshot_that_only_a_exposes(stage, &client).await;
            let unmounted = stage.disk('A').copy().await;
            stage.start('A', None).await;
            stage.link('A', "C", Link::Slow(A_MOMENT));
            start_on_copy(stage, 'C', copy).await;
            sleep(swapped_after).await;
            stage.start('A', Some(unmounted)).await;
            sleep(LONG).await;
            assert_eq!(stage.health('C'), "no_vote", "{swapped_after:?}");
        });
    }
}

#[test]
fn a_server_that_waits_long_for_a_witness_says_so_and_a_plain_restart_does_not() {
    play(layout(3, "ABC"), async |stage, _| {
        stage.kill('A');
        stage.start('B', Some(stage.disk('B').copy().await)).await;
        start_on_copy(stage, 'C', stage.disk('C').copy().await).await;
        for _ in 0..300 {
            sleep(A_MOMENT).await;
            assert_eq!(stage.health('B'), "ok");
        }
        assert_eq!(stage.health('C'), "vote_withheld");
        stage.restart('A').await;
        sleep(20 * A_MOMENT).await;
        assert_eq!((stage.health('C'), voting(stage, 'C').await), ("ok", Voting::Yes));
    });
}

// ---------------------------------------------------------------------------------------------- lone servers

#[test]
fn a_copy_from_before_a_join_needs_all_witnesses_however_long_it_was_alone() {
    play(layout(2, "AB"), async |stage, client| {
        let image = stage.disk('C').copy().await;
        stage.change(layout(3, "ABC")).await;
        stage.kill('B');
        let lock = client.register(1, key_of("BCA"));
        lock.set("held").await.unwrap();
        sleep(20 * A_MOMENT).await;
        stage.kill('A');
        start_on_copy(stage, 'C', image).await;
        sleep(LONG).await;
        stage.restart('B').await;
        sleep(LONG).await;
        assert_eq!(value(&lock).await, "?");
        stage.restart('A').await;
        sleep(LONG).await;
        assert_eq!((stage.health('C'), value(&lock).await), ("no_vote", "held".into()));
    });
}

#[test]
#[ignore = "second tier"]
fn a_founder_that_is_alone_again_never_answers_for_registers() {
    for (is_copy, health) in [(false, "ok"), (true, "older_copy")] {
        // The members' pings are due at different times after the start.
        for phase in 0..5 {
            play(layout(1, "A"), async |stage, client| {
                client.register(1, "old").set("v").await.unwrap();
                let copy = stage.disk('A').copy().await;
                let alone = stage.ring('A').await;
                stage.change(layout(3, "ABC")).await;
                client.register(1, "lock").set("held").await.unwrap();
                sleep(2 * phase * A_MOMENT).await;
                if is_copy {
                    start_on_copy(stage, 'A', copy).await;
                } else {
                    stage.start('A', None).await;
                }
                let read = ReadRegisters {
                    ring: alone.id(),
                    owner: index(&alone, 'A'),
                    command: Default::default(),
                    names: vec![name_of(1, b"lock")],
                };
                for _ in 0..50 {
                    let answer =
                        stage.call('A', Request::Client(ClientRequest::ReadRegisters(read.clone()))).await;
                    assert!(matches!(answer, Some(Answer::Client(ClientAnswer::Failed(_)))), "{answer:?}");
                    sleep(A_MOMENT).await;
                }
                sleep(LONG).await;
                assert_eq!(stage.health('A'), health);
            });
        }
    }
}

#[test]
fn a_lone_server_waits_only_until_its_disk_has_served_once() {
    play(layout(1, "A"), async |stage, _| {
        stage.restart('A').await;
        assert_eq!((voting(stage, 'A').await, stage.health('A')), (Voting::Checking, "ok"));
        sleep(10 * A_MOMENT).await;
        stage.start('A', Some(stage.disk('A').copy().await)).await;
        sleep(A_MOMENT / 10).await;
        assert_eq!(voting(stage, 'A').await, Voting::Yes);
    });
}

// ---------------------------------------------------------------------------------------- membership changes

#[test]
fn a_change_that_needs_a_server_without_a_vote_is_refused() {
    for (before, after) in [(3, 1), (1, 3)] {
        play(layout(before, "ABC"), async |stage, client| {
            let copy = copy_before_a_vote(stage, &client, 'C', "CAB").await;
            start_on_copy(stage, 'C', copy).await;
            sleep(LONG).await;
            assert_eq!(stage.health('C'), "no_vote");
            assert!(!stage.command('A', Some(layout(after, "ABC")), "").await);
        });
    }
}

#[test]
fn a_change_waits_for_a_server_that_loses_its_vote_until_the_right_disk_is_back() {
    for (before, after) in [(layout(3, "ABC"), layout(1, "ABC")), (layout(1, "ABC"), layout(3, "ABC"))] {
        play(before, async |stage, client| {
            let copy = copy_before_a_vote(stage, &client, 'C', "CAB").await;
            stage.kill('C');
            let right = stage.disk('C').copy().await;
            stage.begin_change(after).await;
            start_on_copy(stage, 'C', copy).await;
            assert!(!stage.change_ends().await);
            stage.start('C', Some(right)).await;
            assert!(stage.change_ends().await);
            assert_eq!(value(&client.register(1, key_of("CAB"))).await, "new");
        });
    }
}

#[test]
fn a_change_waits_for_a_new_owner_that_loses_its_vote_after_it_was_filled() {
    play(layout(1, "AB"), async |stage, client| {
        client.register(1, key_of("CAB")).set("v").await.unwrap();
        let image = stage.disk('C').copy().await;
        stage.begin_change(layout(1, "ABC")).await;
        stage.link('A', "B", Link::Cut);
        sleep(LONG).await;
        assert_eq!(stage.acceptors("C", &key_of("CAB")), "C");
        start_on_copy(stage, 'C', image).await;
        sleep(LONG).await;
        stage.link('A', "B", Link::Whole);
        assert!(!stage.change_ends().await);
        assert!(stage.command('A', None, "").await);
        assert_eq!(value(&client.register(1, key_of("CAB"))).await, "v");
    });
}
