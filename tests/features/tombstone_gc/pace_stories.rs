//! Tombstone GC keeps up with deletes, and leaves rollback detection its evidence.

use std::time::Duration;

use dkvs_cluster::ServerConfig;
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_storage::Keyspace;
use dkvs_testkit::network::Link;
use futures::{StreamExt, stream};
use tokio::time::sleep;

use crate::helpers::stage::{LONG, layout, play, play_with};

const INTERVAL: Duration = Duration::from_secs(100);

/// Rounds are rare, so a round that leaves keys for the next one falls behind the deletes.
#[test]
#[ignore = "second tier"]
fn one_round_collects_all_tombstones_though_few_fit_in_memory() {
    // More than the 16,384 keys that a server watches at least.
    const KEYS: usize = 20_000;
    let settings = |config: &mut ServerConfig| {
        (config.reap_interval, config.table_bytes_max) = (INTERVAL, 64 << 10);
        // The pause of a round is then 45 s.
        config.timeout_max = Duration::from_secs(40);
    };
    play_with(layout(2, "AB"), settings, async |stage| {
        let client = stage.client();
        let deletes = (0..KEYS).map(|number| client.delete(format!("key {number}")).into_future());
        stream::iter(deletes).for_each_concurrent(64, async |delete| drop(delete.await.unwrap())).await;
        assert_eq!(stage.disk('A').entries(Keyspace::Tombstones).len(), KEYS);
        sleep(INTERVAL + INTERVAL / 2).await;
        assert_eq!(['A', 'B'].map(|server| stage.disk(server).entries(Keyspace::Records).len()), [0, 0]);
    });
}

#[test]
fn a_disk_takes_no_part_in_gc_before_its_count_is_compared() {
    play(layout(3, "ABC"), async |stage| {
        sleep(LONG).await;
        let ring = stage.ring('A').await;
        let counts =
            async || matches!(stage.ask('C', &ring, Ask::Count).await, Some(ReplicaAnswer::Count { .. }));
        stage.link('C', "AB", Link::Cut);
        stage.restart('C').await;
        assert!(!counts().await);
        stage.link('C', "AB", Link::Whole);
        sleep(LONG).await;
        assert!(counts().await);
    });
}
