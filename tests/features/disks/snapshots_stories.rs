//! A disk or a machine that goes back in time loses no later write, and shows no replaced value
//! (docs/internals/decisions/0004).

use bytes::Bytes;
use dkvs::Client;
use dkvs_cluster::ServerConfig;
use dkvs_proto::message::register::{RegisterAsk, VoteCount};
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_storage::Start;
use dkvs_testkit::TestDisk;
use dkvs_testkit::network::Link;
use tokio::time::sleep;

use crate::helpers::register_stage::ARE_COPIES;
use crate::helpers::stage::{A_MOMENT, CLIENT, LONG, Stage, key_of, layout, name, play_with};

/// A vote counter that no story reaches.
const FAR_AHEAD: u64 = 1 << 40;

/// Plays a story on three servers, in which no tombstone GC can expose a rollback.
fn play(story: impl AsyncFnOnce(&Stage, Client)) {
    let settings = |config: &mut ServerConfig| {
        config.reap_interval = std::time::Duration::ZERO;
        config.is_original = !ARE_COPIES.get();
    };
    play_with(layout(3, "ABC"), settings, async |stage| {
        sleep(10 * A_MOMENT).await;
        story(stage, stage.client()).await;
    });
}

async fn value(client: &Client, key: &Bytes) -> Option<Bytes> {
    client.get(key.clone()).await.ok()?.value().unwrap().cloned()
}

/// Returns a disk of C with the old password. Only A and the present disk of C have the new one. A and C are down.
async fn disk_with_old_password(stage: &Stage, client: &Client, key: &Bytes) -> (TestDisk, TestDisk) {
    client.put(key.clone(), "old").w(3).await.unwrap();
    sleep(30 * A_MOMENT).await;
    let older = stage.disk('C').copy().await;
    stage.link('B', "AC", Link::Cut);
    client.put(key.clone(), "new").await.unwrap();
    sleep(30 * A_MOMENT).await;
    stage.kill('C');
    stage.link('B', "C", Link::Whole);
    (older, stage.disk('A').copy().await)
}

#[test]
fn writes_after_a_rollback_to_a_clean_stop_are_kept() {
    play(async |stage, client| {
        let key = key_of("CAB");
        client.put(key.clone(), "monday").w(3).await.unwrap();
        stage.server('C').stop(A_MOMENT).await.unwrap();
        let snapshot = stage.disk('C').copy().await;
        stage.start_as('C', snapshot.copy().await, Start::Clean).await;
        sleep(LONG).await;
        for day in ["tuesday", "wednesday", "thursday"] {
            client.put(key.clone(), day).w(3).await.unwrap();
        }

        stage.start_as('C', snapshot, Start::Clean).await;
        stage.put('C', &key, 3, 3).await.unwrap();
        sleep(LONG).await;
        assert_eq!(value(&client, &key).await.unwrap(), "v");
    });
}

#[test]
fn an_older_copy_counts_in_no_read_until_it_is_repaired() {
    play(async |stage, client| {
        let key = key_of("ACB");
        let (older, disk_of_a) = disk_with_old_password(stage, &client, &key).await;
        // A exposes the rollback, and fails before it has repaired anything.
        stage.start('C', Some(older)).await;
        sleep(A_MOMENT / 4).await;
        stage.kill('A');
        sleep(LONG).await;
        assert_eq!(stage.health('C'), "no_vote");
        assert_eq!(value(&client, &key).await, None);
        assert!(stage.get('B', &key, 3, 2).await.is_err() && stage.get('C', &key, 3, 2).await.is_err());

        stage.start('A', Some(disk_of_a)).await;
        sleep(LONG).await;
        stage.link(CLIENT, "AB", Link::Cut);
        stage.link('C', "AB", Link::Cut);
        assert_eq!(client.get(key).r(1).await.unwrap().value().unwrap().unwrap(), "new");
    });
}

