//! The rules for a membership change (docs/internals/decisions/0016).

use std::time::Duration;

use bytes::Bytes;
use dkvs::Error;
use dkvs_cluster::ServerConfig;
use dkvs_core::causal::record::Record;
use dkvs_core::causal::version::{Actor, Dot, VersionVector};
use dkvs_core::limits::VERSION_VECTOR_LEN_MAX;
use dkvs_proto::message::client::Failure;
use dkvs_proto::message::reap::ForgetStep;
use dkvs_proto::message::replica::Entry;
use dkvs_proto::message::replica::{Ask, Cause, ReplicaAnswer};
use dkvs_proto::message::{self, Refusal};
use dkvs_proto::record;
use dkvs_storage::{Durability, Keyspace};
use dkvs_testkit::TestDisk;
use tokio::time::sleep;

use crate::helpers::stage::{
    A_MOMENT, CLIENT, LONG, Stage, address, key_of, layout, merge, name, play, play_with,
};
use dkvs_testkit::network::Link;

// ------------------------------------------------------------------------------------------------- requests

#[test]
fn a_server_takes_no_record_from_another_view() {
    play(layout(2, "AB"), async |stage| {
        let before = stage.ring('A').await;
        stage.begin_change(layout(2, "ABC")).await;
        let answer = stage.ask('A', &before, merge(&key_of("ABC"))).await;
        assert!(matches!(answer, Some(ReplicaAnswer::Refused(Refusal::WrongRing { .. }))), "{answer:?}");
    });
}

#[test]
fn a_put_that_waited_for_the_disk_makes_no_event_in_a_later_view() {
    play(layout(1, "A"), async |stage| {
        stage.put('A', &"other".into(), 1, 1).await.unwrap();
        stage.restart('A').await;
        stage.disk('A').hold(Some(Keyspace::Records));
        let key = key_of("AB");
        let (put, ()) = tokio::join!(stage.put('A', &key, 1, 1), async {
            sleep(5 * A_MOMENT).await;
            stage.begin_change(layout(1, "AB")).await;
            stage.disk('A').hold(None);
        });
        assert!(matches!(put, Err(Failure::Refused(Refusal::WrongRing { .. }))), "{put:?}");
        assert_eq!(stage.holders("AB", &key).await, "");
    });
}

#[test]
fn puts_and_gets_need_the_owners_of_both_layouts() {
    play(layout(1, "A"), async |stage| {
        let key = key_of("BA");
        stage.begin_change(layout(1, "AB")).await;
        stage.link('A', "B", Link::Cut);
        for coordinator in ['A', 'B'] {
            assert!(
                matches!(stage.put(coordinator, &key, 1, 1).await, Err(Failure::Quorum(_))),
                "{coordinator}"
            );
            assert!(
                matches!(stage.get(coordinator, &key, 1, 1).await, Err(Failure::Quorum(_))),
                "{coordinator}"
            );
        }
    });
}

#[test]
fn the_new_owner_has_the_result_of_a_get_before_the_answer() {
    play(layout(1, "A"), async |stage| {
        let key = key_of("BA");
        stage.put('A', &key, 1, 1).await.unwrap();
        stage.begin_change(layout(1, "AB")).await;
        assert_eq!(stage.holders("AB", &key).await, "A");
        assert!(stage.client().get(key.clone()).await.unwrap().latest().is_some());
        assert_eq!(stage.holders("AB", &key).await, "AB");
    });
}

#[test]
fn a_put_that_may_have_begun_is_unknown_though_its_numbers_no_longer_fit() {
    play(layout(2, "ABC"), async |stage| {
        let (client, key) = (stage.client(), key_of("ABC"));
        client.put(key.clone(), "1").n(3).await.unwrap();
        stage.change(layout(2, "AB")).await;
        stage.link(CLIENT, "A", Link::Cut);
        let put = client.put(key, "2").n(3).await;
        assert!(matches!(put, Err(Error::Unknown(_))), "{put:?}");
    });
}

// ------------------------------------------------------------------------------------- the end of a change

