//! The Merkle leaves that format 11 has saved are those of its records.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dkvs_auth::Keys;
use dkvs_core::merkle::{EntryHash, Node, PartitionSet};
use dkvs_replica::{Clock, RecordKind, Replica, ReplicaConfig, SiblingLimits, merkle_rebuild};
use dkvs_storage::{DiskConfig, DiskStore, Durability, DynStore, Start};
use dkvs_tests::{GOLDEN, eventually};
use rand::SeedableRng;
use rand::rngs::StdRng;

async fn open(store: &Arc<DiskStore>, is_original: bool) -> Rc<Replica> {
    let config = ReplicaConfig {
        change_log_len_max: 4_096,
        durability: Durability::Memory,
        table_bytes_max: 1 << 20,
        change_bytes_max: 1 << 20,
        data_dir: String::new(),
        disk_free_bytes_min: 0,
        hint_bytes_max: 0,
        others: Vec::new(),
        siblings: SiblingLimits::default(),
        keys: Keys::open(),
        message_life: Duration::from_secs(1),
        given: BTreeSet::new(),
        is_original,
    };
    let clock = Rc::new(Clock::new(Arc::new(|| 1_000), 1_000));
    Replica::open(DynStore::from(store.clone()), Start::Unclean, config, clock, StdRng::seed_from_u64(1))
        .await
        .unwrap()
}

fn roots(replica: &Replica) -> Option<[EntryHash; 2]> {
    let root = |kind| replica.tree_sum(kind, Node::ROOT, &PartitionSet::of(|_| true));
    Some([root(RecordKind::QuorumKey)?, root(RecordKind::Register)?])
}

#[tokio::test]
async fn a_server_that_was_killed_knows_both_trees_without_reading_a_record() {
    let directory = tempfile::tempdir().unwrap();
    let golden = Path::new(GOLDEN).join("store-11/killed/store");
    assert!(Command::new("cp").arg("-R").arg(golden).arg(directory.path()).status().unwrap().success());
    let store = Arc::new(DiskStore::open(&directory.path().join("store"), &DiskConfig::default()).unwrap());
    let saved = roots(&*open(&store, true).await).unwrap();

    let copy = open(&store, false).await;
    assert_eq!(roots(&copy), None);
    tokio::select! {
        () = merkle_rebuild::run(copy.clone()) => unreachable!("it runs until it is dropped"),
        rebuilt = eventually("the rebuild", async || roots(&copy)) => assert_eq!(rebuilt, saved),
    }
}
