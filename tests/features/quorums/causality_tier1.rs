//! Puts that race on real threads.

use bytes::Bytes;
use dkvs::Client;
use dkvs_core::causal::record::OpId;
use dkvs_proto::message::Durability;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Put, PutBody};
use dkvs_tests::{Cluster, PATIENCE, Plan};
use tokio::time::Instant;

async fn values(client: &Client, key: &'static str) -> Vec<Option<Bytes>> {
    client.get(key).await.unwrap().siblings().to_vec()
}

fn blind_put(cluster: &Cluster, value: String, sequence: u64) -> ClientRequest {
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

/// Each put meets copies of the other one on its way. So each must replace a value that it had not seen.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blind_puts_side_by_side_never_replace_each_other_both() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let client = cluster.client().await;
    let [first, second, _] = cluster.owners("k", 3)[..] else { panic!("three owners") };
    let (mut siblings, deadline) = (0, Instant::now() + PATIENCE);
    for round in 0.. {
        if round > 20 && siblings >= 3 {
            return;
        }
        assert!(Instant::now() < deadline, "they met {siblings} times in {round} rounds");
        let (left, right) = (format!("left {round}"), format!("right {round}"));
        let (a, b) = tokio::join!(
            cluster.ask(first, blind_put(&cluster, left.clone(), 2 * round)),
            cluster.ask(second, blind_put(&cluster, right.clone(), 2 * round + 1)),
        );
        assert!(matches!((&a, &b), (ClientAnswer::Put(_), ClientAnswer::Put(_))), "{a:?} {b:?}");
        let mut expected: Vec<_> = [left, right].map(|value| Some(Bytes::from(value))).into();
        let found = values(&client, "k").await;
        siblings += found.len() - 1;
        expected.retain(|value| found.contains(value));
        assert_eq!(expected.len(), found.len(), "only this round's values are left: {found:?}");
        assert!(!found.is_empty(), "both are gone");
    }
}