#[test]
fn a_change_ends_when_the_copies_are_on_the_new_disks() {
    play_with(
        layout(1, "A"),
        |config| config.durability = Durability::Memory,
        async |stage| {
            let key = key_of("BA");
            stage.put('A', &key, 1, 1).await.unwrap();
            stage.begin_change(layout(1, "AB")).await;
            stage.disk('B').hold(Some(Keyspace::Records));
            assert!(!stage.change_ends().await, "B cannot compare");
            stage.disk('B').hold(None);
            // B syncs for the next view anyway, so check its disk as it was before A decided.
            let mut left = TestDisk::default();
            while dkvs_cluster::view_in(&*stage.disk('A')).await.unwrap().unwrap().new.is_some() {
                left = stage.disk('B').after_power_cut().await;
                sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(left.entries(Keyspace::Records).len(), 1);
        },
    );
}

#[test]
fn a_change_waits_for_a_server_that_is_cut_off_until_it_is_given_up() {
    play(layout(1, "ABC"), async |stage| {
        stage.begin_change(layout(1, "AB")).await;
        stage.link('C', "AB", Link::Cut);
        assert!(!stage.change_ends().await);
        assert!(stage.command('A', Some(layout(1, "AB")), "C").await);
        assert!(stage.change_ends().await);
    });
}

#[test]
fn a_minority_decides_no_view() {
    play(layout(1, "ABC"), async |stage| {
        stage.change(layout(2, "ABC")).await;
        stage.link('A', "BC", Link::Cut);
        assert!(!stage.command('A', Some(layout(3, "ABC")), "").await);
        assert!(stage.command('B', Some(layout(1, "ABC")), "").await);
    });
}

/// The pauses hit each stage: before the others enter the view, and before and after the data is copied.
#[test]
fn an_abort_at_any_stage_leaves_the_old_layout_whole() {
    let mut copied = Vec::new();
    for pause_ms in [0, 3, 10, 100, 520, 540, 900] {
        play(layout(2, "AB"), async |stage| {
            let (before, during) = (key_of("CDAB"), key_of("DCBA"));
            stage.put('A', &before, 2, 2).await.unwrap();
            assert!(stage.command('A', Some(layout(2, "CD")), "").await);
            let (put, ()) = tokio::join!(stage.put('A', &during, 2, 2), async {
                sleep(Duration::from_millis(pause_ms)).await;
                copied.push(!stage.holders("CD", &before).await.is_empty());
                assert!(stage.command('A', None, "").await, "{pause_ms} ms");
            });
            put.unwrap();
            assert!(stage.change_ends().await);
            assert_eq!(stage.view('B').await.old, layout(2, "AB"));
            for key in [before, during] {
                assert_eq!(stage.holders("AB", &key).await, "AB", "{pause_ms} ms");
            }
        });
    }
    assert!(copied.contains(&false) && copied.contains(&true), "{copied:?}");
}

// --------------------------------------------------------------------------------------------- extra copies

#[test]
fn an_extra_copy_does_not_leave_with_its_server() {
    play_with(
        layout(1, "ABC"),
        |config| config.hint_bytes_max = 0,
        async |stage| {
            let key = key_of("ACB");
            stage.link('C', "A", Link::Cut);
            stage.put('C', &key, 2, 1).await.unwrap();
            sleep(LONG).await;
            stage.link('C', "A", Link::Whole);
            sleep(LONG).await;
            assert_eq!(stage.holders("ABC", &key).await, "C");
            stage.change(layout(1, "AB")).await;
            assert_eq!(stage.holders("AB", &key).await, "AB");
        },
    );
}

#[test]
fn an_extra_copy_that_cannot_be_merged_does_not_hold_up_a_change() {
    play(layout(1, "ABC"), async |stage| {
        let key = key_of("ACB");
        stage.link('C', "A", Link::Cut);
        fill_version_vector_at_a(stage, &key).await;
        stage.put('C', &key, 2, 1).await.unwrap();
        stage.link('C', "A", Link::Whole);
        sleep(LONG).await;
        stage.change(layout(1, "AB")).await;
        assert_eq!(stage.holders("B", &key).await, "B");
    });
}

#[test]
fn records_that_cannot_be_merged_do_not_hold_up_a_change_with_a_distant_server() {
    play(layout(1, "AB"), async |stage| {
        let key = key_of("AB");
        stage.link('B', "A", Link::Cut);
        fill_version_vector_at_a(stage, &key).await;
        stage.put('B', &key, 2, 1).await.unwrap();
        stage.link('B', "A", Link::Slow(Duration::from_millis(50)));
        // Only two slow handshakes make a server distant.
        sleep(Duration::from_secs(120)).await;
        stage.begin_change(layout(2, "AB")).await;
        assert!(stage.change_ends().await);
    });
}

/// Gives A a record that has no room for the dot of another write.
async fn fill_version_vector_at_a(stage: &Stage, key: &Bytes) {
    let mut full = VersionVector::new();
    for incarnation in 0..VERSION_VECTOR_LEN_MAX as u64 {
        // Epoch 0 would stand for an initial value, which any put covers.
        full.add(Dot { actor: Actor { incarnation, epoch: 1 }, counter: 1 });
    }
    let record = record::to_vec(&Record::from_siblings(full, []).unwrap()).into();
    let durability = message::Durability::Memory;
    let fill = Ask::merge(vec![Entry { key: key.clone(), record }], durability, Cause::Put, 0);
    let filled = stage.ask('A', &stage.ring('A').await, fill).await;
    assert!(matches!(filled, Some(ReplicaAnswer::Merged { .. })), "{filled:?}");
}

#[test]
fn a_key_keeps_its_number_of_copies_when_its_owners_change() {
    play(layout(1, "AB"), async |stage| {
        let key = key_of("CAB");
        stage.put('A', &key, 2, 2).await.unwrap();
        stage.change(layout(1, "ABC")).await;
        assert_eq!(stage.holders("ABC", &key).await, "AC");
    });
}

// ---------------------------------------------------------------------------------------------------- hints

#[test]
fn a_hint_goes_to_the_owners_if_its_target_has_lost_the_key() {
    play(layout(1, "AB"), async |stage| {
        let key = key_of("CBA");
        stage.link('A', "B", Link::Cut);
        stage.stand_in('A', 'B', &key).await;
        stage.disk('A').hold(Some(Keyspace::Hints));
        sleep(LONG).await;
        stage.link('A', "B", Link::Whole);
        stage.change(layout(1, "ABC")).await;
        assert_eq!(stage.holders("ABC", &key).await, "");
        stage.disk('A').hold(None);
        sleep(LONG).await;
        assert_eq!(stage.holders("C", &key).await, "C");
    });
}

#[test]
fn a_hint_reaches_more_owners_than_its_holder_can_call_at_once() {
    let one_call_at_c = |config: &mut ServerConfig| {
        if config.ring.servers()[config.me].name == name('C') {
            config.endpoint.calls_max = 1;
        }
    };
    play_with(layout(3, "ABCD"), one_call_at_c, async |stage| {
        stage.kill('D');
        stage.stand_in('C', 'D', &key_of("DABC")).await;
        assert!(stage.command('A', Some(layout(3, "ABC")), "D").await);
        sleep(LONG).await;
        assert_eq!(stage.disk('C').entries(Keyspace::Hints).len(), 0);
        assert_eq!(stage.holders("ABC", &key_of("DABC")).await, "ABC");
    });
}

#[test]
fn a_server_leaves_only_without_hints() {
    play(layout(1, "AB"), async |stage| {
        let key = key_of("AB");
        stage.link('A', "B", Link::Cut);
        stage.stand_in('B', 'A', &key).await;
        stage.disk('B').hold(Some(Keyspace::Hints));
        sleep(LONG).await;
        stage.link('A', "B", Link::Whole);
        stage.begin_change(layout(1, "A")).await;
        assert!(!stage.change_ends().await);
        stage.disk('B').hold(None);
        assert!(stage.change_ends().await);
        assert_eq!(stage.holders("A", &key).await, "A");
    });
}

// --------------------------------------------------------------------------- deleted values must not return

#[test]
fn a_server_with_records_cannot_join() {
    play(layout(1, "A"), async |stage| {
        stage.put('B', &key_of("AB"), 1, 1).await.unwrap();
        assert!(!stage.command('A', Some(layout(1, "AB")), "").await);
    });
}

#[test]
fn a_server_that_has_left_sends_nothing() {
    play(layout(1, "AB"), async |stage| {
        stage.change(layout(1, "A")).await;
        let before = stage.network.sends(address('B'));
        sleep(LONG).await;
        assert_eq!(stage.network.sends(address('B')), before);
    });
}

#[test]
fn a_deletion_is_not_forgotten_while_a_leaving_server_has_the_value() {
    play_with(
        layout(3, "ABC"),
        |config| config.hint_bytes_max = 0,
        async |stage| {
            let key = key_of("ABC");
            stage.put('A', &key, 3, 3).await.unwrap();
            stage.restart('C').await;
            stage.disk('C').hold(Some(Keyspace::Records));
            stage.client().delete(key.clone()).await.unwrap();
            stage.begin_change(layout(2, "AB")).await;
            assert!(!stage.change_ends().await);
            stage.disk('C').hold(None);
            assert!(stage.change_ends().await);
            assert_eq!(stage.holders("AB", &key).await, "");
        },
    );
}

#[test]
fn a_server_confirms_a_deletion_only_when_it_survives_a_power_cut() {
    play_with(
        layout(2, "AB"),
        |config| config.durability = Durability::Memory,
        async |stage| {
            let (ring, key) = (stage.ring('B').await, key_of("AB"));
            stage.client().delete(key).await.unwrap();
            stage.kill('A');
            let on_disk =
                async || stage.disk('B').after_power_cut().await.entries(Keyspace::Tombstones).len();
            assert_eq!(on_disk().await, 0);
            stage
                .ask('B', &ring, Ask::Reap { cycle: 1, step: ForgetStep::Confirm, keys: Vec::new() })
                .await
                .unwrap();
            assert_eq!(on_disk().await, 1);
        },
    );
}

/// Returns a key whose tombstone was collected, and a backup of C's disk that still has the value.
async fn forgotten(stage: &Stage) -> (Bytes, TestDisk) {
    let key = key_of("ABC");
    stage.put('A', &key, 3, 3).await.unwrap();
    let copy = stage.disk('C').copy().await;
    stage.client().delete(key.clone()).await.unwrap();
    sleep(LONG).await;
    assert_eq!(stage.disk('A').entries(Keyspace::Records).len(), 0);
    (key, copy)
}

#[test]
fn an_old_copy_of_a_disk_is_noticed_though_a_new_disk_answers_first() {
    play(layout(3, "ABC"), async |stage| {
        let (key, copy) = forgotten(stage).await;
        stage.start('B', None).await;
        stage.link('A', "C", Link::Slow(A_MOMENT / 10));
        stage.start('C', Some(copy)).await;
        sleep(LONG).await;
        assert_eq!(stage.holders("AB", &key).await, "");
    });
}

#[test]
fn a_server_that_has_joined_since_notices_an_old_copy_of_a_disk() {
    play(layout(3, "ABC"), async |stage| {
        let (key, copy) = forgotten(stage).await;
        stage.start('B', None).await;
        assert!(stage.command('A', Some(layout(3, "ABC")), "B").await && stage.change_ends().await);
        stage.kill('A');
        stage.start('C', Some(copy)).await;
        sleep(LONG).await;
        assert_eq!(stage.holders("B", &key).await, "");
    });
}

#[test]
fn an_old_copy_of_a_disk_stays_closed_in_the_next_view() {
    play(layout(3, "ABC"), async |stage| {
        let (key, copy) = forgotten(stage).await;
        stage.start('C', Some(copy)).await;
        // C accepts the command before it detects the rollback.
        stage.link('C', "AB", Link::Slow(A_MOMENT));
        assert!(stage.command('C', Some(layout(3, "ABCD")), "").await);
        sleep(LONG).await;
        assert_eq!(stage.holders("ABD", &key).await, "");
    });
}

// ------------------------------------------------------------------------------------------------- protocols

#[test]
fn a_lone_server_and_a_new_cluster_speak_the_newest_protocol_at_once() {
    play(layout(3, "ABC"), async |stage| {
        for (server, epoch) in [('A', 1), ('D', 0)] {
            let view = stage.view(server).await;
            assert_eq!((view.epoch, view.features().protocol()), (epoch, dkvs_proto::PROTOCOL));
        }
    });
}
