//! Tests of the offline check.

use dkvs_core::causal::entry::Entry;
use dkvs_core::causal::record::Record;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::servers::ServerName;
use dkvs_storage::{Batch, DiskConfig, DiskStore, Durability, MemoryStore, Store};

use super::*;
use crate::disk::entry::Stored;
use crate::disk::hint::{self, Hint, Target};

async fn put(store: &MemoryStore, keyspace: Keyspace, storage_key: Bytes, bytes: Vec<u8>) {
    let mut batch = Batch::new();
    batch.put(keyspace, storage_key, bytes);
    store.commit(batch, Durability::Memory).await.unwrap();
}

fn entry(key: &[u8], is_incomplete: bool) -> Vec<u8> {
    let record = Record::initial(key, Bytes::from_static(b"v"));
    Stored::new(key, &Entry { record, is_incomplete, ..Entry::default() }, EntryHash::ZERO).bytes().to_vec()
}

fn hint_entry(key: &[u8]) -> (Bytes, Bytes) {
    let target = Target::of(&ServerName::new("127.0.0.1", 1234).unwrap());
    let hint = Hint { record: Record::initial(key, Bytes::from_static(b"v")), ..Hint::default() };
    (hint::storage_key_of(target, key), hint.encode())
}

fn findings(store: &MemoryStore) -> (Vec<Finding>, Summary) {
    let mut findings = Vec::new();
    let summary = check(store, |finding| findings.push(finding)).unwrap();
    (findings, summary)
}

#[tokio::test]
async fn everything_that_is_wrong_is_found_and_nothing_else() {
    let store = MemoryStore::new();
    assert_eq!(findings(&store), (vec![], Summary::default()));
    put(&store, Keyspace::Records, storage_key_of(b"whole"), entry(b"whole", false)).await;
    let (none, summary) = findings(&store);
    assert_eq!((none, summary.records, summary.keys, summary.partitions), (vec![], 1, 1, 1));

    let mut corrupt = entry(b"damaged", false);
    corrupt[20] ^= 1;
    put(&store, Keyspace::Records, storage_key_of(b"damaged"), corrupt).await;
    put(&store, Keyspace::Records, storage_key_of(b"incomplete"), entry(b"incomplete", true)).await;
    let mut elsewhere = storage_key_of(b"misplaced").to_vec();
    elsewhere[0] ^= 1;
    put(&store, Keyspace::Records, elsewhere.into(), entry(b"misplaced", false)).await;
    let (found, summary) = findings(&store);
    assert_eq!(summary.findings, 3);
    let has = |wanted: &dyn Fn(&Finding) -> bool| found.iter().filter(|finding| wanted(finding)).count() == 1;
    assert!(has(&|finding| matches!(finding, Finding::Damaged { key, .. } if key == "damaged")));
    assert!(has(&|finding| matches!(finding, Finding::Incomplete { key, .. } if key == "incomplete")));
    assert!(has(&|finding| matches!(finding, Finding::Misplaced { key, .. } if key == "misplaced")));
}

#[tokio::test]
async fn hints_are_counted_and_those_that_cannot_be_read_are_found() {
    let store = MemoryStore::new();
    let (whole, corrupt) = (hint_entry(b"whole"), hint_entry(b"damaged"));
    put(&store, Keyspace::Hints, whole.0, whole.1.to_vec()).await;
    let mut bytes = corrupt.1.to_vec();
    bytes[20] ^= 1;
    put(&store, Keyspace::Hints, corrupt.0, bytes).await;
    put(&store, Keyspace::Hints, Bytes::from_static(b"?"), vec![1]).await;
    let (found, summary) = findings(&store);
    let key = Bytes::from_static(b"damaged");
    let partition = Partition::of_key(&key).number();
    let stray = Finding::NoHint { place: Bytes::from_static(b"?") };
    assert!(found.contains(&Finding::DamagedHint { key, partition }) && found.contains(&stray), "{found:?}");
    assert_eq!((summary.hints, summary.findings), (1, 2));
}

#[tokio::test]
async fn a_lost_entry_is_found() {
    let store = MemoryStore::new();
    let storage_key = [b"damaged/", &storage_key_of(b"lost")[..]].concat();
    put(&store, Keyspace::Meta, storage_key.into(), Vec::new()).await;
    let (found, _) = findings(&store);
    assert!(matches!(&found[..], [Finding::Damaged { key, .. }] if key == "lost"), "{found:?}");
}

