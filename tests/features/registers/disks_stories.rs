//! The rules for registers on disks that miss, lose or hand over states (docs/internals/decisions/0026).

use bytes::Bytes;
use dkvs::{Client, HealthState};
use dkvs_core::register::{Ballot, name_of};
use dkvs_driver::listing::Listing;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::register::{Phase, Voted};
use dkvs_replica::registers::storage_key_of;
use dkvs_storage::{Batch, Durability, Keyspace, Store};
use dkvs_testkit::network::Link;
use futures::TryStreamExt;
use tokio::time::{Instant, sleep};

use crate::helpers::register_stage::{ARE_COPIES, CACHE_BYTES, accept, play, prepare, round, value};
use crate::helpers::stage::{A_MOMENT, LONG, Stage, key_of, layout, name};

async fn spoil(stage: &Stage, server: char, keyspace: Keyspace, place: Bytes) {
    let mut garbage = Batch::new();
    garbage.put(keyspace, place, "garbage");
    stage.disk(server).commit(garbage, Durability::Fsync).await.unwrap();
}

pub(crate) async fn damage(stage: &Stage, server: char, keyspace: Keyspace, place: Bytes) {
    stage.kill(server);
    spoil(stage, server, keyspace, place).await;
    stage.restart(server).await;
}

async fn health(client: &Client, server: char) -> HealthState {
    let (ring, mut all) = client.health(10 * A_MOMENT).await;
    all.remove(ring.servers().position(&name(server)).unwrap().as_usize()).health.unwrap().state
}

async fn recover(stage: &Stage, client: &Client) {
    client.recover_registers(stage.view('B').await.epoch).await.unwrap();
    sleep(20 * A_MOMENT).await;
}

#[test]
fn anti_entropy_brings_missed_and_abandoned_states_under_a_new_ballot() {
    play(layout(3, "ABC"), async |stage, client| {
        let (missed, abandoned) = (key_of("ABC"), key_of("BAC"));
        stage.kill('C');
        client.register(1, &missed).set("v").await.unwrap();
        let written = stage.held('B', &missed).unwrap().head().ballot;
        stage.vote('A', &abandoned, accept(100, "v")).await;
        sleep(LONG).await;
        stage.restart('C').await;
        sleep(LONG).await;
        for (key, before) in [(&missed, written), (&abandoned, Ballot { round: round(100), step: 1 })] {
            let held = Vec::from_iter("ABC".chars().map(|server| stage.held(server, key).unwrap()));
            assert!(held.iter().all(|state| *state == held[0]) && held[0].head().ballot > before);
        }
        let listed: Vec<Bytes> = client.driver().stream(Listing::Registers(1)).try_collect().await.unwrap();
        assert!(listed.contains(&missed), "{listed:?}");
        assert_eq!(client.driver().stream(Listing::Registers(2)).try_next().await.unwrap(), None);
    });
}

#[test]
fn a_disk_that_was_put_back_votes_no_more_until_an_operator_says_so() {
    play(layout(3, "ABC"), async |stage, client| {
        let register = client.register(1, key_of("ABC"));
        register.set("old").await.unwrap();
        sleep(20 * A_MOMENT).await;
        let backup = stage.disk('C').copy().await;
        stage.kill('B');
        register.set("new").await.unwrap();
        sleep(20 * A_MOMENT).await;
        stage.kill('A');
        stage.kill('C');
        stage.restart('B').await;

        // Only A knows of the last vote, so a majority of the servers is not enough.
        ARE_COPIES.set(true);
        stage.start('C', Some(backup)).await;
        ARE_COPIES.set(false);
        assert_eq!(value(&register).await, "?");
        stage.restart('C').await;
        assert_eq!(value(&register).await, "?");
        stage.restart('A').await;
        sleep(20 * A_MOMENT).await;
        assert_eq!(health(&client, 'C').await, HealthState::NoVote);
        assert_eq!(value(&register).await, "new");
        client.put("quorum", "v").w(3).await.unwrap();

        stage.kill('A');
        assert_eq!(value(&register).await, "?");
        stage.restart('A').await;
        recover(stage, &client).await;
        stage.kill('A');
        assert_eq!((value(&register).await, health(&client, 'C').await), ("new".into(), HealthState::Ok));
    });
}

#[test]
fn a_client_that_waits_for_progress_is_soon_told_that_too_few_can_vote() {
    play(layout(3, "ABC"), async |stage, client| {
        client.driver().wait_for_progress(LONG);
        let register = client.register(1, key_of("BAC"));
        register.set("v").await.unwrap();
        sleep(LONG).await;
        let copy = stage.disk('C').copy().await;
        stage.kill('A');
        stage.kill('C');
        ARE_COPIES.set(true);
        stage.start('C', Some(copy)).await;
        ARE_COPIES.set(false);
        sleep(LONG).await;
        let began = Instant::now();
        let error = register.get().await.unwrap_err();
        assert!(began.elapsed().as_secs() < 3, "{:?}", began.elapsed());
        assert!(error.to_string().contains("vote"), "{error}");
    });
}

