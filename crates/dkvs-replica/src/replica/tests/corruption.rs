//! Detection and repair of corrupt records.

use dkvs_core::merkle::Leaves;

use super::*;
use crate::disk::partition_at;

/// Shrinks the cache to the last entry read.
fn no_memory(config: &mut ReplicaConfig) {
    config.table_bytes_max = 0;
}

/// Evicts the key's record, and flips a bit of it on disk.
async fn flip(disk: &Disk, life: &Life) {
    life.load(&"another key".into()).await.unwrap();
    assert!(flip_record(disk, &KEY) && !life.is_at_hand(&KEY));
}

async fn is_found_damaged(life: &Life) -> bool {
    let is_incomplete = life.fetch(&KEY).await.unwrap().is_incomplete();
    sleep(A_WHILE).await;
    is_incomplete
}

async fn has_repaired(life: &Life, theirs: &Record, again: u64) {
    life.load(&KEY).await.unwrap();
    life.repair(&KEY, theirs, again).unwrap();
    sleep(A_WHILE).await;
}

/// The Merkle root computed from the records on disk.
async fn true_sum(life: &Life) -> Option<EntryHash> {
    let all = ScanLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
    let page = life.read(move |contents| scan::page(contents, Keyspace::Records, None, all)).await.unwrap();
    let mut leaves = Leaves::empty();
    for (storage_key, bytes) in page.entries {
        leaves.add(partition_at(&storage_key), Stored::read(bytes).unwrap().fingerprint());
    }
    leaves.sum(Node::ROOT, &PartitionSet::of(|_| true))
}

async fn tree_sum(life: &Life) -> Option<EntryHash> {
    while life.read_tree_page().await.unwrap() {
        sleep(A_WHILE).await;
    }
    life.replica.tree_sum(RecordKind::QuorumKey, Node::ROOT, &PartitionSet::of(|_| true))
}

#[test]
fn after_a_repair_there_is_as_much_as_before_the_damage() {
    play(async {
        for (body, is_busy) in [(value("v"), false), (Body::Tombstone, false), (value("v"), true)] {
            let disk = Disk::new(1);
            let life = open_with(&disk, no_memory).await;
            let record = from_elsewhere(1, body);
            life.has_merged(&record).await;
            let before = (life.totals(), life.tombstones().await, true_sum(&life).await);
            flip(&disk, &life).await;
            if is_busy {
                // The corruption is found while a commit is in flight.
                disk.set(|disk| disk.flush_max = Duration::from_secs(2));
                life.keep_hint(target(1), &KEY, record.clone(), message::Durability::Memory).unwrap();
                sleep(Duration::from_millis(1)).await;
            }
            assert!(is_found_damaged(&life).await);
            sleep(A_WHILE * 200).await;
            assert_eq!(life.damage(), [1, 0, 1]);
            has_repaired(&life, &record, 0).await;
            sleep(A_WHILE * 100).await;
            assert_eq!(life.record().await, record);
            assert_eq!((life.totals(), life.tombstones().await, tree_sum(&life).await), before, "{is_busy}");
            assert_eq!(life.damage(), [1, 0, 0]);
        }
    });
}

#[test]
fn a_damaged_record_takes_writes_and_stays_incomplete_also_after_a_restart() {
    play(async {
        let disk = Disk::new(1);
        let life = open_with(&disk, no_memory).await;
        life.has_put(1, value("lost")).await;
        flip(&disk, &life).await;
        life.has_put(2, value("later")).await;
        drop(life);
        let life = open(&disk).await;
        assert_eq!(life.damage(), [0, 0, 1], "it is still on the list");
        let stored = life.fetch(&KEY).await.unwrap();
        assert!(stored.is_incomplete() && stored.entry().record.siblings().len() == 1);
    });
}

/// Replies from before the second corruption may lack the write that it lost.
#[test]
fn a_record_damaged_twice_is_repaired_only_with_answers_from_after_the_second_time() {
    play(async {
        let disk = Disk::new(1);
        let life = open_with(&disk, no_memory).await;
        let old = from_elsewhere(1, value("old"));
        life.has_merged(&old).await;
        flip(&disk, &life).await;
        assert!(is_found_damaged(&life).await);
        let [_, asked, _] = life.damage();
        life.has_merged(&from_elsewhere(2, value("new"))).await;
        flip(&disk, &life).await;
        assert!(is_found_damaged(&life).await);
        let [found, again, waiting] = life.damage();
        assert_eq!((found, waiting), (2, 1), "one record");
        has_repaired(&life, &old, asked).await;
        assert!(is_found_damaged(&life).await);
        has_repaired(&life, &old, again).await;
        assert_eq!((life.shown().await, life.damage()), (vec![value("old")], [found, again, 0]));
    });
}

