//! Sorted runs fill a new server and serve a backup. They copy only what is decided, and show only what a quorum has.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dkvs::{Client, Partition};
use dkvs_core::causal::record::Record;
use dkvs_core::register::name_of;
use dkvs_driver::listing::Listing;
use dkvs_driver::listing::runs::{RunCursor, RunValue};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::register::{CopiedState, RegisterAsk, Voted};
use dkvs_proto::message::replica::{Ask, DigestedEntry, ReplicaAnswer};
use dkvs_storage::Keyspace;
use dkvs_testkit::eventually_within;
use dkvs_testkit::network::Link;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::sleep;

use crate::helpers::register_stage::{accept, play};
use crate::helpers::stage::{A_MOMENT, CLIENT, Stage, layout};

const KEYS: usize = 300;

/// The keys together fill several runs and pages.
const VALUE_LEN: usize = 2_000;

const LONG_ENOUGH: Duration = Duration::from_secs(600);

fn key(number: usize) -> Bytes {
    format!("key {number}").into()
}

fn value(number: usize) -> Bytes {
    format!("{number:VALUE_LEN$}").into()
}

/// Writes each key as a quorum key and as a register of database 1, to all its owners.
async fn fill(client: &Client) {
    let write = async |number| {
        client.put(key(number), value(number)).await.unwrap();
        client.register(1, key(number)).set(value(number)).await.unwrap();
    };
    stream::iter(0..KEYS).for_each_concurrent(16, write).await;
    sleep(A_MOMENT).await;
}

fn counts(stage: &Stage, server: char) -> [usize; 2] {
    [Keyspace::Records, Keyspace::Registers].map(|keyspace| stage.disk(server).entries(keyspace).len())
}

/// The values that the pages have settled, and the keys that they have left to single reads.
async fn read_all(client: &Client, listing: Listing, lane: usize) -> (BTreeMap<Bytes, Bytes>, Vec<Bytes>) {
    let mut reader = client.driver().run_reader(listing, lane);
    let mut settled = BTreeMap::new();
    let mut unsettled = Vec::new();
    let mut next = Some(RunCursor::at(Partition::new(0)));
    while let Some(cursor) = next {
        let page = reader.page(&cursor, Partition::new(u16::MAX)).await.unwrap();
        for (key, found) in page.keys {
            let earlier = match found {
                RunValue::Siblings(got) => settled.insert(key, got.latest().unwrap().clone()),
                RunValue::Register(got) => settled.insert(key, got.value),
                RunValue::Unsettled => {
                    unsettled.push(key);
                    None
                }
            };
            assert_eq!(earlier, None, "a key is in two pages");
        }
        next = page.next;
    }
    (settled, unsettled)
}

#[test]
fn a_new_owner_gets_the_decided_states_under_their_ballots_and_no_undecided_one() {
    play(layout(3, "ABC"), async |stage, client| {
        fill(&client).await;
        let ballot = |server, number| stage.held(server, &key(number)).map(|held| held.head().ballot);
        let before = Vec::from_iter((0..KEYS).map(|number| ballot('A', number)));
        stage.kill('C');
        // Only A has this one, and anti-entropy between A and B has no time to see it.
        assert_eq!(stage.vote('A', &key(KEYS), accept(1_000, "undecided")).await, Voted::Accepted);
        let undecided = ballot('A', KEYS);

        stage.start('D', None).await;
        assert!(stage.command('A', Some(layout(3, "ABD")), "C").await && stage.change_ends().await);
        assert_eq!(Vec::from_iter((0..KEYS).map(|number| ballot('D', number))), before);
        assert!(ballot('D', KEYS) > undecided, "it was proposed again");
    });
}

#[test]
fn a_few_keys_fill_a_new_owner_in_a_few_commits() {
    play(layout(3, "ABC"), async |stage, client| {
        fill(&client).await;
        stage.start('D', None).await;
        // Each commit may take a slow sync, and these keys lie far apart on the ring.
        stage.disk('D').hang_after(KEYS / 3);
        stage.kill('C');
        assert!(stage.command('A', Some(layout(3, "ABD")), "C").await && stage.change_ends().await);
        assert_eq!(counts(stage, 'D'), [KEYS; 2]);
    });
}

#[test]
fn a_late_copy_brings_no_deleted_register_back() {
    play(layout(3, "ABC"), async |stage, client| {
        let register = client.register(1, key(0));
        register.set("old").await.unwrap();
        sleep(A_MOMENT).await;
        let state = stage.held('A', &key(0)).unwrap().bytes().clone();
        let copy = Ask::Register(RegisterAsk::Copy(vec![CopiedState { name: name_of(1, &key(0)), state }]));
        let ring = stage.ring('A').await;

        register.delete().await.unwrap();
        sleep(A_MOMENT).await;
        stage.ask('A', &ring, copy.clone()).await.unwrap();
        assert_eq!(stage.held('A', &key(0)).unwrap().head().kind, None, "the tombstone is newer");

        let is_collected = async || stage.acceptors("ABC", &key(0)).is_empty().then_some(());
        eventually_within(LONG_ENOUGH, "tombstone GC", is_collected).await;
        let Some(ReplicaAnswer::Voted { votes, .. }) = stage.ask('A', &ring, copy).await else { panic!() };
        assert!(matches!(votes[..], [Voted::TooLate(_)]), "{votes:?}");
        assert_eq!(stage.acceptors("ABC", &key(0)), "");
    });
}

