//! Anti-entropy moves thousands of records.

use dkvs_storage::Keyspace;
use dkvs_tests::background::anti_entropy::{comparing, converged};
use dkvs_tests::many::{client, delete_all, key, put_all};
use dkvs_tests::{Cluster, Plan};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_missed_many_puts_and_deletes_gets_them_though_nobody_has_kept_hints() {
    let mut cluster = Cluster::start(Plan { hint_bytes_max: 0, ..comparing(3) }).await;
    let client = client(&cluster).await;
    let down = cluster.servers()[2];
    put_all(&client, 0..1_000, "before").await;
    cluster.kill(down);
    put_all(&client, 500..2_000, "while it is down").await;
    delete_all(&client, 1_500..1_700).await;
    // After their restart, the other servers have forgotten that this one missed writes.
    for holder in [cluster.servers()[0], cluster.servers()[1]] {
        cluster.kill(holder);
        cluster.clear(holder, Keyspace::Hints).await;
        cluster.restart(holder).await;
    }
    cluster.restart(down).await;
    converged(&cluster, 2_000).await;
    let shown = cluster.stored(down, &key(1_600)).await;
    assert!(shown.values(0)[0].write.body.value().is_none(), "deleted: {shown:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_lost_all_it_had_is_filled_again() {
    let mut cluster = Cluster::start(comparing(3)).await;
    let client = client(&cluster).await;
    put_all(&client, 0..1_000, "v").await;
    client.put("long", vec![7; 1 << 20]).w(3).await.unwrap();
    converged(&cluster, 1_001).await;
    for lost in cluster.servers() {
        cluster.kill(lost);
        cluster.restart_wiped(lost).await;
        cluster.settle().await;
        converged(&cluster, 1_001).await;
    }
}
