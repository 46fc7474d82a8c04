//! The store gives space back by itself, and writes long values once.

use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dkvs_storage::{
    Batch, Contents, DiskConfig, DiskStore, Durability, HEAD_LEN, Keyspace, Store, StoreError,
};

use crate::storage::kit::{Content, NO_LIMIT, content, eventually, files, temporary};

const MIB: usize = 1 << 20;

/// A WAL that is too short to end by its age, and the garbage that is not worth collecting.
const SLACK: usize = 14 * MIB;

fn open(dir: &Path) -> DiskStore {
    let config = DiskConfig {
        log_bytes_max: 2 << 20,
        log_age_max: Duration::from_millis(50),
        ..DiskConfig::default()
    };
    DiskStore::open(dir, &config).unwrap()
}

fn bytes_in(dir: &Path) -> usize {
    let len = |file| fs::metadata(dir.join(file)).map_or(0, |file| usize::try_from(file.len()).unwrap());
    files(dir).into_iter().map(len).sum()
}

/// Writes values of this length, or deletes. The keys spread over all shards.
async fn write(
    store: &DiskStore,
    model: &mut Content,
    keys: impl Iterator<Item = usize>,
    len: Option<usize>,
) {
    let mut batch = Batch::new();
    for number in keys {
        let key = Bytes::copy_from_slice(&number.to_le_bytes());
        if let Some(len) = len {
            let value = Bytes::from([&key[..], &vec![b'v'; len]].concat());
            batch.put(Keyspace::Records, key.clone(), value.clone());
            model.insert((Keyspace::Records, key), value);
        } else {
            batch.delete(Keyspace::Records, key.clone());
            model.remove(&(Keyspace::Records, key));
        }
        if batch.byte_len() > MIB / 4 {
            store.commit(std::mem::take(&mut batch), Durability::Memory).await.unwrap();
        }
    }
    store.commit(batch, Durability::Memory).await.unwrap();
}

/// Writes values of `len` bytes, and then replaces or deletes most of them.
async fn space_returns_on_an_idle_store(len: usize, replacement: Option<usize>) {
    let (dir, mut model, count) = (temporary(), Content::new(), 48 * MIB / len);
    let store = open(dir.path());
    write(&store, &mut model, 0..count, Some(len)).await;
    // The rest are spread over all files, so no file becomes garbage as a whole.
    write(&store, &mut model, (0..count).filter(|number| number % 5 != 0), replacement).await;
    let allowed =
        model.iter().map(|((_, key), value)| key.len() + value.len()).sum::<usize>() * 3 / 2 + SLACK;
    eventually(&format!("{allowed} bytes"), || bytes_in(dir.path()) <= allowed);
    let counted = || usize::try_from(store.usage().unwrap().disk_bytes.load(Ordering::Relaxed)).unwrap();
    eventually("the gauge to agree", || counted().abs_diff(bytes_in(dir.path())) < MIB);
    assert!(content(&store) == model);
    store.close().await.unwrap();
    assert!(content(&open(dir.path())) == model, "after a restart");
}

#[tokio::test]
#[ignore = "second tier"]
async fn the_space_of_deleted_short_values_returns() {
    space_returns_on_an_idle_store(900, None).await;
}

#[tokio::test]
#[ignore = "second tier"]
async fn the_space_of_replaced_short_values_returns() {
    space_returns_on_an_idle_store(900, Some(1)).await;
}

#[tokio::test]
async fn the_space_of_deleted_long_values_returns() {
    space_returns_on_an_idle_store(50_000, None).await;
}

#[tokio::test]
async fn the_space_of_replaced_long_values_returns() {
    space_returns_on_an_idle_store(50_000, Some(1)).await;
}

