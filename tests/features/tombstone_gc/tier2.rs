//! Tombstone GC while servers are down for more than a round.

use std::time::Duration;

use bytes::Bytes;
use dkvs::ServerIndex;
use dkvs_storage::Keyspace;
use dkvs_tests::background::reaping::{ROUND, count, reaped, reaping, value};
use dkvs_tests::many::{client, delete_all, key, put_all};
use dkvs_tests::{Cluster, PATIENCE, eventually};
use tokio::time::Instant;

/// One server was down during the deletes, and gets them later.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_forgotten_while_a_server_is_down_and_all_is_when_it_is_back() {
    let mut cluster = Cluster::start(reaping(3)).await;
    let client = client(&cluster).await;
    let down = cluster.servers()[2];
    put_all(&client, 0..100, "v").await;
    cluster.kill(down);
    delete_all(&client, 0..50).await;
    let until = Instant::now() + ROUND + ROUND / 2;
    while Instant::now() < until {
        for up in [cluster.servers()[0], cluster.servers()[1]] {
            assert!(!cluster.stored(up, &key(0)).await.vv().is_empty(), "the tombstone is needed");
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    cluster.restart(down).await;
    reaped(&cluster, 50).await;
    assert_eq!(value(&client, &key(0)).await, None);
}

/// The hints are older than the deletes. They are delivered again after the deletes, while their holder is
/// killed again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_hint_that_is_delivered_again_brings_nothing_back() {
    const KEYS: usize = 400;
    let mut cluster = Cluster::start(reaping(3)).await;
    let client = client(&cluster).await;
    let [holder, other, down] = cluster.servers()[..] else { panic!("three servers") };
    cluster.kill(down);
    put_all(&client, 0..KEYS, "v").await;
    let hints = eventually("hints", async || {
        let hints =
            [cluster.entries(holder, Keyspace::Hints), cluster.entries(other, Keyspace::Hints)].concat();
        (hints.len() >= KEYS).then_some(hints)
    })
    .await;
    cluster.restart(down).await;
    eventually("the hints to be delivered", async || (count(&cluster, Keyspace::Hints) == 0).then_some(()))
        .await;
    cluster.kill(holder);
    delete_all(&client, 0..KEYS).await;
    kill_while_it_delivers(&mut cluster, holder, down, hints).await;
    cluster.restart(holder).await;
    reaped(&cluster, 0).await;
    for number in 0..KEYS {
        assert_eq!(value(&client, &key(number)).await, None);
    }
}

/// Starts a killed server with these hints, and kills it when it has delivered some of them. On a busy
/// machine it may deliver all. Then the test tries again.
async fn kill_while_it_delivers(
    cluster: &mut Cluster,
    holder: ServerIndex,
    target: ServerIndex,
    hints: Vec<(Bytes, Bytes)>,
) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        cluster.put_back(holder, Keyspace::Hints, hints.clone()).await;
        let all = cluster.hints(holder, target).len();
        cluster.restart(holder).await;
        eventually("a delivery", async || (cluster.hints(holder, target).len() < all).then_some(())).await;
        cluster.kill(holder);
        if !cluster.hints(holder, target).is_empty() {
            return;
        }
        assert!(Instant::now() < deadline, "all {all} hints were delivered before the holder was killed");
    }
}
