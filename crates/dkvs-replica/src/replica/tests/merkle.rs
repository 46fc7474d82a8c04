//! The Merkle leaves outlast a crash, and are rebuilt whenever they might be wrong.

use super::*;
use crate::replica::merkle::LeafChange;

/// Merges a new value into this many keys, in one commit.
async fn write(life: &Life, sequence: u64, count: usize) {
    let record = from_elsewhere(sequence, value("v"));
    let keys = Vec::from_iter((0..count).map(|number| Bytes::from(format!("key {sequence} {number}"))));
    for key in &keys {
        life.load(key).await.unwrap();
        life.merge(key, &record, WriteOptions::BACKGROUND, &Lease::unlimited()).unwrap();
    }
    life.all_done(false).await.unwrap();
}

fn root(life: &Life) -> Option<EntryHash> {
    life.tree_sum(RecordKind::QuorumKey, Node::ROOT, &PartitionSet::of(|_| true))
}

async fn rebuild(life: &Life) {
    while life.read_tree_page().await.unwrap() {}
    life.all_done(false).await.unwrap();
}

fn saved_names(disk: &Disk) -> Vec<Bytes> {
    let is_saved =
        |(keyspace, name): &&(Keyspace, Bytes)| *keyspace == Keyspace::Meta && name.starts_with(b"leaves");
    disk.lock().visible.keys().filter(is_saved).map(|(_, name)| name.clone()).collect()
}

#[test]
fn a_power_cut_leaves_the_tree_of_the_records_that_it_leaves() {
    for seed in 0..12 {
        play(async {
            let disk = Disk::new(seed);
            let life = open(&disk).await;
            for (sequence, count) in (1..40).zip([1, 3, 20].into_iter().cycle()) {
                write(&life, sequence, count).await;
                life.all_done(sequence == 10 + seed).await.unwrap();
            }
            drop(life);
            disk.cut_power(0, true);
            let saved = root(&open(&disk).await);

            let copy = open_copy(&disk).await;
            assert_eq!(root(&copy), None);
            rebuild(&copy).await;
            assert_eq!(saved, Some(root(&copy).unwrap()), "seed {seed}");
        });
    }
}

#[test]
fn checkpoints_bound_the_deltas_also_on_a_full_disk() {
    for has_space in [true, false] {
        play(async {
            let disk = Disk::new(1);
            let life = open(&disk).await;
            write(&life, 1, 100).await;
            let change = |partition: u16| LeafChange {
                storage_key: partition.to_be_bytes().to_vec().into(),
                change: Some(EntryHash::from_bytes([1; 16])),
            };
            // They cancel each other out.
            let changes = Vec::from_iter((0..500).chain(0..500).map(change));
            for _ in 0..100 {
                let mut batch = Batch::new();
                life.state.borrow_mut().quorum_keys.common.tree.stage(&changes, has_space, &mut batch);
                life.store.commit(batch, Durability::Fsync).await.unwrap();
            }
            let before = root(&life);
            drop(life);
            assert!(saved_names(&disk).len() < 20);
            assert_eq!(root(&open(&disk).await), before.filter(|_| has_space));
        });
    }
}

#[test]
fn a_missing_or_corrupt_part_makes_all_leaves_unknown() {
    for part in 0..2 * 4 {
        play(async {
            let disk = Disk::new(1);
            let life = open(&disk).await;
            for (sequence, count) in [(1, 20), (2, 20), (3, 1)] {
                write(&life, sequence, count).await;
            }
            drop(life);
            let names = saved_names(&disk);
            assert_eq!(names.len(), 4, "a checkpoint, a head and two blocks");
            let name = (Keyspace::Meta, names[part / 2].clone());
            if part % 2 == 0 {
                disk.lock().flip(&name);
            } else {
                disk.lock().visible.remove(&name);
            }
            assert_eq!(root(&open(&disk).await), None, "{name:?}");
        });
    }
}

#[test]
fn a_rebuild_goes_on_after_each_clean_stop_and_its_result_outlasts_a_crash() {
    play(async {
        let disk = Disk::new(1);
        let life = open(&disk).await;
        write(&life, 1, 1_000).await;
        let before = root(&life);
        drop(life);
        drop(open_copy(&disk).await);
        // Each run reads a quarter of the records.
        for _ in 0..3 {
            let life = open(&disk).await;
            life.read_tree_page().await.unwrap();
            assert_eq!(root(&life), None);
            life.close().await.unwrap();
        }
        let life = open(&disk).await;
        assert!(life.tree_unknown_len() < 1 << 15);
        rebuild(&life).await;
        drop(life);
        assert_eq!(root(&open(&disk).await), before);
    });
}