#[test]
fn a_record_that_was_only_read_stays_on_the_disk_and_may_turn_out_whole() {
    play(async {
        for restarts in [false, true] {
            let disk = Disk::new(1);
            let mut life = open_with(&disk, no_memory).await;
            life.has_put(1, value("v")).await;
            let before = (life.totals(), true_sum(&life).await);
            let storage_key = (Keyspace::Records, crate::disk::storage_key_of(&KEY));
            let original = disk.lock().visible[&storage_key].clone();
            flip(&disk, &life).await;
            let flipped = disk.lock().visible[&storage_key].clone();
            for _ in 0..2 {
                life.load(&"another key".into()).await.unwrap();
                assert!(is_found_damaged(&life).await);
                assert!(!life.delist_if_whole(&KEY).await.unwrap());
            }
            assert_eq!(life.damage(), [1, 0, 1]);
            assert_eq!(disk.lock().visible[&storage_key], flipped);

            disk.lock().spoil(&storage_key, original);
            if restarts {
                drop(life);
                life = open(&disk).await;
            }
            assert!(life.delist_if_whole(&KEY).await.unwrap());
            sleep(A_WHILE).await;
            assert_eq!(life.shown().await, [value("v")]);
            assert_eq!((life.totals(), tree_sum(&life).await), before);
            assert!(life.damage()[2] == 0 && life.repair_list(None).await.unwrap().is_empty());
        }
    });
}

/// A put that treated it as missing would drop siblings.
#[test]
fn a_record_that_cannot_be_read_now_is_an_error_and_no_missing_one() {
    play(async {
        let disk = Disk::new(1);
        let life = open_with(&disk, no_memory).await;
        life.has_put(1, value("v")).await;
        life.load(&"another key".into()).await.unwrap();
        disk.set(|disk| disk.read_fault = 1.0);
        assert!(matches!(life.load(&KEY).await, Err(ReplicaError::Storage(StoreError::Io { .. }))));
        assert!(!life.is_at_hand(&KEY));
        disk.set(|disk| disk.read_fault = 0.0);
        assert_eq!(life.shown().await, [value("v")]);
    });
}

/// The Merkle rebuild after a crash finds a corrupt record that is cached.
#[test]
fn the_hash_tree_knows_a_record_that_memory_has_repaired() {
    play(async {
        let disk = Disk::new(1);
        let life = open(&disk).await;
        life.has_put(1, value("v")).await;
        drop(life);
        let life = open_copy(&disk).await;
        life.load(&KEY).await.unwrap();
        assert!(flip_record(&disk, &KEY));
        let sum = tree_sum(&life).await;
        assert_eq!((sum, life.damage()), (true_sum(&life).await, [0, 0, 0]));
    });
}

/// The read begins before the shutdown, and finds the corruption during the last commit.
#[test]
fn damage_that_is_found_during_a_stop_leaves_the_hash_tree_true() {
    play(async {
        for seed in 0..20 {
            let disk = Disk::new(seed);
            let life = open_with(&disk, no_memory).await;
            life.has_put(1, value("v")).await;
            let (record, whole) = (life.record().await, true_sum(&life).await);
            flip(&disk, &life).await;
            let replica = life.replica.clone();
            spawn_local(async move { replica.load(&KEY).await });
            dkvs_net::others_first().await;
            life.close().await.unwrap();
            drop(life);
            let life = open(&disk).await;
            assert_eq!(life.start, Start::Clean);
            assert!(is_found_damaged(&life).await);
            let damaged = tree_sum(&life).await;
            assert!(![None, Some(EntryHash::ZERO), whole].contains(&damaged), "{seed}: it matches a peer");
            has_repaired(&life, &record, 0).await;
            assert_eq!(tree_sum(&life).await, true_sum(&life).await, "{seed}");
        }
    });
}

#[test]
fn a_rebuild_passes_an_unreadable_record_in_a_few_reads_and_forgets_it_once_it_is_replaced() {
    play(async {
        let disk = Disk::new(1);
        open(&disk).await.has_put(1, Body::Value("stored".into())).await;
        let storage_key = crate::disk::storage_key_of(&KEY);
        let partition = crate::disk::partition_at(&storage_key);
        assert!(partition.number() > 1_000);
        disk.lock().spoil(&(Keyspace::Records, storage_key), dkvs_fake_disk::UNREADABLE.into());
        let life = open_copy(&disk).await;
        let first_leaf = async || {
            for _ in 0..4 {
                life.read_tree_page().await.unwrap();
            }
            assert_eq!(life.tree_unknown_len(), 0);
            life.tree_sum(RecordKind::QuorumKey, Node::ROOT, &PartitionSet::of(|other| other.number() == 0))
        };
        assert_ne!(first_leaf().await, Some(EntryHash::ZERO));
        assert!(life.fetch(&KEY).await.unwrap().is_incomplete());
        life.has_put(2, Body::Value("anew".into())).await;
        assert_eq!(first_leaf().await, Some(EntryHash::ZERO));
    });
}