#[tokio::test]
async fn garbage_is_still_known_after_a_restart() {
    let (dir, mut model) = (temporary(), Content::new());
    let store =
        DiskStore::open(dir.path(), &DiskConfig { log_bytes_max: 1, ..DiskConfig::default() }).unwrap();
    write(&store, &mut model, 0..640, Some(50_000)).await;
    write(&store, &mut model, 0..640, None).await;
    store.close().await.unwrap();
    let _store = open(dir.path());
    eventually("the space to return", || bytes_in(dir.path()) < SLACK);
}

#[tokio::test]
async fn filling_a_store_rewrites_no_long_value_and_leaves_no_empty_file() {
    let (dir, mut model) = (temporary(), Content::new());
    let store = open(dir.path());
    write(&store, &mut model, 0..1_300, Some(50_000)).await;
    store.close().await.unwrap();
    let blobs = files(&dir.path().join("blobs")).len();
    assert!(blobs > 20, "{blobs} flushes are too few for compactions");
    assert!((1..=blobs).all(|number| dir.path().join(format!("blobs/{number}.blob")).exists()));
    assert!(bytes_in(&dir.path().join("tables")) < MIB);
    assert!(files(dir.path()).iter().all(|file| fs::metadata(dir.path().join(file)).unwrap().len() > 0));
}

#[tokio::test]
async fn heads_are_read_without_the_rest_of_their_values() {
    let (dir, mut model) = (temporary(), Content::new());
    let store = open(dir.path());
    write(&store, &mut model, 0..100, Some(50_000)).await;
    store.close().await.unwrap();
    let (store, blobs) = (open(dir.path()), dir.path().join("blobs"));
    files(&blobs).into_iter().for_each(|file| fs::write(blobs.join(file), "").unwrap());

    let contents = store.contents().unwrap();
    assert!(matches!(contents.scan(Keyspace::Records, None, NO_LIMIT), Err(StoreError::Corrupt { .. })));
    let heads = contents.scan_heads(Keyspace::Records, None, NO_LIMIT).unwrap();
    let expected = model.into_iter().map(|((_, key), value)| (key, value.slice(..HEAD_LEN), value.len()));
    assert!(heads.into_iter().map(|(key, head)| (key, head.bytes, head.len)).eq(expected));
}

/// The damage may pass, so a collection must not copy the wrong bytes and delete the right ones.
#[tokio::test]
async fn a_file_with_a_damaged_value_stays_until_its_values_are_replaced() {
    let (dir, mut model) = (temporary(), Content::new());
    let (store, first) = (open(dir.path()), dir.path().join("blobs/1.blob"));
    write(&store, &mut model, 0..400, Some(50_000)).await;
    eventually("a flush", || !dir.path().join("log/1.log").exists());
    let mut bytes = fs::read(&first).unwrap();
    bytes[100] ^= 1;
    fs::write(&first, bytes).unwrap();
    write(&store, &mut model, 2..400, None).await;
    write(&store, &mut model, 400..800, Some(50_000)).await;
    write(&store, &mut model, 400..800, None).await;
    let second = dir.path().join("blobs/2.blob");
    eventually("a collection", || !second.exists());

    let get = |number: usize| store.contents().unwrap().get(Keyspace::Records, &number.to_le_bytes());
    assert!(first.exists() && matches!(get(0), Err(StoreError::Corrupt { .. })));
    assert_eq!(get(1).unwrap().as_ref(), model.values().last());
    write(&store, &mut model, 0..400, Some(50_000)).await;
    // The file alone is less garbage than is worth a collection.
    write(&store, &mut model, 2..400, None).await;
    eventually("the end of the file", || !first.exists());
}

#[tokio::test]
async fn unfinished_tables_of_a_crash_are_removed() {
    let (dir, mut model) = (temporary(), Content::new());
    let store = open(dir.path());
    write(&store, &mut model, 0..100, Some(10)).await;
    write(&store, &mut model, 100..400, Some(10_000)).await;
    store.close().await.unwrap();
    drop(store);
    let left = dir.path().join("tables/9999.records");
    fs::write(&left, b"half").unwrap();
    assert_eq!(content(&open(dir.path())), model);
    assert!(!left.exists());
}
