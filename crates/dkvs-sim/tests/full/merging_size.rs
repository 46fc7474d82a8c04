//! Each change of a key that merges sends its whole record. So records must stay short, and long ones wait for permits.

use std::time::Duration;

use anyhow::Result;
use dkvs_sim::fleet::run;
use dkvs_storage::Keyspace;
use futures::future::try_join_all;
use tokio::time::sleep;

use crate::fleet::quorum_keys;
use crate::fleet::stored_len;
use crate::merging::on_key;

const A_WHILE: Duration = Duration::from_secs(10);

#[test]
fn a_hash_of_counters_does_not_grow_with_the_crashes_of_its_coordinator() -> Result<()> {
    const FIELDS: usize = 30;
    const CRASHES: usize = 9;
    run(3, async |fleet| {
        let fields = || (0..FIELDS).map(|field| field.to_string());
        fleet.client(0).merging("hits").set_fields(fields().map(|field| (field, "100"))).await?;
        let mut lens = Vec::new();
        for _ in 0..CRASHES {
            for field in fields() {
                fleet.client(0).merging("hits").add_to_field(field, 1).await?;
            }
            sleep(A_WHILE).await;
            lens.push(stored_len(fleet, 0, Keyspace::Records));
            for server in 0..3 {
                let disk = fleet.kill(server).await;
                fleet.start(server, disk).await?;
            }
            sleep(A_WHILE).await;
        }
        assert!(lens.iter().all(|len| *len < 2 * lens[0]), "{lens:?}");
        let sums = fleet.client(0).merging("hits").fields().await?;
        assert_eq!(Vec::from_iter(sums.into_values()), vec![(100 + CRASHES).to_string(); FIELDS]);
        Ok(())
    })
}

#[test]
fn a_burst_of_short_changes_of_long_hashes_waits_for_the_disk() -> Result<()> {
    const KEYS: usize = 60;
    const BODY_LEN: usize = 50_000;
    run(3, async |fleet| {
        fleet.tune = |config| config.change_bytes_max = 8 << 20;
        for server in 0..3 {
            let disk = fleet.kill(server).await;
            fleet.start(server, disk).await?;
        }
        sleep(A_WHILE).await;
        for key in 0..KEYS {
            fleet.client(0).merging(format!("merge:{key}")).set_fields([("body", vec![7; BODY_LEN])]).await?;
        }

        let hold_commits = |are_held| (0..3).for_each(|server| fleet.disk(server).hold_commits(are_held));
        hold_commits(true);
        let sent_before = fleet.network.sent().bytes;
        let burst = try_join_all(
            (0..KEYS).map(async |key| on_key(&mut quorum_keys(fleet, 0).await?, key, "HINCRBY hits 1").await),
        );
        let (replies, sent) = tokio::join!(burst, async {
            sleep(Duration::from_secs(2)).await;
            hold_commits(false);
            fleet.network.sent().bytes - sent_before
        });
        assert!(sent < KEYS * BODY_LEN / 2, "{sent} bytes were sent to disks that take none");
        assert_eq!(replies?, [":1"; KEYS]);
        Ok(())
    })
}

#[test]
fn a_write_with_a_context_from_before_a_fold_replaces_the_sum() -> Result<()> {
    run(1, async |fleet| {
        let mut contexts = Vec::new();
        for _ in 0..3 {
            let client = fleet.client(0);
            contexts = vec![client.get("put").await?, client.get("deleted").await?];
            for key in ["put", "deleted"] {
                client.merging(key).add(100).await?;
            }
            sleep(A_WHILE).await;
            let disk = fleet.kill(0).await;
            fleet.start(0, disk).await?;
            sleep(A_WHILE).await;
        }
        let client = fleet.client(0);
        client.put("put", "7").context(contexts[0].context()).await?;
        client.delete("deleted").context(contexts[1].context()).await?;
        assert_eq!(client.merging("put").count().await?, 7);
        assert_eq!(client.get("deleted").await?.latest(), None);
        assert_eq!(client.merging("put").add(1).await?, 8);
        assert_eq!(client.merging("deleted").add(1).await?, 1);
        Ok(())
    })
}