#[test]
fn a_run_with_a_flipped_bit_is_refused() {
    play(layout(3, "ABC"), async |stage, client| {
        client.register(1, key(0)).set("v").await.unwrap();
        sleep(A_MOMENT).await;
        let flipped = |bytes: &[u8], bit: usize| {
            let mut bytes = bytes.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            Bytes::from(bytes)
        };
        let record = dkvs_proto::record::to_vec(&Record::initial(&key(1), "v".into()));
        let records = (0..8 * record.len()).step_by(7).map(|bit| {
            Ask::MergeRun(vec![DigestedEntry { key: key(1), record: flipped(&record, bit), digest: None }])
        });
        let state = stage.held('A', &key(0)).unwrap().bytes().clone();
        let states = (0..8 * state.len()).step_by(7).map(|bit| {
            let copy = CopiedState { name: name_of(1, &key(1)), state: flipped(&state, bit) };
            Ask::Register(RegisterAsk::Copy(vec![copy]))
        });
        let ring = stage.ring('A').await;
        for run in records.chain(states) {
            let answer = stage.ask('A', &ring, run).await;
            assert!(matches!(answer, Some(ReplicaAnswer::Refused(Refusal::Invalid(_)))), "{answer:?}");
        }
        assert_eq!(counts(stage, 'A'), [0, 1]);
    });
}

#[test]
#[ignore = "second tier"]
fn a_join_outlasts_a_crash_of_each_server_and_a_full_disk() {
    for fault in ['A', 'B', 'C', 'D', '!'] {
        play(layout(3, "ABC"), async |stage, client| {
            fill(&client).await;
            stage.start('D', None).await;
            assert!(stage.command('A', Some(layout(3, "ABD")), "").await);
            while counts(stage, 'D') == [0, 0] {
                sleep(Duration::from_micros(100)).await;
            }
            assert_ne!(counts(stage, 'D'), [KEYS; 2], "the fault comes in the middle");
            if fault == '!' {
                stage.disk('D').set_free_bytes(1 << 10);
                sleep(Duration::from_secs(10)).await;
                stage.disk('D').set_free_bytes(u64::MAX);
            } else {
                stage.kill(fault);
                let disk = stage.disk(fault).after_power_cut().await;
                stage.start_as(fault, disk, dkvs_storage::Start::Unclean).await;
            }
            assert!(stage.change_ends().await, "{fault}");
            assert_eq!(counts(stage, 'D'), [KEYS; 2], "{fault}");
        });
    }
}

#[test]
fn pages_settle_each_key_on_which_the_owners_agree_also_while_one_is_down() {
    play(layout(3, "ABCD"), async |stage, client| {
        fill(&client).await;
        client.delete(key(0)).await.unwrap();
        client.register(1, key(0)).delete().await.unwrap();
        client.register(2, key(0)).set("of another database").await.unwrap();
        client.items("an item").put("is no", "plain key").await.unwrap();
        sleep(A_MOMENT).await;
        let all = BTreeMap::from_iter((1..KEYS).map(|number| (key(number), value(number))));
        for link in [Link::Whole, Link::Cut] {
            stage.link(CLIENT, "B", link);
            for listing in [Listing::Keys, Listing::Registers(1)] {
                assert_eq!(read_all(&client, listing, 0).await, (all.clone(), Vec::new()));
            }
        }
    });
}

#[test]
fn pages_miss_no_write_that_their_source_has_missed() {
    play(layout(3, "ABC"), async |stage, client| {
        fill(&client).await;
        stage.link('C', "AB", Link::Cut);
        stage.link(CLIENT, "C", Link::Cut);
        let changed = BTreeSet::from([key(7), key(KEYS)]);
        let write = async |key: &Bytes| {
            client.put(key.clone(), "new").await?;
            client
                .register(1, key.clone())
                .set("new")
                .await
                .map(drop)
                .map_err(Box::<dyn std::error::Error>::from)
        };
        stream::iter(&changed).then(write).try_collect::<()>().await.unwrap();
        stage.link(CLIENT, "C", Link::Whole);

        let client = stage.register_client();
        for listing in [Listing::Keys, Listing::Registers(1)] {
            let mut single_reads = 0;
            for lane in 0..3 {
                let (settled, unsettled) = read_all(&client, listing, lane).await;
                assert_eq!(settled.len() + unsettled.len(), KEYS + 1);
                assert!(unsettled.iter().all(|key| changed.contains(key)), "{unsettled:?}");
                assert!(changed.iter().all(|key| settled.get(key).is_none_or(|value| value == "new")));
                single_reads += unsettled.len();
            }
            assert!(single_reads > 0, "some lane has asked C");
        }
    });
}
