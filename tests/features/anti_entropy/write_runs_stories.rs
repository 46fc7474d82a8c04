//! A run of writes gives values only to keys that have none, deletes keys, and leaves all doubtful cases untouched.

use std::time::Duration;

use bytes::Bytes;
use dkvs::register::Kind;
use dkvs::{Client, Durability, Hlc, Partition};
use dkvs_core::causal::record::Record;
use dkvs_core::register::{name_of, partition_of};
use dkvs_driver::front_end::write_run::RunChange;
use dkvs_proto::message::register::Voted;
use dkvs_proto::message::replica::{Ask, DigestedEntry};
use dkvs_proto::message::run::{NewValue, RunOutcome};
use dkvs_storage::{Keyspace, Start};
use dkvs_testkit::eventually_within;
use futures::future::{join, join_all};
use tokio::time::{Instant, sleep};

use crate::helpers::register_stage::{accept, play, wall_ms};
use crate::helpers::stage::{A_MOMENT, Stage, layout};

const KEYS: usize = 600;
const BOTH_KINDS: [Option<u8>; 2] = [None, Some(1)];
const LONG_ENOUGH: Duration = Duration::from_secs(600);

fn key(number: usize) -> Bytes {
    format!("key {number}").into()
}

fn new_value() -> NewValue {
    NewValue { kind: Kind::STRING, bytes: "run".into(), expires: None, written: None, above: 0 }
}

async fn run(client: &Client, db: Option<u8>, count: usize, value: Option<NewValue>) -> Vec<RunOutcome> {
    let change = |number| RunChange { key: key(number), value: value.clone(), name: None };
    client.driver().write_run(db, (0..count).map(change).collect(), Durability::Fsync).await
}

async fn values(client: &Client, db: Option<u8>, number: usize) -> Vec<Bytes> {
    match db {
        None => client.get(key(number)).await.unwrap().siblings().iter().flatten().cloned().collect(),
        Some(db) => {
            Vec::from_iter(client.register(db, key(number)).get().await.unwrap().map(|got| got.value))
        }
    }
}

async fn set(client: &Client, db: Option<u8>, number: usize) {
    match db {
        None => drop(client.put(key(number), "alone").await.unwrap()),
        Some(db) => drop(client.register(db, key(number)).set("alone").await.unwrap()),
    }
}

fn copies(stage: &Stage, servers: &str, db: Option<u8>) -> usize {
    let keyspace = if db.is_some() { Keyspace::Registers } else { Keyspace::Records };
    servers.chars().map(|server| stage.disk(server).entries(keyspace).len()).sum()
}

/// Lets the client fetch the view, and the servers compare their clocks.
async fn warm_up(client: &Client) {
    client.register(2, "warm").get().await.unwrap();
    sleep(A_MOMENT).await;
}

#[test]
fn a_run_fills_deletes_and_fills_again_at_all_owners() {
    for db in BOTH_KINDS {
        play(layout(3, "ABCD"), async |stage, client| {
            warm_up(&client).await;
            for value in [Some(new_value()), None, Some(new_value())] {
                assert_eq!(
                    run(&client, db, KEYS, value.clone()).await,
                    [RunOutcome::Written; KEYS],
                    "{db:?}"
                );
                assert_eq!(copies(stage, "ABCD", db), 3 * KEYS);
                assert_eq!(values(&client, db, 7).await, Vec::from_iter(value.map(|value| value.bytes)));
            }
            assert_eq!(run(&client, db, KEYS, Some(new_value())).await, [RunOutcome::Untouched; KEYS]);
        });
    }
}

#[test]
fn a_run_keeps_the_timestamp_and_exceeds_the_version() {
    play(layout(3, "ABC"), async |_, client| {
        warm_up(&client).await;
        let (written, above, expires) =
            (Hlc::from_bits(5 << 16), 1_000 * (wall_ms() + 300), wall_ms() + 60_000);
        let value = NewValue { written: Some(written), above, expires: Some(expires), ..new_value() };
        for db in BOTH_KINDS {
            assert_eq!(run(&client, db, 1, Some(value.clone())).await, [RunOutcome::Written]);
        }
        let got = client.get(key(0)).await.unwrap();
        assert_eq!((got.versions()[0].written, got.versions()[0].expires), (written, Some(expires)));
        let got = client.register(1, key(0)).get().await.unwrap().unwrap();
        assert!(got.version > above && got.expires == Some(expires), "{got:?}");

        let far_ahead = NewValue { above: 1_000 * (wall_ms() + 3_600_000), ..new_value() };
        assert_eq!(run(&client, Some(2), 1, Some(far_ahead)).await, [RunOutcome::Untouched]);
    });
}

#[test]
fn a_run_leaves_a_key_untouched_that_only_the_other_owners_have() {
    play(layout(3, "ABC"), async |stage, client| {
        warm_up(&client).await;
        let ring = stage.ring('A').await;
        for number in 0..KEYS / 10 {
            // As if the first owner had missed a write that the others have acknowledged.
            let record = dkvs_proto::record::to_vec(&Record::initial(&key(number), "alone".into())).into();
            let merge = Ask::MergeRun(vec![DigestedEntry { key: key(number), record, digest: None }]);
            let others_of = |partition| {
                ring.group(partition).owners[1..].iter().map(|owner| b"ABC"[owner.as_usize()] as char)
            };
            for other in others_of(Partition::of_key(&key(number))) {
                stage.ask(other, &ring, merge.clone()).await.unwrap();
            }
            for other in others_of(partition_of(&name_of(1, &key(number)))) {
                assert_eq!(
                    stage.vote(other, &key(number), accept(1_000 * (number as u64 + 1), "alone")).await,
                    Voted::Accepted
                );
            }
            for db in BOTH_KINDS {
                // The first run of registers may only learn of the higher round.
                for _ in 0..2 {
                    let change = RunChange { key: key(number), value: Some(new_value()), name: None };
                    assert_eq!(
                        client.driver().write_run(db, vec![change], Durability::Fsync).await,
                        [RunOutcome::Untouched]
                    );
                    sleep(Duration::from_millis(5)).await;
                }
                assert_eq!(values(&client, db, number).await, ["alone"]);
            }
        }
    });
}

