//! Puts replace the right values: those that they have seen, and no others.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use dkvs::{Client, Error, ServerIndex};
use dkvs_core::causal::record::OpId;
use dkvs_proto::message::Durability;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Failure, OwnerAnswer, Put, PutBody};
use dkvs_testkit::Plan;
use dkvs_testkit::simulated::{SimCluster, simulate};
use futures::future::join_all;

async fn values(client: &Client, key: &'static str) -> Vec<Option<Bytes>> {
    client.get(key).await.unwrap().siblings().to_vec()
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn two_puts_with_one_context_leave_two_siblings_and_a_put_with_theirs_leaves_one() {
    let cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    client.put("k", "base").await.unwrap();
    let seen = client.get("k").await.unwrap();
    client.put("k", "left").context(seen.context()).await.unwrap();
    client.put("k", "right").context(seen.context()).await.unwrap();

    let mut both = values(&client, "k").await;
    both.sort();
    assert_eq!(both, [Some(Bytes::from_static(b"left")), Some(Bytes::from_static(b"right"))]);
    let got = client.get("k").await.unwrap();
    client.put("k", "both").context(got.context()).await.unwrap();
    assert_eq!(values(&client, "k").await, [Some(Bytes::from_static(b"both"))]);
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn siblings_are_an_error_where_one_value_is_asked_for() {
    let cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    let missing = client.get("k").await.unwrap();
    for _ in 0..2 {
        client.delete("k").context(missing.context()).await.unwrap();
    }
    assert_eq!(client.get("k").await.unwrap().value(), Ok(None), "two deletions come to one");
    client.put("k", "v").context(missing.context()).await.unwrap();
    let got = client.get("k").await.unwrap();
    assert_eq!((got.siblings().len(), got.latest()), (3, Some(&Bytes::from_static(b"v"))));
    let siblings = got.value().unwrap_err();
    assert_eq!((&siblings.values[..], &siblings.context), (got.siblings(), got.context()));
    assert!(siblings.to_string().starts_with("the key has 3 siblings"), "{siblings}");
    client.put("k", "merged").context(&siblings.context).await.unwrap();
    assert_eq!(client.get("k").await.unwrap().value(), Ok(Some(&Bytes::from_static(b"merged"))));
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_named_put_that_another_program_repeats_counts_once() {
    let mut cluster = simulate(Plan::of(3)).await;
    let missing = cluster.client().await.get("k").await.unwrap();
    let first = cluster.owners("k", 3)[0];
    for name in [7, 7, 8] {
        let client = cluster.client().await;
        client.put("k", "v").context(missing.context()).named(name).await.unwrap();
    }
    assert_eq!(values(&cluster.client().await, "k").await.len(), 2, "one for each name");
    cluster.stop(first).await;
    let client = cluster.client().await;
    client.put("k", "v").context(missing.context()).named(7).await.unwrap();
    assert_eq!(values(&client, "k").await.len(), 2, "also through another server");
}

/// Each client adds its own numbers to one set, 80 in all, without waiting for the others.
#[tokio::test(flavor = "local", start_paused = true)]
async fn clients_that_read_change_and_write_back_side_by_side_lose_nothing() {
    let cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    let add = |numbers: Range<u8>| {
        let client = client.clone();
        async move {
            for number in numbers {
                let got = client.get("set").await.unwrap();
                let mut set: BTreeSet<u8> = got.siblings().iter().flatten().flatten().copied().collect();
                set.insert(number);
                client.put("set", Vec::from_iter(set)).context(got.context()).await.unwrap();
            }
        }
    };
    tokio::join!(add(0..20), add(20..40), add(40..60), add(60..80));
    let left: BTreeSet<u8> = values(&client, "set").await.into_iter().flatten().flatten().collect();
    assert_eq!(left, (0..80).collect());
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn the_context_of_a_put_continues_from_it() {
    let cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    let first = client.put("k", "1").await.unwrap();
    client.put("k", "2").context(first.context()).await.unwrap();
    assert_eq!(values(&client, "k").await, [Some(Bytes::from_static(b"2"))]);
    client.delete("k").context(first.context()).await.unwrap();
    assert_eq!(values(&client, "k").await.len(), 2, "the delete had not seen 2");
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn the_context_of_a_missing_key_covers_nothing() {
    let cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    let missing = client.get("k").await.unwrap();
    assert!(missing.siblings().is_empty() && missing.context().is_empty());
    client.put("k", "one").context(missing.context()).await.unwrap();
    client.put("k", "two").context(missing.context()).await.unwrap();
    assert_eq!(values(&client, "k").await.len(), 2);
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_context_of_another_key_is_refused() {
    let cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    let other = client.put("other", "v").await.unwrap();
    let error = client.put("k", "v").context(other.context()).await.unwrap_err();
    assert!(error.to_string().contains("of another key"), "{error}");
    assert!(error.nothing_was_written());
    assert!(client.get("k").await.unwrap().value().unwrap().is_none());
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_deleted_key_is_not_found_and_its_context_replaces_the_deletion() {
    let cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    client.put("k", "v").await.unwrap();
    client.delete("k").await.unwrap();
    let deleted = client.get("k").await.unwrap();
    assert!(deleted.value().unwrap().is_none() && !deleted.context().is_empty());
    client.put("k", "again").context(deleted.context()).await.unwrap();
    assert_eq!(values(&client, "k").await, [Some(Bytes::from_static(b"again"))]);
}

fn blind_put(cluster: &SimCluster, value: String, sequence: u64) -> ClientRequest {
    ClientRequest::Put(
        Put {
            ring: cluster.ring().id(),
            key: "k".into(),
            body: PutBody::Value(value.into()),
            context: None,
            n: 3,
            w: 2,
            op: OpId { client: 7, sequence },
            timeout_ms: 30_000,
            forwarded: false,
            durability: Durability::Memory,
            expires: None,
            sloppy: false,
            written: None,
        },
        Default::default(),
    )
}

/// The other owners hold a value that the coordinator has not seen. So the coordinator makes a second write
/// to replace it. Then its own disk hangs.
#[tokio::test(flavor = "local", start_paused = true)]
async fn a_blind_put_whose_second_write_hangs_at_its_coordinator_counts_the_others_and_is_answered_in_time() {
    for w in [2, 3] {
        let cluster = simulate(Plan::of(3)).await;
        let client = cluster.client().await;
        let [holder, other, coordinator] = cluster.owners("k", 3)[..] else { panic!("three owners") };
        client.put("k", "old").n(2).w(2).await.unwrap();
        cluster.hang_disk_after(coordinator, 1);
        let mut request = blind_put(&cluster, "new".into(), 1);
        let ClientRequest::Put(put, _) = &mut request else { panic!("it is a put") };
        (put.w, put.timeout_ms) = (w, 3_000);
        match cluster.ask(coordinator, request).await {
            ClientAnswer::Put(done) if w == 2 => assert!(!done.acked.contains(&coordinator), "{done:?}"),
            ClientAnswer::Failed(Failure::Quorum(missed)) if w == 3 => {
                assert!(missed.owners.contains(&(coordinator, OwnerAnswer::TimedOut)), "{missed:?}");
            }
            answer @ (ClientAnswer::Put(_)
            | ClientAnswer::Get(_)
            | ClientAnswer::Failed(_)
            | ClientAnswer::List(_)
            | ClientAnswer::Copies(_)
            | ClientAnswer::Held(_)
            | ClientAnswer::Proposed(_)
            | ClientAnswer::FrontEnd(_)
            | ClientAnswer::Watched(_)
            | ClientAnswer::Checked(_)
            | ClientAnswer::Range(_)
            | ClientAnswer::Pages(_)
            | ClientAnswer::PagesWritten
            | ClientAnswer::Changes(_)
            | ClientAnswer::Run(_)
            | ClientAnswer::RunSum(_)
            | ClientAnswer::RunWritten(_)
            | ClientAnswer::LargestCollections(_)
            | ClientAnswer::Edited(_)
            | ClientAnswer::Copy(_)) => panic!("{answer:?}"),
        }
        let held = cluster.stored_by(&[holder, other], "k").await;
        assert!(held.iter().all(|record| record.siblings().len() == 1), "{held:?}");
    }
}

/// Each put has a coordinator that was down during the previous put, and whose clock is an hour behind.
#[tokio::test(flavor = "local", start_paused = true)]
async fn blind_puts_one_after_the_other_leave_the_last_whoever_coordinates_and_whatever_the_clocks_say() {
    let mut cluster = simulate(Plan::of(3)).await;
    let owners = cluster.owners("k", 3);
    for (place, &owner) in owners.iter().enumerate() {
        cluster.skew_clock(owner, -3_600_000 * i64::try_from(place).unwrap());
    }
    let client = cluster.client().await;
    for round in 0..9 {
        let missed_it: ServerIndex = owners[(round + 1) % 3];
        cluster.kill(missed_it);
        let value = format!("value {round}");
        let coordinator = owners[round % 3];
        let answer = cluster.ask(coordinator, blind_put(&cluster, value.clone(), round as u64)).await;
        assert!(matches!(answer, ClientAnswer::Put(_)), "{answer:?}");
        cluster.restart(missed_it).await;
        assert_eq!(values(&client, "k").await, [Some(Bytes::from(value))], "round {round}");
    }
}

/// As above, but without reads in between. So no read repair helps the second round.
#[tokio::test(flavor = "local", start_paused = true)]
async fn a_blind_put_replaces_what_its_coordinator_missed_without_any_read() {
    let mut cluster = simulate(Plan::of(3)).await;
    let [first, second, third] = cluster.owners("k", 3)[..] else { panic!("three owners") };
    cluster.kill(third);
    cluster.ask(first, blind_put(&cluster, "before".into(), 1)).await;
    // The first owner has a hint for the third.
    cluster.kill(first);
    cluster.restart(third).await;
    assert!(cluster.stored(third, "k").await.siblings().is_empty(), "the third missed it");
    let answer = cluster.ask(third, blind_put(&cluster, "after".into(), 2)).await;
    assert!(matches!(answer, ClientAnswer::Put(_)), "{answer:?}");
    for server in [second, third] {
        let record = cluster.stored(server, "k").await;
        let values: Vec<_> =
            record.values(0).iter().map(|sibling| sibling.write.body.value().cloned()).collect();
        assert_eq!(values, [Some(Bytes::from_static(b"after"))], "at {server:?}");
    }
}

/// The coordinator handles all puts in one tick, and has seen none of the old values.
#[tokio::test(flavor = "local", start_paused = true)]
async fn blind_puts_that_travel_together_replace_what_their_coordinator_missed() {
    let cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    let coordinator = cluster.owners("k", 3)[2];
    let keys = (0..).map(|number| format!("key {number}"));
    let keys: Vec<_> = keys.filter(|key| cluster.owners(key, 3)[2] == coordinator).take(20).collect();
    for key in &keys {
        client.put(key.clone(), "old").n(2).w(2).await.unwrap();
    }
    let answers = join_all(keys.iter().zip(1..).map(|(key, sequence)| {
        let mut request = blind_put(&cluster, "new".into(), sequence);
        let ClientRequest::Put(put, _) = &mut request else { panic!("it is a put") };
        put.key = key.clone().into();
        cluster.ask(coordinator, request)
    }));
    assert!(answers.await.iter().all(|answer| matches!(answer, ClientAnswer::Put(_))));
    for key in &keys {
        let all = client.get(key.clone()).r(3).await.unwrap();
        assert_eq!(all.siblings(), [Some(Bytes::from_static(b"new"))], "{key}");
    }
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_repeated_operation_writes_one_value_whoever_coordinates_it() {
    let cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    for coordinator in cluster.owners("k", 3) {
        cluster.ask(coordinator, blind_put(&cluster, "v".into(), 1)).await;
        assert_eq!(values(&client, "k").await, [Some(Bytes::from_static(b"v"))]);
    }
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_put_that_would_leave_too_many_siblings_is_refused_until_a_get_and_a_put_with_its_context_resolve_them()
 {
    let cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    let first = cluster.owners("k", 3)[0];
    let warned = async || client.status(first).await.unwrap().siblings_warned;
    let missing = client.get("k").await.unwrap();
    for number in 1..=100 {
        client.put("k", format!("{number}")).context(missing.context()).w(3).await.unwrap();
        assert_eq!(warned().await, u64::saturating_sub(number, 24), "from the 25th sibling on");
    }
    let refused = client.put("k", "one more").context(missing.context()).await.unwrap_err();
    assert!(refused.nothing_was_written(), "{refused:?}");
    assert!(refused.to_string().contains("100 siblings"), "{refused}");
    let refused = client.delete("k").context(missing.context()).await.unwrap_err();
    let Error::TooManySiblings { siblings: 100, siblings_max: 100, context, .. } = refused else {
        panic!("{refused:?}")
    };

    let all = client.get("k").r(3).await.unwrap();
    assert_eq!(context, *all.context());
    let mut values: Vec<_> = all.siblings().to_vec();
    values.sort();
    let mut expected: Vec<_> = (1..=100).map(|number| Some(Bytes::from(format!("{number}")))).collect();
    expected.sort();
    assert_eq!(values, expected, "nothing of what was refused");
    client.put("k", "resolved").context(all.context()).await.unwrap();
    assert_eq!(self::values(&client, "k").await, [Some(Bytes::from_static(b"resolved"))]);
    client.put("k", "one more").context(missing.context()).await.unwrap();
    assert_eq!(self::values(&client, "k").await.len(), 2);
}
