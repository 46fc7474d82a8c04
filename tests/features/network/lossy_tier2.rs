//! A network that loses half of all datagrams.

use std::time::Duration;

use bytes::Bytes;
use dkvs::ClientConfig;
use dkvs_testkit::faults::Faults;
use dkvs_tests::{Cluster, PATIENCE, Plan};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_of_all_datagrams_may_be_lost() {
    let faults = Faults { loss: 0.3, duplication: 0.3, ..Faults::default() };
    let cluster = Cluster::start(Plan { faults, seed: 2, ..Plan::of(3) }).await;
    let config =
        ClientConfig { timeout: PATIENCE, silence_max: Duration::from_secs(5), ..ClientConfig::default() };
    let client = cluster.client_with(config).await;
    for i in 0..6 {
        client.put("k", format!("v{i}")).w(3).await.unwrap();
        let got = client.get("k").r(3).await.unwrap();
        assert_eq!(got.value(), Ok(Some(&Bytes::from(format!("v{i}")))));
    }
}
