//! Hinted handoff of many keys.

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_tests::background::hints::converged;
use dkvs_tests::many::{client, delete_all, key, put_all};
use dkvs_tests::{Cluster, Plan, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_missed_ten_thousand_puts_and_a_thousand_deletes_gets_them_with_nobody_reading() {
    let mut cluster = Cluster::start(Plan::of(3)).await;
    let client = client(&cluster).await;
    let [up_a, up_b, down] = cluster.servers()[..] else { panic!("three servers") };
    put_all(&client, 0..1_000, "before").await;
    cluster.kill(down);
    put_all(&client, 500..10_500, "while it is down").await;
    delete_all(&client, 5_000..6_000).await;
    // The server gets no hints of writes that it has.
    let holders = [up_a, up_b];
    eventually("hints of everything it missed", async || {
        let stored = cluster.records(up_a);
        let has = |number: usize| {
            let key = Bytes::from(key(number));
            let hints = holders.iter().flat_map(|&holder| cluster.hints(holder, down));
            let mut merged = Record::new();
            hints.filter(|(of, _)| *of == key).for_each(|(_, record)| merged.merge(&record));
            merged.includes(&stored[&key])
        };
        let counted = holders.iter().map(|&holder| cluster.hints(holder, down).len()).sum::<usize>();
        (counted >= 10_000 && [500, 5_000, 5_999, 10_499].into_iter().all(has)).then_some(())
    })
    .await;
    cluster.restart(down).await;
    converged(&cluster, 10_500).await;
    let shown = cluster.stored(down, &key(5_500)).await;
    assert!(shown.values(0)[0].write.body.value().is_none(), "deleted: {shown:?}");
}
