//! A run is stored beside the cache, and loses no write that meets it.

use super::*;
use crate::Pacing;
use crate::disk::storage_key_of;

/// Merges a value from elsewhere into each key, and waits for the commit.
async fn merge_run(life: &Life, keys: &[Bytes]) {
    let record = from_elsewhere(9, value("run"));
    let merge = |index: usize| {
        life.merge(&keys[index], &record, WriteOptions::BACKGROUND, &Lease::unlimited()).map(drop)
    };
    life.visit_run(RecordKind::QuorumKey, keys, Pacing::Yield, &merge).await.unwrap();
    life.all_done(false).await.unwrap();
}

/// [`KEY`] and others, in their order on the disk.
fn sorted_keys(count: usize) -> Vec<Bytes> {
    let mut keys = Vec::from_iter((1..count).map(|number| Bytes::from(format!("key {number}"))).chain([KEY]));
    keys.sort_by_key(|key| storage_key_of(key));
    keys
}

#[test]
fn a_run_leaves_nothing_in_the_cache_and_is_counted_like_any_write() {
    play(async {
        let life = open(&Disk::new(1)).await;
        let keys = sorted_keys(3_000);
        merge_run(&life, &keys).await;
        assert_eq!((life.totals().keys, life.state.borrow().quorum_keys.common.cache.len()), (3_000, 0));

        let record = from_elsewhere(9, value("run"));
        let sum = keys.iter().fold(EntryHash::ZERO, |sum, key| sum ^ EntryHash::of(key, &record));
        assert_eq!(life.tree_sum(RecordKind::QuorumKey, Node::ROOT, &PartitionSet::of(|_| true)), Some(sum));
        assert_eq!(life.shown().await, [value("run")]);
    });
}

#[test]
fn a_run_merges_with_a_stored_value_whatever_the_order_of_its_keys() {
    for is_reversed in [false, true] {
        play(async {
            let life = open_with(&Disk::new(1), |config| config.table_bytes_max = 0).await;
            life.has_put(1, value("here")).await;
            let mut keys = sorted_keys(10);
            if is_reversed {
                keys.reverse();
            }
            merge_run(&life, &keys).await;
            assert_eq!((life.shown().await.len(), life.totals().keys), (2, 10));
        });
    }
}

#[test]
fn a_run_merges_with_a_write_that_is_committed_and_evicted_during_its_scan() {
    for seed in 0..20 {
        play(async {
            let disk = Disk::new(seed);
            let life = open_with(&disk, |config| config.table_bytes_max = 0).await;
            disk.set(|conditions| conditions.read_max = A_WHILE);
            let keys = sorted_keys(10);
            let put_during_scan = async {
                sleep(Duration::from_millis(1)).await;
                life.has_put(1, value("here")).await;
            };
            tokio::join!(merge_run(&life, &keys), put_during_scan);
            assert_eq!((life.record().await.vv().iter().count(), life.totals().keys), (2, 10), "seed {seed}");
        });
    }
}
