//! The rules for proposals, repeated commands and tombstones of registers (docs/internals/decisions/0026).

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use dkvs::{ErrorKind, Partition, RegisterError, ServerIndex};
use dkvs_core::causal::record::OpId;
use dkvs_core::register::name_of;
use dkvs_core::register::state::{Condition, Stamp};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, List, OUTDATED_NAMESPACE};
use dkvs_proto::message::register::{Phase, Voted};
use dkvs_proto::message::run::RunNames;
use dkvs_replica::registers::storage_key_of;
use dkvs_storage::{Batch, Durability, Keyspace, Store};
use futures::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep, timeout};

use crate::helpers::register_stage::{accept, play, prepare, round, value, wall_ms};
use crate::helpers::stage::{A_MOMENT, CLIENT, LONG, key_of, layout};
use dkvs_testkit::network::Link;

// ------------------------------------------------------------------------------------------------ proposals

#[test]
fn no_vote_is_told_before_it_is_synced() {
    play(layout(3, "ABC"), async |stage, client| {
        let (key, other) = (key_of("ABC"), key_of("BCA"));
        let register = client.register(1, &key);
        register.set("old").await.unwrap();
        "ABC".chars().for_each(|server| stage.disk(server).hold_commits(true));
        assert!(register.set("new").await.unwrap_err().is_unknown());
        assert_eq!(value(&register).await, "old");
        assert!(timeout(A_MOMENT, stage.vote('B', &other, prepare(50))).await.is_err());
        "ABC".chars().for_each(|server| stage.disk(server).hold_commits(false));

        register.set("newest").await.unwrap();
        assert!(matches!(stage.vote('B', &other, prepare(100)).await, Voted::Promised { .. }));
        for server in "BAC".chars() {
            stage.start(server, Some(stage.disk(server).after_power_cut().await)).await;
        }
        sleep(A_MOMENT).await;
        assert_eq!(stage.vote('B', &other, accept(99, "late")).await, Voted::TooLate(round(100)));
        assert_eq!(value(&register).await, "newest");
    });
}

#[test]
fn a_proposer_builds_on_its_last_proposal_and_never_uses_a_ballot_twice() {
    play(layout(3, "ABC"), async |stage, client| {
        let counter = client.register(1, key_of("ABC"));
        // The others decide, and the proposer's disk never learns of its round.
        stage.disk('A').hold_commits(true);
        assert_eq!(counter.add(1).await.unwrap().result, 1);
        stage.restart('A').await;
        assert_eq!(counter.add(1).await.unwrap().result, 2);
        sleep(A_MOMENT).await;
        stage.disk('A').hold_commits(true);
        for sum in 3..=4 {
            assert_eq!(counter.add(1).await.unwrap().result, sum);
        }
        stage.restart('A').await;
        sleep(LONG).await;
        stage.restart('B').await;
        stage.disk('B').hold_commits(true);
        stage.register_client().register(1, key_of("BCA")).add(1).await.unwrap();
        let ballot = stage.held('C', &key_of("BCA")).unwrap().head().ballot;
        stage.start('B', Some(stage.disk('B').copy().await)).await;
        sleep(A_MOMENT).await;
        stage.register_client().register(1, key_of("BCA")).add(1).await.unwrap();
        sleep(A_MOMENT).await;
        assert_ne!(stage.held('C', &key_of("BCA")).unwrap().head().ballot, ballot);
        let client = stage.register_client();
        let [counter, fresh] = ["ABC", "BCA"].map(|owners| client.register(1, key_of(owners)));
        stage.kill('B');
        assert_eq!([value(&counter).await, value(&fresh).await], ["4", "2"]);
    });
}

#[test]
fn a_proposer_that_is_cut_off_does_not_answer_from_the_past() {
    play(layout(3, "ABC"), async |stage, client| {
        let register = client.register(1, key_of("ABC"));
        register.set("old").await.unwrap();
        stage.link('A', "BCY", Link::Cut);
        register.delete().await.unwrap();
        stage.link(CLIENT, "A", Link::Whole);
        stage.link(CLIENT, "BC", Link::Cut);
        let client = stage.register_client();
        let register = client.register(1, key_of("ABC"));
        let refused = register.set("new").if_absent().await.unwrap_err();
        assert!(matches!(refused, RegisterError::Failed(_)), "{refused}");
        assert_eq!(value(&register).await, "?");
    });
}