#[test]
fn a_damaged_promise_ends_the_vote_and_a_disk_that_stayed_needs_only_a_majority() {
    play(layout(3, "ABC"), async |stage, client| {
        let register = client.register(1, key_of("ABC"));
        register.set("v").await.unwrap();
        stage.kill('A');
        stage.restart('B').await;
        assert_eq!(value(&register).await, "v");
        damage(stage, 'C', Keyspace::Meta, "acceptor".into()).await;
        assert_eq!(health(&client, 'C').await, HealthState::NoVote);
    });
}

#[test]
fn a_damaged_state_is_not_absent_and_only_a_new_round_replaces_it() {
    CACHE_BYTES.set(0);
    play(layout(3, "ABC"), async |stage, client| {
        let key = key_of("ABC");
        let register = client.register(1, &key);
        stage.kill('C');
        register.set("old").await.unwrap();
        let late = Phase::Accept {
            state: stage.held('B', &key).unwrap().bytes().clone(),
            purpose: None,
            delta: None,
        };
        register.set("new").await.unwrap();
        stage.kill('A');
        stage.restart('C').await;
        spoil(stage, 'B', Keyspace::Registers, storage_key_of(&name_of(1, &key))).await;
        assert!(matches!(stage.vote('B', &key, late).await, Voted::TooLate(_)));
        assert_eq!(value(&register).await, "?");

        stage.restart('A').await;
        sleep(LONG).await;
        assert_eq!(stage.held('B', &key).unwrap().value().unwrap().bytes, "new");

        "ABC".chars().for_each(|server| stage.kill(server));
        for server in "AB".chars() {
            damage(stage, server, Keyspace::Registers, storage_key_of(&name_of(1, &key))).await;
        }
        stage.restart('C').await;
        assert_eq!(value(&register).await, "?");
        recover(stage, &client).await;
        assert_ne!(value(&register).await, "?");
    });
}

// --------------------------------------------------------------------------------------- membership changes

#[test]
fn a_server_that_does_not_vote_holds_up_no_change() {
    play(layout(3, "ABC"), async |stage, client| {
        let register = client.register(1, key_of("DCAB"));
        register.set("v").await.unwrap();
        damage(stage, 'C', Keyspace::Meta, "acceptor".into()).await;
        stage.change(layout(3, "ABCD")).await;
        assert_eq!(value(&register).await, "v");
    });
}

#[test]
fn a_change_that_begins_before_the_servers_have_met_has_registers() {
    play(layout(3, "ABC"), async |stage, client| {
        "ABC".chars().for_each(|server| stage.kill(server));
        for server in "AB".chars() {
            stage.start(server, None).await;
        }
        assert!(stage.command('A', Some(layout(3, "ABD")), "C").await);
        assert!(stage.view('A').await.features().has_met());
        client.register(1, "k").set("v").await.unwrap();
    });
}

#[test]
fn votes_count_in_one_view_and_need_both_layouts() {
    play(layout(1, "A"), async |stage, client| {
        let (key, before) = (key_of("BA"), stage.ring('A').await);
        let register = client.register(1, &key);
        register.set("old").await.unwrap();
        stage.begin_change(layout(1, "AB")).await;
        stage.link('A', "B", Link::Cut);
        let voted = stage.vote_in(&before, 'A', &key, accept(100, "late")).await;
        assert!(matches!(voted, Voted::Refused(Refusal::WrongRing { .. })), "{voted:?}");
        assert!(register.set("new").await.is_err());
    });
}

#[test]
fn a_new_view_gives_every_group_the_highest_promise() {
    play(layout(3, "ABC"), async |stage, _| {
        stage.vote('A', &key_of("ABCD"), prepare(100)).await;
        stage.kill('C');
        stage.begin_change(layout(3, "ABD")).await;
        // Neither of the others has heard of the promise, and A inherits nothing from itself.
        stage.link('A', "BD", Link::Cut);
        for key in ["ABCD", "BACD", "CABD", "DBAC"].map(key_of) {
            assert_eq!(stage.vote('A', &key, accept(99, "late")).await, Voted::TooLate(round(100)));
        }
    });
}

#[test]
fn new_owners_get_the_states_the_floor_and_the_promise() {
    play(layout(1, "A"), async |stage, client| {
        let (kept, deleted, id) =
            (client.register(1, "kept"), client.register(1, "deleted"), client.operation_id());
        kept.set("v").await.unwrap();
        deleted.add(1).id(id).await.unwrap();
        deleted.delete().await.unwrap();
        sleep(LONG).await;
        stage.change(layout(1, "B")).await;
        assert_eq!(value(&kept).await, "v");
        assert!(deleted.add(1).id(id).await.unwrap_err().is_unknown());
    });
    // No proposal runs during this change, so only the hand-over can tell B of the round.
    play(layout(1, "AB"), async |stage, client| {
        let key = key_of("AB");
        assert!(matches!(stage.vote('A', &key, prepare(100)).await, Voted::Promised { .. }));
        stage.change(layout(1, "B")).await;
        client.register(1, &key).set("v").await.unwrap();
        assert!(stage.held('B', &key).unwrap().head().ballot.round > round(100));
    });
}