#[test]
fn a_copied_directory_counts_in_no_read_until_all_servers_have_answered() {
    play(async |stage, client| {
        let key = key_of("ACB");
        let (older, disk_of_a) = disk_with_old_password(stage, &client, &key).await;
        stage.kill('A');
        ARE_COPIES.set(true);
        stage.start('C', Some(older)).await;
        ARE_COPIES.set(false);
        sleep(LONG).await;
        assert_eq!(value(&client, &key).await, None);

        stage.start('A', Some(disk_of_a)).await;
        sleep(LONG).await;
        assert_eq!(client.get(key).r(3).await.unwrap().value().unwrap().unwrap(), "new");
    });
}

/// Tells A and B a counter that C has not reached. They then know what they would know if C had run for longer, and
/// had been reverted to the present moment.
async fn tell_of_a_lost_future(stage: &Stage, count: u64) {
    let disk = stage.view('A').await.disks[&name('C')];
    for witness in ['A', 'B'] {
        let count = Ask::Register(RegisterAsk::Count(VoteCount { disk, count }));
        assert_eq!(stage.ask(witness, &stage.ring(witness).await, count).await, Some(ReplicaAnswer::Alive));
    }
}

/// Writes at C for some time, and returns the counter that A then knows for it.
async fn counter_after_writes(stage: &Stage, moments: u32) -> u64 {
    for _ in 0..moments {
        stage.put('C', &key_of("CAB"), 3, 1).await.unwrap();
        sleep(A_MOMENT).await;
    }
    let ask = Ask::Register(RegisterAsk::CountOf(stage.view('A').await.disks[&name('C')]));
    match stage.ask('A', &stage.ring('A').await, ask).await {
        Some(ReplicaAnswer::Count { count, .. }) => count,
        answer => panic!("{answer:?}"),
    }
}

#[test]
#[ignore = "second tier"]
fn a_reverted_machine_does_not_catch_up_with_its_lost_counter_while_it_is_cut_off() {
    play(async |stage, _| {
        let first = counter_after_writes(stage, 30).await;
        let second = counter_after_writes(stage, 100).await;
        stage.link('C', "AB", Link::Cut);
        tell_of_a_lost_future(stage, second + (second - first)).await;
        counter_after_writes(stage, 300).await;
        stage.link('C', "AB", Link::Whole);
        sleep(LONG).await;
        assert_eq!(stage.health('C'), "older_copy");
    });
}

#[test]
fn a_reverted_machine_whose_peers_have_other_clocks_gets_no_put_acknowledged_and_never_serves_again() {
    play(async |stage, client| {
        let key = key_of("CAB");
        client.put(key.clone(), "before").w(3).await.unwrap();
        tell_of_a_lost_future(stage, FAR_AHEAD).await;
        for peer in ['A', 'B'] {
            stage.start(peer, Some(stage.disk(peer).copy().await)).await;
        }
        assert!(stage.put('C', &key, 3, 2).await.is_err());
        sleep(30 * A_MOMENT).await;
        assert_eq!(stage.health('C'), "older_copy");

        stage.restart('C').await;
        assert_eq!(stage.health('C'), "other_disk");
        stage.start('C', None).await;
        assert!(stage.change_ends().await);
        assert_eq!(stage.health('C'), "ok");
    });
}

#[test]
fn a_silence_excludes_a_server_only_if_its_peers_know_a_future_that_it_has_lost() {
    for (is_reverted, health) in [(false, "ok"), (true, "older_copy")] {
        play(async |stage, client| {
            client.put(key_of("CAB"), "before").w(3).await.unwrap();
            stage.link('C', "AB", Link::Cut);
            if is_reverted {
                tell_of_a_lost_future(stage, FAR_AHEAD).await;
            }
            sleep(LONG).await;
            stage.link('C', "AB", Link::Whole);
            sleep(LONG).await;
            assert_eq!(stage.health('C'), health);
        });
    }
}
