//! A flipped bit in any file of the store, or the loss of one, leads to an error or does no harm. It never leads to a
//! wrong answer.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use dkvs_storage::{Batch, Contents, DiskConfig, DiskStore, Durability, Keyspace, Store, StoreError};
use tempfile::TempDir;

use crate::storage::kit::{Content, NO_LIMIT, copy, eventually, files, temporary, try_open};

/// The other keyspaces are stored like these. Each one more would lengthen the tests.
const KEYSPACES: [Keyspace; 5] =
    [Keyspace::Records, Keyspace::Meta, Keyspace::Hints, Keyspace::Registers, Keyspace::RegistersDue];

/// Makes a closed store, and returns its directory and content. Each of [`KEYSPACES`] has several tables, and the log
/// has batches that are in no table.
async fn closed_store() -> (TempDir, Content) {
    let dir = temporary();
    let mut content = Content::new();
    let store =
        DiskStore::open(dir.path(), &DiskConfig { log_bytes_max: 300_000, ..DiskConfig::default() }).unwrap();
    for i in 0..400_u32 {
        let mut batch = Batch::new();
        for keyspace in KEYSPACES {
            // Each key gets several values, so that damage could bring back an old one.
            let (key, value) = (
                Bytes::from(format!("key {}", i % 150)),
                Bytes::from(format!("{i} ").repeat(if i % 7 == 0 { 500 } else { 60 })),
            );
            batch.put(keyspace, key.clone(), value.clone());
            content.insert((keyspace, key), value);
        }
        store.commit(batch, Durability::Memory).await.unwrap();
    }
    store.close().await.unwrap();
    (dir, content)
}

/// Opens the store and compares everything with `content`. Returns the error that reported the damage, if
/// any.
async fn examine(dir: &Path, content: &Content, what: &str) -> Option<StoreError> {
    let store = match try_open(dir) {
        Ok(store) => store,
        Err(error) => return Some(error),
    };
    let contents = store.contents().unwrap();
    let mut noticed = None;
    for ((keyspace, key), value) in content {
        match contents.get(*keyspace, key) {
            Ok(found) => assert_eq!(found.as_ref(), Some(value), "{what}: {keyspace:?} {key:?}"),
            Err(error) => noticed = Some(error),
        }
    }
    for keyspace in Keyspace::ALL {
        match contents.scan(keyspace, None, NO_LIMIT) {
            Ok(found) => {
                let expected = content.iter().filter(|((of, _), _)| *of == keyspace);
                let expected: Vec<_> =
                    expected.map(|((_, key), value)| (key.clone(), value.clone())).collect();
                assert!(found == expected, "{what}: a scan of {keyspace:?}");
            }
            Err(error) => noticed = Some(error),
        }
    }
    drop(contents);
    store.close().await.unwrap_or_else(|error| panic!("{what}: {error}"));
    noticed
}

/// Chooses about `count` bytes of a file. Half of them are near its ends, because most of the structure is
/// there.
fn places(len: usize, count: usize) -> Vec<usize> {
    let ends = 10 * count;
    let step = |len: usize, count: usize| (len / count).max(1);
    let dense = step(2 * ends, count / 2);
    let sparse = step(len, count / 2);
    let is_end = |at: usize| at < ends || len - at <= ends;
    (0..len).filter(|&at| is_end(at) && at % dense == 0 || at % sparse == 0).collect()
}

/// The number of flips in each file; `DKVS_DAMAGE_PLACES` asks for more.
const PLACES: usize = 30;

/// Copies a store, harms a file of the copy, and examines it. Returns whether the harm was noticed.
async fn is_noticed(dir: &Path, content: &Content, file: &Path, what: &str, bytes: Option<&[u8]>) -> bool {
    let (copied, what) = (copy(dir), format!("{what} {}", file.display()));
    let path = copied.path().join(file);
    bytes.map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, bytes)).unwrap();
    let Some(error) = examine(copied.path(), content, &what).await else { return false };
    let is_damage = matches!(error, StoreError::Corrupt { .. });
    assert!(is_damage && !error.to_string().contains("panicked"), "{what} was told as: {error}");
    true
}

#[tokio::test]
#[ignore = "second tier"]
async fn a_flipped_bit_in_any_file_never_makes_a_wrong_answer() {
    let count = std::env::var("DKVS_DAMAGE_PLACES").map_or(PLACES, |count| count.parse().unwrap());
    let (dir, content) = closed_store().await;
    let found = files(dir.path());
    // All tables, and all blob files, have the same structure.
    for (kind, most) in [("MANIFEST", 1), ("log", 2), ("blobs", 2), ("tables", 10)] {
        let mut noticed = 0;
        let is_of_kind = |file: &&std::path::PathBuf| {
            file.as_path() == Path::new(kind) || file.parent() == Some(Path::new(kind))
        };
        for file in found.iter().filter(is_of_kind).take(most) {
            let bytes = fs::read(dir.path().join(file)).unwrap();
            for at in places(bytes.len(), count) {
                let (mut damaged, what) = (bytes.clone(), format!("bit {} of byte {at} of", at % 8));
                damaged[at] ^= 1 << (at % 8);
                noticed += usize::from(is_noticed(dir.path(), &content, file, &what, Some(&damaged)).await);
            }
        }
        assert!(noticed > 0, "nothing of {kind} among {found:?} is read");
    }
}

