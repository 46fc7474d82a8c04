//! Ranges of keys, forward and backward.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dkvs_storage::{
    Batch, Contents, DiskConfig, DiskStore, Durability, KeyRange, Keyspace, MemoryStore, ScanLimit, Store,
};

use crate::storage::kit::{NO_LIMIT, eventually, temporary};

fn key(number: u32) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes()[2..])
}

#[tokio::test]
async fn a_range_has_the_entries_of_a_sorted_map_in_both_directions() {
    let dir = temporary();
    let config = DiskConfig { log_bytes_max: 400_000, ..DiskConfig::default() };
    let disk = DiskStore::open(dir.path(), &config).unwrap();
    let memory = MemoryStore::new();
    let mut model = BTreeMap::new();
    // The first layer fills two sections in each shard. The last ones stay in memory.
    for (layer, step) in [(0_u8, 1), (1, 3), (2, 7), (3, 2), (4, 101), (5, 503)] {
        let mut batch = Batch::new();
        for key in (0..65_536).step_by(step).map(key) {
            if layer % 2 == 0 {
                model.insert(key.clone(), vec![layer; 9]);
                batch.put(Keyspace::Records, key, vec![layer; 9]);
            } else {
                model.remove(&key);
                batch.delete(Keyspace::Records, key);
            }
        }
        disk.commit(batch.clone(), Durability::Memory).await.unwrap();
        memory.commit(batch, Durability::Memory).await.unwrap();
    }
    let manifest_has_tables = || std::fs::read_dir(dir.path().join("tables")).unwrap().count() >= 8;
    eventually("a flush", manifest_has_tables);

    let on_disk = disk.contents().unwrap();
    let stores: [&dyn Contents; 2] = [&on_disk, &memory];
    for (start, end) in [(0, 65_535), (5, 5), (9, 5), (5, 6), (4_001, 4_999), (8_191, 8_193), (303, 20_200)] {
        for (is_reverse, entries_max) in [(false, 10), (true, 10), (false, usize::MAX), (true, usize::MAX)] {
            let range = KeyRange { start: key(start), end: key(end), is_reverse };
            let all = model.iter().filter(|(key, _)| range.contains(key));
            let expected: Vec<_> = range
                .in_order(all)
                .take(entries_max)
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect();
            for (number, store) in stores.iter().enumerate() {
                let page = store.scan_range(Keyspace::Records, &range, ScanLimit { entries_max, ..NO_LIMIT });
                let found: Vec<_> =
                    page.unwrap().into_iter().map(|(key, head)| (key, head.bytes.to_vec())).collect();
                assert!(found == expected, "store {number}, {range:?}, up to {entries_max}");
            }
        }
    }
}

#[tokio::test]
#[ignore = "second tier"]
async fn removals_that_reads_keep_passing_are_merged_away_though_they_are_little_garbage() {
    let dir = temporary();
    let config = DiskConfig { log_age_max: Duration::from_millis(50), ..DiskConfig::default() };
    let store = DiskStore::open(dir.path(), &config).unwrap();
    let mut batch = Batch::new();
    // A smaller store does not flush by age.
    (0..60_000).for_each(|number| batch.put(Keyspace::Hints, key(number), vec![0; 200]));
    store.commit(batch, Durability::Memory).await.unwrap();
    let tables = || std::fs::read_dir(dir.path().join("tables")).unwrap().count();
    eventually("the first flush", || tables() == 1);
    let mut batch = Batch::new();
    (0..6_000).for_each(|number| batch.delete(Keyspace::Hints, key(number)));
    store.commit(batch, Durability::Memory).await.unwrap();
    eventually("the second flush", || tables() == 2);

    let queue = KeyRange { start: key(0), end: key(60_000), is_reverse: false };
    let first = ScanLimit { entries_max: 1, ..NO_LIMIT };
    eventually("a major compaction", || {
        for _ in 0..20 {
            let page = store.contents().unwrap().scan_range(Keyspace::Hints, &queue, first).unwrap();
            assert_eq!(page[0].0, key(6_000));
        }
        tables() == 1
    });
}