/// Creates a store with these entries, and corrupts the first block of its first table. With `loses_keys` also the
/// list of that block's keys.
async fn damaged_store(
    dir: &std::path::Path,
    corrupt: Keyspace,
    entries: &[(Bytes, Vec<u8>)],
    loses_keys: bool,
) -> DiskStore {
    // The second commit finds the WAL segment full, and causes a flush.
    let config = DiskConfig { log_bytes_max: 100, ..DiskConfig::default() };
    let store = DiskStore::open(dir, &config).unwrap();
    let mut batch = Batch::new();
    for (storage_key, value) in entries {
        batch.put(corrupt, storage_key.clone(), value.clone());
    }
    store.commit(batch, Durability::Memory).await.unwrap();
    store.commit(Batch::new(), Durability::Memory).await.unwrap();
    store.close().await.unwrap();

    let table = dir.join(format!("tables/1.{}", corrupt.name()));
    let mut bytes = std::fs::read(&table).unwrap();
    bytes[100] ^= 1;
    // The list comes before the short footer.
    let in_list = bytes.len() - 100;
    bytes[in_list] ^= u8::from(loses_keys);
    std::fs::write(&table, bytes).unwrap();
    DiskStore::open(dir, &DiskConfig::default()).unwrap()
}

#[tokio::test]
async fn of_records_only_those_in_a_damaged_block_are_not_looked_at() {
    let dir = tempfile::tempdir().unwrap();
    let keys: Vec<String> = (0..400).map(|i| format!("key {i}")).collect();
    let entry = |key: &String| {
        let mut bytes = entry(key.as_bytes(), false);
        if key == "key 7" || key == "key 9" {
            bytes[20] ^= 1;
        }
        (storage_key_of(key.as_bytes()), bytes)
    };
    let store =
        damaged_store(dir.path(), Keyspace::Records, &keys.iter().map(entry).collect::<Vec<_>>(), true).await;
    let contents = store.contents().unwrap();
    let can_be_read =
        |key: &&String| contents.get(Keyspace::Records, &storage_key_of(key.as_bytes())).is_ok();
    let readable = keys.iter().filter(can_be_read).count() as u64;
    assert!((300..400).contains(&readable), "{readable} keys are beside the corrupt block");
    assert!(keys[7..10].iter().all(|key| can_be_read(&key)), "two of them have corruption of their own");

    let mut findings = Vec::new();
    let summary = check(&contents, |finding| findings.push(finding)).unwrap();
    // The scan goes on at the next partition.
    assert!((readable - 3..=readable - 2).contains(&summary.records), "{summary:?} {findings:?}");
    assert_eq!((summary.findings, findings.len()), (3, 3), "{findings:?}");
    let is_own = |finding: &&Finding| matches!(finding, Finding::Damaged { key, .. } if key.len() == 5);
    assert_eq!(findings.iter().filter(is_own).count(), 2, "{findings:?}");
    let gap = findings.iter().find_map(|finding| {
        let Finding::Unreadable { keyspace: Keyspace::Records, first, last, .. } = finding else {
            return None;
        };
        Some(*first..=*last)
    });
    let gap = gap.unwrap();
    for key in keys.iter().filter(|key| !can_be_read(key)) {
        assert!(gap.contains(&Partition::of_key(key.as_bytes()).number()), "{key}: {findings:?}");
    }
    drop(contents);
    store.close().await.unwrap();
}

#[tokio::test]
async fn each_record_of_a_damaged_block_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let keys: Vec<Bytes> = (0..400).map(|i| format!("key {i}").into()).collect();
    let entries: Vec<_> = keys.iter().map(|key| (storage_key_of(key), entry(key, false))).collect();
    let store = damaged_store(dir.path(), Keyspace::Records, &entries, false).await;
    let contents = store.contents().unwrap();
    let mut lost = keys;
    lost.retain(|key| contents.get(Keyspace::Records, &storage_key_of(key)).is_err());
    let is_lost = |finding| assert!(matches!(finding, Finding::Damaged { key, .. } if lost.contains(&key)));
    let summary = check(&contents, is_lost).unwrap();
    assert!(!lost.is_empty() && summary.findings == lost.len() as u64, "{summary:?}");
    assert_eq!(summary.records + summary.findings, 400);
}

/// The keyspace that has a gap.
fn unreadable(finding: &Finding) -> Option<Keyspace> {
    if let Finding::Unreadable { keyspace, .. } = finding { Some(*keyspace) } else { None }
}

#[tokio::test]
async fn a_damaged_block_is_found_in_every_keyspace() {
    let without_checksums =
        [Keyspace::Meta, Keyspace::Tombstones, Keyspace::Expiries, Keyspace::RegistersDue];
    let cases = Keyspace::ALL.map(|keyspace| (keyspace, true)).into_iter();
    for (keyspace, loses_keys) in cases.chain(without_checksums.map(|keyspace| (keyspace, false))) {
        let dir = tempfile::tempdir().unwrap();
        let storage_key = |i| storage_key_of(format!("key {i}").as_bytes());
        let entries: Vec<_> = (0..400).map(|i| (storage_key(i), vec![b'v'; 100])).collect();
        let store = damaged_store(dir.path(), keyspace, &entries, loses_keys).await;
        let mut findings = Vec::new();
        check(&store.contents().unwrap(), |finding| findings.push(finding)).unwrap();
        let gaps: Vec<_> = findings.iter().filter_map(unreadable).collect();
        assert_eq!(gaps, [keyspace]);
        store.close().await.unwrap();
    }
}
