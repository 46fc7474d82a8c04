//! Programs that use deprecated items of the library compile, and get the same results.

#![expect(deprecated, reason = "these items are the subject")]

use dkvs::{ClientConfig, Context, EndpointConfig};
use dkvs_tests::{Cluster, PATIENCE, Plan, SILENCE_MAX};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deprecated_items_of_the_library_still_work() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let endpoint = EndpointConfig { outbox_len_max: 1, ..EndpointConfig::default() };
    let config =
        ClientConfig { endpoint, timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    let client = cluster.client_with(config).await;
    assert_eq!(client.get("key").await.unwrap().sibling_count(), 0);
    for value in ["a", "b"] {
        client.put("key", value).context(&Context::default()).await.unwrap();
    }
    let got = client.get("key").siblings().await.unwrap();
    assert_eq!((got.sibling_count(), got.siblings().len()), (2, 2));
    assert_eq!(client.status(cluster.servers()[0]).await.unwrap().peers[0].dirty_partitions, 0);
}