#[test]
fn a_state_that_a_read_has_shown_stays() {
    // Reads rotate over the owners, so one of these begins with the owner that holds the abandoned proposal.
    for earlier_reads in 0..3 {
        play(layout(3, "ABC"), async |stage, client| {
            let key = key_of("ABC");
            let register = client.register(1, &key);
            register.set("old").await.unwrap();
            sleep(A_MOMENT).await;
            for _ in 0..earlier_reads {
                value(&register).await;
            }
            assert_eq!(stage.vote('A', &key, accept(100, "abandoned")).await, Voted::Accepted);
            let shown = value(&register).await;
            stage.kill('A');
            assert_eq!(value(&register).await, shown);
        });
    }
}

#[test]
fn changes_go_on_within_a_second_of_the_proposers_death_and_do_nothing_without_a_majority() {
    play(layout(3, "ABC"), async |stage, client| {
        let counter = client.register(1, key_of("ABC"));
        counter.add(1).await.unwrap();
        stage.kill('A');
        let killed = Instant::now();
        for sum in 2..20 {
            assert_eq!(counter.add(1).await.unwrap().result, sum);
        }
        assert!(killed.elapsed() < Duration::from_millis(500), "{:?}", killed.elapsed());

        stage.kill('C');
        sleep(LONG).await;
        let failed = stage.register_client().register(1, key_of("ABC")).add(1).await.unwrap_err();
        assert!(
            matches!(&failed, RegisterError::Failed(error) if error.kind() == ErrorKind::Unavailable),
            "{failed}"
        );
    });
}

#[test]
fn two_proposers_and_many_commands_on_one_key_count_exactly() {
    play(layout(3, "ABC"), async |stage, client| {
        let counter = client.register(1, key_of("ABC"));
        let double = |value: Option<&Bytes>| value.map(|value| [&value[..], &value[..]].concat().into());
        let text = client.register(2, key_of("ABC"));
        text.set("x").await.unwrap();
        let began = Instant::now();
        let (sums, texts) = tokio::join!(
            try_join_all((0..200).map(|_| counter.add(1).into_future())),
            try_join_all((0..8).map(|_| text.update(double))),
        );
        let mut sums: Vec<_> = sums.unwrap().into_iter().map(|sum| sum.result).collect();
        sums.sort_unstable();
        assert_eq!(sums, Vec::from_iter(1..=200));
        assert_eq!(
            texts.unwrap().iter().filter_map(|text| text.result.as_ref()).map(Bytes::len).sum::<usize>(),
            510
        );
        assert!(began.elapsed() < 3 * A_MOMENT, "reservations have run out: {:?}", began.elapsed());

        // A rival takes the round away again and again.
        let (key, rounds) = (key_of("ABC"), 1..=20);
        let rival = async {
            for number in rounds {
                join_all("BC".chars().map(|server| stage.vote(server, &key, prepare(10 * number)))).await;
            }
        };
        let adding = async {
            for sum in 201..=220 {
                assert_eq!(counter.add(1).await.unwrap().result, sum);
            }
        };
        tokio::join!(rival, adding);
    });
}

#[test]
fn two_proposers_that_are_far_apart_do_not_outbid_each_other_for_ever() {
    play(layout(3, "ABC"), async |stage, client| {
        let key = key_of("ABC");
        client.register(1, key.clone()).add(1).await.unwrap();
        stage.kill('C');
        stage.link('A', "B", Link::Slow(Duration::from_millis(200)));
        sleep(LONG).await;
        let rewritten = Cell::new(0);
        // Several callers each, so that neither proposer is ever idle.
        let insist = async |(server, delay_ms)| {
            sleep(Duration::from_millis(delay_ms)).await;
            loop {
                let is_done = stage.rewrite(server, &key).await;
                rewritten.set(rewritten.get() + u32::from(is_done));
            }
        };
        let callers = [('A', 0), ('B', 0), ('A', 700), ('B', 700)];
        let _ = timeout(LONG, join_all(callers.map(insist))).await;
        assert!(rewritten.get() >= 20, "{}", rewritten.get());
    });
}

