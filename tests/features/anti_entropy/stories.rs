//! Servers that missed writes, or lost their disk, get the same records as the others, without reads and
//! hints.

use std::time::Duration;

use dkvs_storage::Keyspace;
use dkvs_testkit::background::anti_entropy::{comparing, converged};
use dkvs_testkit::many::{client, key, put_all};
use dkvs_testkit::simulated::simulate;
use dkvs_testkit::{Plan, eventually};

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_server_that_comes_back_is_compared_at_once_where_no_hints_were_kept_for_it() {
    // Regular rounds of anti-entropy are too rare to matter here.
    let plan = Plan { hint_bytes_max: 0, repair_interval: Some(Duration::from_secs(3_600)), ..Plan::of(3) };
    let mut cluster = simulate(plan).await;
    let client = client(&cluster).await;
    let down = cluster.servers()[2];
    cluster.kill(down);
    put_all(&client, 0..100, "v").await;
    cluster.restart(down).await;
    converged(&cluster, 100).await;
}

/// If a server has a corrupt record, anti-entropy finds a difference until the record is repaired.
#[tokio::test(flavor = "local", start_paused = true)]
async fn a_write_is_brought_to_a_server_that_missed_it_though_the_copy_to_be_sent_was_damaged() {
    let mut cluster = simulate(Plan { hint_bytes_max: 0, ..comparing(3) }).await;
    let client = client(&cluster).await;
    let [holder, other, lacks] = cluster.servers()[..] else { panic!("three servers") };
    cluster.kill(lacks);
    put_all(&client, 0..20, "v").await;
    // The corruption stays while this server is down.
    cluster.kill(other);
    cluster.damage_stopped(holder, &key(0)).await;
    cluster.restart(lacks).await;
    eventually("all other records", async || {
        let held = cluster.records(lacks);
        (1..20).all(|number| held.contains_key(key(number).as_bytes())).then_some(())
    })
    .await;
    assert_eq!(cluster.readable(holder, &key(0)).await, None);
    assert!(cluster.stored(lacks, &key(0)).await.siblings().is_empty());
    let status = client.status(holder).await.unwrap();
    let peer = status.peers.iter().find(|peer| peer.server == lacks).unwrap();
    assert_eq!(peer.agreed_ms, None, "{peer:?}");
    cluster.restart(other).await;
    converged(&cluster, 20).await;
    assert_eq!(cluster.stored(lacks, &key(0)).await.siblings().len(), 1);
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn concurrent_values_on_both_sides_are_merged_and_not_overwritten() {
    let mut cluster = simulate(comparing(2)).await;
    let client = client(&cluster).await;
    let [a, b] = cluster.servers()[..] else { panic!("two servers") };
    // Neither server has seen the other's writes.
    for (up, down, value) in [(a, b, "a"), (b, a, "b")] {
        cluster.kill(down);
        client.put("k", value).n(2).w(1).await.unwrap();
        assert_eq!(cluster.stored(up, "k").await.siblings().len(), 1);
        cluster.kill(up);
        cluster.clear(up, Keyspace::Hints).await;
        if up == a {
            cluster.restart(b).await;
        }
    }
    for server in [a, b] {
        cluster.restart(server).await;
    }
    eventually("both values on both servers", async || {
        let held = cluster.stored_by(&[a, b], "k").await;
        held.iter().all(|record| record.siblings().len() == 2).then_some(())
    })
    .await;
}

/// After a clean stop the server reads its hash tree from the disk. After a kill it builds the tree again. In
/// both cases the servers agree, and `status` says so.
#[tokio::test(flavor = "local", start_paused = true)]
async fn servers_agree_after_any_restart_and_status_says_since_when() {
    let mut cluster = simulate(comparing(3)).await;
    let client = client(&cluster).await;
    put_all(&client, 0..300, "v").await;
    let [a, b, c] = cluster.servers()[..] else { panic!("three servers") };
    cluster.stop(b).await;
    cluster.restart_stopped(b).await;
    cluster.kill(c);
    cluster.restart(c).await;
    for server in [a, b, c] {
        eventually("all pairs to agree", async || {
            let status = client.status(server).await.ok()?;
            let agree =
                status.peers.iter().all(|peer| peer.agreed_ms.is_some() && peer.differing_partitions == 0);
            (agree && status.partitions_unread == 0).then_some(())
        })
        .await;
    }
    converged(&cluster, 300).await;
}

/// A record that is corrupted on the disk is repaired and compared again. The corruption does not spread.
#[tokio::test(flavor = "local", start_paused = true)]
async fn a_damaged_record_is_repaired_and_the_servers_agree_again() {
    let mut cluster = simulate(comparing(3)).await;
    let client = client(&cluster).await;
    put_all(&client, 0..50, "v").await;
    converged(&cluster, 50).await;
    let damaged = cluster.servers()[1];
    let before = cluster.stored(damaged, &key(7)).await;
    cluster.damage_stopped(damaged, &key(7)).await;
    eventually("the record to be repaired", async || {
        (cluster.readable(damaged, &key(7)).await.as_ref() == Some(&before)).then_some(())
    })
    .await;
    converged(&cluster, 50).await;
    eventually("all pairs to agree", async || {
        let status = client.status(damaged).await.ok()?;
        let agree = |peer: &dkvs::Peer| peer.agreed_ms.is_some_and(|ago| ago < 1_000);
        status.peers.iter().all(agree).then_some(())
    })
    .await;
}
