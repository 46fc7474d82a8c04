//! A network that loses and repeats datagrams.

use bytes::Bytes;
use dkvs::ClientConfig;
use dkvs_testkit::faults::Faults;
use dkvs_tests::{Cluster, PATIENCE, Plan, eventually};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

/// Each datagram is lost with probability 0.1 when it leaves, and again when it arrives. It is repeated as
/// often.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_operations_at_once_all_succeed_and_none_is_executed_twice() {
    let faults = Faults { loss: 0.1, duplication: 0.1, ..Faults::default() };
    let cluster = Cluster::start(Plan { faults, ..Plan::of(3) }).await;
    // With these timeouts, the client never asks a second coordinator. So an operation can be executed twice
    // only by a single server.
    let config = ClientConfig { timeout: PATIENCE, silence_max: PATIENCE, ..ClientConfig::default() };
    let client = cluster.client_with(config).await;

    let puts: FuturesUnordered<_> =
        (0..500).map(|i| client.put(format!("k{i}"), format!("v{i}")).into_future()).collect();
    let put: Vec<_> = puts.collect().await;
    assert!(put.iter().all(Result::is_ok), "{:?}", put.iter().find(|put| put.is_err()));
    let gets: FuturesUnordered<_> = (0..500)
        .map(|i| {
            let get = client.get(format!("k{i}"));
            async move { (i, get.await) }
        })
        .collect();
    let rewrites: FuturesUnordered<_> =
        (0..500).map(|i| client.put(format!("other {i}"), "v").into_future()).collect();
    let (got, rewritten) = tokio::join!(gets.collect::<Vec<_>>(), rewrites.collect::<Vec<_>>());
    for (i, got) in got {
        assert_eq!(got.unwrap().value(), Ok(Some(&Bytes::from(format!("v{i}")))));
    }
    assert!(rewritten.iter().all(Result::is_ok));
    for i in 0..500 {
        for key in [format!("k{i}"), format!("other {i}")] {
            let coordinator = cluster.owners(&key, 3)[0];
            // The two other owners may have been the quorum.
            let stored = async || {
                Some(cluster.stored(coordinator, &key).await).filter(|record| !record.vv().is_empty())
            };
            let record = eventually("the coordinator's copy", stored).await;
            let counters: Vec<u64> = record.vv().iter().map(|dot| dot.counter).collect();
            assert_eq!(counters, [1], "{key} was put once");
        }
    }
}