// ---------------------------------------------------------------------------------------- repeated commands

#[test]
fn a_change_with_an_id_counts_once_for_as_long_as_anything_is_known_of_it() {
    play(layout(3, "ABC"), async |stage, client| {
        let (key, id) = (key_of("ABC"), client.operation_id());
        let counter = client.register(1, &key);
        let first = counter.add(1).id(id).await.unwrap();
        assert_eq!(counter.add(1).id(id.to_string().parse().unwrap()).await.unwrap(), first);
        counter.delete().await.unwrap();
        sleep(LONG).await;
        assert_eq!(stage.acceptors("ABC", &key), "");
        assert!(counter.add(1).id(id).await.unwrap_err().is_unknown());
        assert_eq!(value(&counter).await, "-");
    });
}

#[test]
fn late_copies_change_nothing_after_a_refusal_or_an_acknowledgement() {
    play(layout(3, "ABC"), async |stage, client| {
        let key = key_of("ABC");
        let register = client.register(1, &key);
        let first = |sequence, acknowledged| Stamp {
            op: OpId { client: 7, sequence },
            acknowledged,
            sent_ms: wall_ms(),
            is_repeated: false,
        };
        register.set("5").await.unwrap();
        let overtaken = first(1, 1);
        stage.add('A', &key, Condition::Absent, Stamp { is_repeated: true, ..overtaken }).await;
        register.delete().await.unwrap();
        stage.add('A', &key, Condition::Absent, overtaken).await;
        assert_eq!(value(&register).await, "-");

        let answered = first(2, 2);
        for stamp in [answered, first(3, 3), Stamp { is_repeated: true, ..answered }] {
            stage.add('A', &key, Condition::Always, stamp).await;
        }
        assert_eq!(value(&register).await, "2");
    });
}

#[test]
fn a_first_copy_does_not_begin_after_its_client_has_gone_elsewhere() {
    play(layout(3, "ABC"), async |stage, client| {
        let counter = client.register(1, key_of("ABC"));
        client.register(1, "other").set("v").await.unwrap();
        stage.restart('A').await;
        client.register(1, key_of("ACB")).delete().await.unwrap();
        stage.disk('A').hold(Some(Keyspace::Registers));
        let (added, ()) = tokio::join!(counter.add(1).into_future(), async {
            sleep(Duration::from_micros(1_500)).await;
            stage.link(CLIENT, "A", Link::Cut);
        });
        added.unwrap();
        // These push it off the list.
        try_join_all((0..70).map(|_| counter.add(1).id(client.operation_id()).into_future())).await.unwrap();
        stage.disk('A').hold(None);
        sleep(5 * A_MOMENT).await;
        assert_eq!(value(&counter).await, "71");
    });
}

// --------------------------------------------------------------------------------------- expiry, tombstones

#[test]
fn a_value_that_nobody_reads_expires_and_is_forgotten_and_no_late_datagram_brings_it_back() {
    play(layout(3, "ABC"), async |stage, client| {
        let key = key_of("ABC");
        client.register(1, &key).set("v").ttl(Duration::from_secs(1)).await.unwrap();
        let late = Phase::Accept {
            state: stage.held('A', &key).or_else(|| stage.held('B', &key)).unwrap().bytes().clone(),
            purpose: None,
            delta: None,
        };
        sleep(LONG).await;
        assert_eq!(stage.acceptors("ABC", &key), "");
        assert!(matches!(stage.vote('B', &key, late).await, Voted::TooLate(_)));
        assert!("ABC".chars().all(|server| stage.disk(server).entries(Keyspace::RegistersDue).is_empty()));
    });
}