#[tokio::test]
async fn a_file_that_is_gone_or_short_never_makes_a_wrong_answer() {
    let (dir, content) = closed_store().await;
    for file in files(dir.path()) {
        let bytes = fs::read(dir.path().join(&file)).unwrap();
        let short =
            [0, bytes.len() / 2, bytes.len() - 1].map(|len| (format!("{len} bytes of"), Some(&bytes[..len])));
        for (what, bytes) in short.into_iter().chain([("no".into(), None)]) {
            let is_noticed = is_noticed(dir.path(), &content, &file, &what, bytes).await;
            assert!(is_noticed, "{what} {}", file.display());
        }
    }
}

#[tokio::test]
async fn a_directory_that_is_gone_is_damage_and_not_a_new_store() {
    let (dir, _) = closed_store().await;
    for gone in ["log", "blobs", "tables"] {
        let copied = copy(dir.path());
        fs::remove_dir_all(copied.path().join(gone)).unwrap();
        let error = try_open(copied.path()).unwrap_err().to_string();
        assert!(error.contains(gone) && error.ends_with("it is gone"), "{error}");
    }
}

#[tokio::test]
async fn a_store_that_lost_its_files_is_not_taken_for_an_interrupted_creation() {
    let (dir, _) = closed_store().await;
    for kept in [None, Some(Path::new("log/SYNCED"))] {
        let copied = copy(dir.path());
        let gone = files(copied.path()).into_iter().filter(|file| Some(file.as_path()) != kept);
        gone.for_each(|file| fs::remove_file(copied.path().join(file)).unwrap());
        assert!(matches!(try_open(copied.path()), Err(StoreError::Corrupt { .. })), "{kept:?}");
    }
}

#[test]
fn a_directory_with_unknown_files_is_not_taken_for_a_new_store() {
    let dir = temporary();
    fs::write(dir.path().join("0.jnl"), "somebody's data").unwrap();
    assert!(matches!(try_open(dir.path()), Err(StoreError::Corrupt { .. })));
    assert_eq!(files(dir.path()), [Path::new("0.jnl")]);
}

#[tokio::test]
async fn a_corrupt_block_stays_while_writes_go_on_until_its_keys_are_written() {
    let dir = temporary();
    let open =
        || DiskStore::open(dir.path(), &DiskConfig { log_bytes_max: 1, ..DiskConfig::default() }).unwrap();
    let write = async |store: &DiskStore, keys: &[Bytes], value: &str| {
        let mut batch = Batch::new();
        keys.iter().for_each(|key| batch.put(Keyspace::Records, key.clone(), value.repeat(50)));
        store.commit(batch, Durability::Memory).await.unwrap();
        store.commit(Batch::new(), Durability::Memory).await.unwrap();
    };
    let keys: Vec<Bytes> = (1_000..2_000).map(|number| format!("key {number}").into()).collect();
    let changed: Vec<Bytes> = keys.iter().step_by(10).cloned().collect();
    let store = open();
    write(&store, &keys, "old").await;
    write(&store, &changed, "new").await;
    store.close().await.unwrap();
    let table = dir.path().join("tables/2.records");
    let mut bytes = fs::read(&table).unwrap();
    bytes[5_000] ^= 1;
    fs::write(&table, bytes).unwrap();

    let store = open();
    for _ in 0..8 {
        write(&store, &keys[1..2], "old").await;
    }
    eventually("a compaction of the newer tables", || files(&dir.path().join("tables")).len() < 8);
    assert!(table.exists());
    store.close().await.unwrap();

    let store = open();
    let contents = store.contents().unwrap();
    let heads = contents.scan_heads(Keyspace::Records, None, NO_LIMIT).unwrap();
    assert!(heads.iter().map(|(key, _)| key).eq(&keys));
    let mut lost = Vec::new();
    for (key, head) in heads {
        let expected = if changed.contains(&key) { "new" } else { "old" };
        match contents.get(Keyspace::Records, &key) {
            Err(StoreError::Corrupt { .. }) if expected == "new" && !head.is_whole() => lost.push(key),
            found => assert_eq!(found.unwrap().unwrap(), expected.repeat(50)),
        }
    }
    assert!((1..30).contains(&lost.len()), "{lost:?}");
    write(&store, &lost, "new").await;
    assert_eq!(crate::storage::kit::content(&store).len(), keys.len());
    drop(contents);
    eventually("a compaction of the corrupt table", || !table.exists());
}
