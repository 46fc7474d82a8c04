//! Owners get the writes that they missed, without reads.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkvs::{Client, Liveness, ServerIndex};
use dkvs_core::causal::record::Record;
use dkvs_storage::Keyspace;
use dkvs_testkit::background::hints::converged;
use dkvs_testkit::many::{client, key, put_all};
use dkvs_testkit::simulated::{SimCluster, simulate};
use dkvs_testkit::{Plan, eventually};
use futures::{StreamExt, stream};

/// Waits until these servers keep hints for another one of all their records.
async fn hinted(cluster: &SimCluster, holders: &[ServerIndex], target: ServerIndex) {
    eventually("hints of everything", async || {
        let mut hints: BTreeMap<Bytes, Record> = BTreeMap::new();
        for (key, record) in holders.iter().flat_map(|&holder| cluster.hints(holder, target)) {
            hints.entry(key).or_default().merge(&record);
        }
        let is_hinted = |(key, record)| hints.get(key).is_some_and(|hint| hint.includes(record));
        cluster.records(holders[0]).iter().all(is_hinted).then_some(())
    })
    .await;
}

/// Three servers. The last one is down and has missed this number of puts. The others keep hints for it.
async fn hinting(keys: usize) -> (SimCluster, Client, [ServerIndex; 2], ServerIndex) {
    let mut cluster = simulate(Plan::of(3)).await;
    let client = client(&cluster).await;
    let [up_a, up_b, down] = cluster.servers()[..] else { panic!("three servers") };
    cluster.kill(down);
    put_all(&client, 0..keys, "v").await;
    hinted(&cluster, &[up_a, up_b], down).await;
    (cluster, client, [up_a, up_b], down)
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn hints_survive_the_end_of_their_holders() {
    let (mut cluster, _client, [up_a, up_b], down) = hinting(20).await;
    for holder in [up_a, up_b] {
        cluster.kill(holder);
        cluster.restart(holder).await;
    }
    cluster.restart(down).await;
    converged(&cluster, 20).await;
}

/// If the coordinator has no memory to wait for an owner after the answer, it keeps the hint before the
/// answer.
#[tokio::test(flavor = "local", start_paused = true)]
async fn a_put_that_cannot_leave_a_hint_for_later_keeps_it_before_its_answer_though_a_read_fails() {
    let mut cluster = simulate(Plan { background_bytes_max: 0, ..Plan::of(3) }).await;
    let client = cluster.client().await;
    let [coordinator, _, down] = cluster.owners("k", 3)[..] else { panic!("three owners") };
    cluster.kill(down);
    cluster.fail_read(coordinator, Keyspace::Hints);
    client.put("k", "v").w(2).await.unwrap();
    let kept = cluster.hints(coordinator, down);
    assert_eq!(kept, [("k".into(), cluster.stored(coordinator, "k").await)]);
}

/// When a coordinator stops, it writes hints for owners that have not answered yet.
#[tokio::test(flavor = "local", start_paused = true)]
async fn hints_survive_an_orderly_stop_of_their_holders_and_are_written_by_it() {
    let mut cluster = simulate(Plan::of(3)).await;
    // With this client's long timeout, the requests are still waiting when the servers stop.
    let client = cluster.client().await;
    let [up_a, up_b, down] = cluster.servers()[..] else { panic!("three servers") };
    cluster.kill(down);
    put_all(&client, 0..20, "v").await;
    let early: usize = [up_a, up_b].map(|holder| cluster.hints(holder, down).len()).into_iter().sum();
    assert_eq!(early, 0, "nothing is given up yet");
    for holder in [up_a, up_b] {
        cluster.stop(holder).await;
    }
    let kept: usize = [up_a, up_b].map(|holder| cluster.hints(holder, down).len()).into_iter().sum();
    assert_eq!(kept, 20);
    for holder in [up_a, up_b] {
        cluster.restart_stopped(holder).await;
    }
    cluster.restart(down).await;
    converged(&cluster, 20).await;
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_holder_that_is_killed_while_it_delivers_goes_on_when_it_is_back() {
    let (mut cluster, _client, [up_a, up_b], down) = hinting(400).await;
    let before: Vec<_> = [up_a, up_b].map(|holder| cluster.hints(holder, down).len()).to_vec();
    cluster.restart(down).await;
    for (holder, before) in [up_a, up_b].into_iter().zip(before) {
        eventually("a delivery", async || (cluster.hints(holder, down).len() < before.max(1)).then_some(()))
            .await;
        cluster.kill(holder);
    }
    for holder in [up_a, up_b] {
        cluster.restart(holder).await;
    }
    converged(&cluster, 400).await;
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_hint_that_is_delivered_twice_and_late_changes_nothing_and_brings_nothing_back() {
    let (mut cluster, client, [up_a, up_b], down) = hinting(20).await;
    let hints = [up_a, up_b].map(|holder| (holder, cluster.entries(holder, Keyspace::Hints)));
    cluster.restart(down).await;
    converged(&cluster, 20).await;
    let deletes = (0..10).map(|number| client.delete(key(number)).w(3).into_future());
    stream::iter(deletes).buffer_unordered(10).for_each(|delete| async { drop(delete.unwrap()) }).await;
    converged(&cluster, 20).await;
    let before = cluster.records(down);
    for (holder, hints) in hints {
        cluster.kill(holder);
        cluster.put_back(holder, Keyspace::Hints, hints).await;
        cluster.restart(holder).await;
    }
    converged(&cluster, 20).await;
    assert_eq!(cluster.records(down), before);
}

/// Anti-entropy would copy the other writes, but it is turned off here.
#[tokio::test(flavor = "local", start_paused = true)]
async fn hints_stay_within_their_budget_and_status_shows_them() {
    const BUDGET: u64 = 2_000;
    let mut cluster = simulate(Plan { hint_bytes_max: BUDGET, ..Plan::of(3) }).await;
    let client = client(&cluster).await;
    let [up_a, up_b, down] = cluster.servers()[..] else { panic!("three servers") };
    cluster.kill(down);
    put_all(&client, 0..100, "v").await;
    for holder in [up_a, up_b] {
        let peer = eventually("the budget to be used up", async || {
            let status = client.status(holder).await.ok()?;
            let peer = status.peers.into_iter().find(|peer| peer.server == down)?;
            (peer.hint_bytes + peer.hint_bytes / peer.hints.max(1) > BUDGET).then_some(peer)
        })
        .await;
        assert!(peer.hints > 0 && peer.hint_bytes <= BUDGET, "{peer:?}");
        assert_ne!(peer.liveness, Liveness::Up, "it was found out meanwhile: {peer:?}");
    }
    let kept = cluster.hints(up_a, down).len() + cluster.hints(up_b, down).len();
    assert!(kept < 100, "{kept} hints");

    cluster.restart(down).await;
    eventually("the hints to be delivered", async || {
        [up_a, up_b].into_iter().all(|holder| cluster.hints(holder, down).is_empty()).then_some(())
    })
    .await;
    assert!((kept..100).contains(&cluster.records(down).len()));
    let peer = eventually("the server to be seen up", async || {
        let status = client.status(up_a).await.ok()?;
        status.peers.into_iter().find(|peer| peer.server == down && peer.liveness == Liveness::Up)
    })
    .await;
    assert_eq!((peer.hints, peer.hint_bytes), (0, 0));
}