#[test]
fn no_tombstone_is_forgotten_while_an_owner_has_missed_it() {
    play(layout(3, "ABC"), async |stage, client| {
        let key = key_of("ABC");
        let register = client.register(1, &key);
        register.set("v").await.unwrap();
        sleep(20 * A_MOMENT).await;
        stage.disk('C').fail("a bad disk");
        register.delete().await.unwrap();
        sleep(LONG).await;
        assert_eq!(stage.acceptors("ABC", &key), "ABC");
    });
}

#[test]
fn a_tombstone_outlasts_an_outage_by_the_time_in_which_its_writer_can_ask_again() {
    play(layout(3, "ABC"), async |stage, client| {
        let key = key_of("ABC");
        let register = client.register(1, &key);
        // The outages end at different points of the interval of tombstone GC.
        for outage in (0..4).map(|step| LONG + step * 5 * A_MOMENT) {
            register.set("v").await.unwrap();
            register.delete().await.unwrap();
            sleep(A_MOMENT).await;
            stage.link('C', "AB", Link::Cut);
            sleep(outage).await;
            stage.link('C', "AB", Link::Whole);
            sleep(19 * A_MOMENT).await;
            assert_eq!(stage.acceptors("ABC", &key), "ABC");
            sleep(LONG).await;
            assert_eq!(stage.acceptors("ABC", &key), "");
        }
    });
}

#[test]
fn a_tombstone_also_outlasts_a_freeze_of_all_servers() {
    play(layout(3, "ABC"), async |stage, client| {
        let key = key_of("ABC");
        let register = client.register(1, &key);
        sleep(LONG).await;
        register.set("v").await.unwrap();
        register.delete().await.unwrap();
        sleep(A_MOMENT).await;
        tokio::time::advance(LONG).await;
        sleep(19 * A_MOMENT).await;
        assert_eq!(stage.acceptors("ABC", &key), "ABC");
        sleep(LONG).await;
        assert_eq!(stage.acceptors("ABC", &key), "");
    });
}

#[test]
fn no_tombstone_is_forgotten_before_former_owners_have_erased_their_copies() {
    play(layout(3, "ABCD"), async |stage, client| {
        let key = key_of("ABCD");
        let register = client.register(1, &key);
        register.set("v").await.unwrap();
        client.register(1, key_of("DABC")).set("v").await.unwrap();
        sleep(A_MOMENT).await;
        let mut copy = Batch::new();
        copy.put(
            Keyspace::Registers,
            storage_key_of(&name_of(1, &key)),
            stage.held('A', &key).unwrap().bytes().clone(),
        );
        stage.disk('D').commit(copy, Durability::Fsync).await.unwrap();
        stage.kill('D');
        register.delete().await.unwrap();
        sleep(LONG).await;
        assert_eq!(stage.acceptors("ABCD", &key), "ABCD");
        stage.restart('D').await;
        sleep(LONG).await;
        assert_eq!(stage.acceptors("ABCD", &key), "");
    });
}

// ------------------------------------------------------------------------------------------------ listings

#[test]
fn a_server_refuses_the_listing_with_which_an_old_client_begins_a_backup() {
    crate::helpers::stage::play(layout(3, "ABC"), async |stage| {
        let client = stage.register_client();
        client.register(0, "k").set("v").await.unwrap();
        let snapshot = client.driver().snapshot();
        let owner = ServerIndex::new(0);
        let ask = async |db| {
            let list = List {
                ring: snapshot.ring.id(),
                owner,
                from: Partition::new(0),
                after: Bytes::new(),
                last: Partition::new(u16::MAX),
                records_max: 100,
            };
            let request = ClientRequest::List(list, RunNames::Registers(db));
            client.driver().ask_owner(&snapshot, owner, request, Instant::now() + LONG, false).await.unwrap()
        };
        let refused = format!("{:?}", ask(OUTDATED_NAMESPACE).await);
        assert!(refused.contains("upgrade dkvs-client"), "{refused}");
        assert!(matches!(ask(0).await, Ok(ClientAnswer::List(_))));
        assert_eq!(client.register_keys(0, Partition::of_key(b"k"), 100).await.unwrap().keys, ["k"]);
    });
}