#[test]
fn without_one_owner_a_run_decides_registers_and_leaves_quorum_keys_to_puts_with_hints() {
    play(layout(3, "ABC"), async |stage, client| {
        warm_up(&client).await;
        stage.kill('C');
        sleep(Duration::from_secs(10)).await;
        run(&client, Some(2), KEYS, Some(new_value())).await;
        assert_eq!(run(&client, Some(1), KEYS, Some(new_value())).await, [RunOutcome::Written; KEYS]);
        assert_eq!(run(&client, None, KEYS, Some(new_value())).await, [RunOutcome::Untouched; KEYS]);
    });
}

#[test]
fn an_owner_that_has_just_stopped_holds_up_a_run_only_briefly() {
    for db in BOTH_KINDS {
        play(layout(3, "ABC"), async |stage, client| {
            warm_up(&client).await;
            run(&client, db, KEYS, Some(new_value())).await;
            stage.kill('C');
            let began = Instant::now();
            run(&client, db, KEYS, None).await;
            assert!(began.elapsed() < Duration::from_millis(1_500), "{db:?}: {:?}", began.elapsed());
        });
    }
}

#[test]
fn increments_beside_a_run_are_never_lost() {
    play(layout(3, "ABC"), async |_, client| {
        warm_up(&client).await;
        let add = async |number: usize| {
            sleep(Duration::from_micros(20 * number as u64)).await;
            client.register(1, key(number)).add(1).await.unwrap().result
        };
        let hundred = NewValue { bytes: "100".into(), ..new_value() };
        let (outcomes, sums) =
            join(run(&client, Some(1), KEYS, Some(hundred)), join_all((0..KEYS).map(add))).await;
        for (number, (outcome, sum)) in outcomes.iter().zip(&sums).enumerate() {
            match outcome {
                RunOutcome::Written => assert_eq!(*sum, 101),
                RunOutcome::Untouched => assert_eq!(*sum, 1),
                RunOutcome::Unknown => {}
            }
            assert_eq!(values(&client, Some(1), number).await, [sum.to_string()]);
        }
        assert!(sums.contains(&1) && sums.contains(&101), "the two have met");
    });
}

#[test]
#[ignore = "second tier"]
fn no_crash_loses_what_a_run_has_reported_as_written() {
    for (db, fault) in BOTH_KINDS.into_iter().flat_map(|db| ['A', 'B', 'C'].map(|fault| (db, fault))) {
        play(layout(3, "ABC"), async |stage, client| {
            warm_up(&client).await;
            let strike = async {
                while copies(stage, "ABC", db) == 0 {
                    sleep(Duration::from_micros(20)).await;
                }
                assert!(copies(stage, "ABC", db) < 3 * KEYS, "the fault comes in the middle");
                stage.kill(fault);
                stage.start_as(fault, stage.disk(fault).after_power_cut().await, Start::Unclean).await;
            };
            let (outcomes, ()) = join(run(&client, db, KEYS, Some(new_value())), strike).await;
            assert!(outcomes.iter().any(|outcome| *outcome != RunOutcome::Written), "{db:?} {fault}");
            sleep(Duration::from_secs(10)).await;
            for (number, outcome) in outcomes.into_iter().enumerate() {
                let found = values(&client, db, number).await;
                match outcome {
                    RunOutcome::Written => assert_eq!(found, ["run"], "{db:?} {fault}"),
                    RunOutcome::Untouched => assert!(found.is_empty(), "{db:?} {fault}"),
                    RunOutcome::Unknown => {}
                }
            }
        });
    }
}

#[test]
fn full_disks_take_no_values_from_a_run() {
    for db in BOTH_KINDS {
        play(layout(3, "ABC"), async |stage, client| {
            warm_up(&client).await;
            "AB".chars().for_each(|server| stage.disk(server).set_free_bytes(1 << 10));
            sleep(Duration::from_secs(10)).await;
            assert!(!run(&client, db, KEYS, Some(new_value())).await.contains(&RunOutcome::Written));
        });
    }
}

#[test]
#[ignore = "second tier"]
fn keys_that_expire_together_leave_nothing_behind_also_if_a_server_crashes_meanwhile() {
    for db in BOTH_KINDS {
        play(layout(3, "ABC"), async |stage, client| {
            warm_up(&client).await;
            let brief = NewValue { expires: Some(wall_ms() + 5_000), ..new_value() };
            assert_eq!(run(&client, db, KEYS, Some(brief)).await, [RunOutcome::Written; KEYS]);
            set(&client, db, 7).await;
            while copies(stage, "ABC", db) == 3 * KEYS {
                sleep(Duration::from_millis(1)).await;
            }
            stage.kill('B');
            stage.start_as('B', stage.disk('B').after_power_cut().await, Start::Unclean).await;
            eventually_within(LONG_ENOUGH, "tombstone GC", async || {
                (copies(stage, "ABC", db) == 3).then_some(())
            })
            .await;
            assert_eq!([values(&client, db, 7).await, values(&client, db, 8).await], [vec!["alone"], vec![]]);
        });
    }
}
