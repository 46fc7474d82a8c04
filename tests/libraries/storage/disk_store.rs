//! Tests of the store on disk: its threads, reopening, crashes, and logs that fill up.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::pin::pin;
use std::process::{Command, Stdio};
use std::sync::{Arc, mpsc};
use std::task::{Context, Waker};
use std::time::Duration;

use Keyspace::{Meta, Records};
use bytes::Bytes;
use dkvs_storage::{Batch, Contents, DiskConfig, DiskStore, Durability, Keyspace, Store, StoreError};
use tokio::time::timeout;

use crate::storage::kit::{NO_LIMIT, copy, eventually, temporary};

const PATIENCE: Duration = Duration::from_secs(20);
const CHILD_DIR: &str = "DKVS_STORAGE_TEST_DIR";
const CHILD_ROUND: &str = "DKVS_STORAGE_TEST_ROUND";

fn open(dir: &Path) -> DiskStore {
    DiskStore::open(dir, &DiskConfig::default()).unwrap()
}

fn get(store: &DiskStore, keyspace: Keyspace, key: &[u8]) -> Option<Bytes> {
    store.contents().unwrap().get(keyspace, key).unwrap()
}

fn scan(store: &DiskStore, keyspace: Keyspace) -> Vec<(Bytes, Bytes)> {
    store.contents().unwrap().scan(keyspace, None, NO_LIMIT).unwrap()
}

/// The same entry in all keyspaces, so that half a batch shows.
fn pair(key: &str, value: impl Into<Bytes>) -> Batch {
    let value = value.into();
    let mut batch = Batch::new();
    for keyspace in Keyspace::ALL {
        batch.put(keyspace, key.to_owned(), value.clone());
    }
    batch
}

#[tokio::test]
async fn everything_is_there_after_a_close_and_reopen() {
    let dir = tempfile::tempdir().unwrap();
    for (round, durability) in
        [Durability::Memory, Durability::Interval, Durability::Fsync].into_iter().enumerate()
    {
        let store = open(dir.path());
        assert_eq!(scan(&store, Records).len(), round);
        store.commit(pair(&format!("{round}"), "v"), durability).await.unwrap();
        store.close().await.unwrap();
    }
    let store = open(dir.path());
    assert_eq!(scan(&store, Records), scan(&store, Meta));
    assert_eq!(scan(&store, Records).len(), 3);
}

#[tokio::test]
async fn a_slow_read_holds_back_neither_its_caller_nor_a_commit() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let (go_on, wait) = mpsc::channel();
    let reading = store.read(move |contents| {
        wait.recv_timeout(PATIENCE).expect("the commit is done meanwhile");
        contents.get(Records, b"k")
    });
    let meanwhile = async {
        store.commit(pair("k", "v"), Durability::Fsync).await.unwrap();
        go_on.send(()).unwrap();
    };
    // Both run on this thread, and the read begins first.
    let (read, ()) = tokio::join!(reading, meanwhile);
    assert_eq!(read.unwrap(), None, "the read began before the commit");
    assert_eq!(get(&store, Records, b"k").unwrap(), "v");
}

#[tokio::test]
async fn a_slow_read_holds_back_no_other_read_and_sees_no_later_commit_that_is_flushed() {
    let dir = temporary();
    let store =
        DiskStore::open(dir.path(), &DiskConfig { log_bytes_max: 1, ..DiskConfig::default() }).unwrap();
    let (go_on, wait) = mpsc::channel();
    let reading = store.read(move |contents| {
        wait.recv_timeout(PATIENCE).expect("the other reads are done meanwhile");
        contents.get(Records, b"k")
    });
    let meanwhile = async {
        // The second commit ends the segment of the first.
        for key in ["k", "other"] {
            store.commit(pair(key, "v"), Durability::Fsync).await.unwrap();
        }
        // A flush would be done long before these reads.
        for _ in 0..5_000 {
            assert_eq!(store.read(|contents| contents.get(Records, b"k")).await.unwrap().unwrap(), "v");
        }
        go_on.send(()).unwrap();
    };
    let (read, ()) = tokio::join!(biased; reading, meanwhile);
    assert_eq!(read.unwrap(), None);
    eventually("the flush", || !dir.path().join("log/1.log").exists());
}

#[tokio::test]
async fn a_commit_whose_caller_hears_of_it_late_does_not_hide_a_later_one() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let mut first = pin!(store.commit(pair("k", "first"), Durability::Memory));
    let completed = first.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    store.commit(pair("k", "second"), Durability::Memory).await.unwrap();
    if completed.is_pending() {
        first.await.unwrap();
    }
    assert_eq!(get(&store, Records, b"k").unwrap(), "second");
}

#[tokio::test]
async fn a_panic_on_a_thread_of_the_store_aborts_the_process_and_loses_no_commit() {
    const CHILD: &str = "DKVS_TEST_PANICS_IN";
    if let Some(dir) = std::env::var_os(CHILD) {
        let store = open(dir.as_ref());
        let mut batch = dkvs_storage::Batch::new();
        batch.put(Records, "k", "v");
        store.commit(batch, dkvs_storage::Durability::Fsync).await.unwrap();
        return drop(store.read::<(), _>(|_| panic!("as the test asked")).await);
    }
    // The child may leave a core dump in its working directory.
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let mut child = std::process::Command::new(std::env::current_exe().unwrap());
    let ended = child.arg("a_panic_on_a_thread").env(CHILD, &data).current_dir(&dir).output().unwrap();
    assert_eq!(ended.status.code(), None, "a signal ends it: {ended:?}");
    assert_eq!(get(&open(&data), Records, b"k").unwrap(), "v");
}

#[tokio::test]
async fn closing_waits_for_a_read_whose_caller_left() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let (go_on, wait) = mpsc::channel();
    let reading = store.read(move |contents| {
        wait.recv_timeout(PATIENCE).expect("the store is being closed");
        contents.get(Records, b"k")
    });
    assert!(timeout(Duration::ZERO, reading).await.is_err());
    assert!(timeout(Duration::from_millis(100), store.close()).await.is_err(), "the read uses the directory");
    go_on.send(()).unwrap();
    store.close().await.unwrap();
    open(dir.path());
}

#[tokio::test]
async fn dropping_the_store_closes_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.commit(pair("k", "v"), Durability::Memory).await.unwrap();
    drop(store);
    assert_eq!(get(&open(dir.path()), Records, b"k").unwrap(), "v");
}

#[test]
fn a_store_that_is_open_cannot_be_opened_again() {
    let dir = tempfile::tempdir().unwrap();
    let _store = open(dir.path());
    let error = DiskStore::open(dir.path(), &DiskConfig::default()).unwrap_err();
    assert!(matches!(error, StoreError::InUse { .. }), "{error}");
    assert_eq!(error.to_string(), format!("{} is in use by another open store", dir.path().display()));
}

#[tokio::test]
#[ignore = "second tier"]
async fn a_store_whose_files_are_taken_away_stops_taking_writes() {
    let harms: [fn(&Path); 4] = [
        |dir| fs::remove_dir_all(dir).unwrap(),
        |dir| fs::rename(dir, dir.with_extension("moved")).unwrap(),
        |dir| fs::remove_file(dir.join("log/1.log")).unwrap(),
        |dir| fs::rename(copy(dir).path().join("log/1.log"), dir.join("log/1.log")).unwrap(),
    ];
    for harm in harms {
        let above = temporary();
        let store = open(&above.path().join("store"));
        store.commit(pair("k", "v"), Durability::Fsync).await.unwrap();
        harm(&above.path().join("store"));
        eventually("the store to notice", || store.poisoned().is_some());
        let error = store.commit(pair("k", "w"), Durability::Memory).await.unwrap_err().to_string();
        assert!(error.contains("while the server was running"), "{error}");
    }
}

#[tokio::test]
async fn an_engine_that_fails_poisons_the_store_and_reads_go_on() {
    let dir = tempfile::tempdir().unwrap();
    let config = DiskConfig { log_bytes_max: 1_000, ..DiskConfig::default() };
    let store = DiskStore::open(dir.path(), &config).unwrap();
    store.commit(pair("before", "v"), Durability::Fsync).await.unwrap();
    // The next flush finds no directory for its tables.
    fs::remove_dir(dir.path().join("tables")).unwrap();
    fs::write(dir.path().join("tables"), "").unwrap();
    let mut written = Vec::new();
    let error = loop {
        let key = format!("{}", written.len());
        let commit = store.commit(pair(&key, "v"), Durability::Memory);
        match timeout(PATIENCE, commit).await.expect("a stall") {
            Ok(()) => written.push(key),
            Err(error) => break error,
        }
    };
    assert!(matches!(error, StoreError::Poisoned { .. }), "{error:?}");
    written.push("before".into());
    for key in &written {
        assert_eq!(get(&store, Records, key.as_bytes()).unwrap(), "v", "reads go on");
    }
    assert!(store.close().await.is_err(), "such a stop is not clean");
}

#[test]
#[ignore = "second tier"]
fn what_was_acknowledged_survives_kills_and_no_batch_is_torn() {
    let dir = temporary();
    let mut acknowledged = Vec::new();
    // Later rounds go on after kills in the middle of commits, flushes and collections.
    for round in 0..6 {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "storage::disk_store::child_that_commits_until_it_is_killed",
                "--ignored",
                "--nocapture",
            ])
            .env(CHILD_DIR, dir.path())
            .env(CHILD_ROUND, round.to_string())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        // The test harness may print at the beginning of the same line.
        let acks = lines
            .map_while(Result::ok)
            .filter_map(|line| line.rsplit_once("acknowledged ").map(|(_, key)| key.to_owned()));
        for (count, key) in acks.enumerate() {
            acknowledged.push(key);
            if count == 400 {
                child.kill().unwrap();
            }
        }
        child.wait().unwrap();
        assert!(acknowledged.len() > 400 * (round + 1), "the child got as far as its kill");
    }
    let store = open(dir.path());
    for key in &acknowledged {
        let value = get(&store, Records, key.as_bytes());
        assert_eq!(value.unwrap_or_else(|| panic!("{key} is lost")), value_of(key), "{key}");
    }
    let (records, meta) = (scan(&store, Records), scan(&store, Meta));
    assert!(!dir.path().join("blobs/1.blob").exists(), "there were collections");
    assert!(records == meta, "{} records, {} in meta", records.len(), meta.len());
}

/// The value is so long that a kill often interrupts its write.
fn value_of(key: &str) -> Bytes {
    key.repeat(4_000 / key.len()).into()
}

#[test]
#[ignore = "the other half of what_was_acknowledged_survives_kills_and_no_batch_is_torn"]
fn child_that_commits_until_it_is_killed() {
    let (Ok(dir), Ok(round)) = (std::env::var(CHILD_DIR), std::env::var(CHILD_ROUND)) else { return };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
    runtime.block_on(async {
        let config = DiskConfig { log_bytes_max: 1 << 20, ..DiskConfig::default() };
        let store = Arc::new(DiskStore::open(Path::new(&dir), &config).unwrap());
        let mut tasks = tokio::task::JoinSet::new();
        for task in 0..8 {
            let store = Arc::clone(&store);
            let round = round.clone();
            tasks.spawn(async move {
                for i in 0.. {
                    let key = format!("{round}/{task}/{i}");
                    let mut batch = pair(&key, value_of(&key));
                    batch.append(pair(&format!("garbage {}", i % 8 * 8 + task), value_of(&key).repeat(2)));
                    store.commit(batch, Durability::Fsync).await.unwrap();
                    println!("acknowledged {key}");
                }
            });
        }
        tasks.join_next().await;
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "second tier"]
async fn sustained_overwrites_neither_stall_nor_pile_up_logs() {
    const WRITERS: usize = 8;
    const BATCHES: usize = 350;
    const LOG_BYTES_MAX: u64 = 4 * 1024 * 1024;
    let dir = tempfile::tempdir().unwrap();
    let config = DiskConfig { log_bytes_max: LOG_BYTES_MAX, ..DiskConfig::default() };
    let store = Arc::new(DiskStore::open(dir.path(), &config).unwrap());
    let value = Bytes::from(vec![b'v'; 1_000]);
    let mut tasks = tokio::task::JoinSet::new();
    for writer in 0..WRITERS {
        let (store, value) = (Arc::clone(&store), value.clone());
        tasks.spawn(async move {
            for _ in 0..BATCHES {
                let mut batch = Batch::new();
                for key in 0..100 {
                    batch.put(Records, format!("{writer}/{key}"), value.clone());
                }
                let commit = store.commit(batch, Durability::Memory);
                timeout(Duration::from_secs(60), commit).await.expect("a stall").unwrap();
            }
        });
    }
    while let Some(done) = tasks.join_next().await {
        done.unwrap();
    }
    let logs = fs::read_dir(dir.path().join("log")).unwrap();
    let len: u64 = logs.map(|log| log.unwrap().metadata().unwrap().len()).sum();
    let written = WRITERS * BATCHES * 100 * 1_000;
    assert!(len < 8 * LOG_BYTES_MAX, "{len} bytes of logs for {written} bytes of overwrites");
    assert_eq!(scan(&store, Records).len(), WRITERS * 100);

    store.close().await.unwrap();
    let store = DiskStore::open(dir.path(), &config).unwrap();
    assert_eq!(scan(&store, Records).len(), WRITERS * 100);
}

#[tokio::test]
async fn values_written_after_a_restart_replace_older_ones_in_the_engine() {
    let dir = tempfile::tempdir().unwrap();
    let config = DiskConfig { log_bytes_max: 1, ..DiskConfig::default() };
    for round in 0..4 {
        let store = DiskStore::open(dir.path(), &config).unwrap();
        for i in 0..3 {
            let value = format!("{round}/{i}");
            store.commit(pair("k", value.clone()), Durability::Memory).await.unwrap();
            assert_eq!(get(&store, Records, b"k").unwrap(), value);
        }
        // This commit fills no log, and moves the last one.
        store.commit(Batch::new(), Durability::Memory).await.unwrap();
        store.close().await.unwrap();
        drop(store);
        assert_eq!(get(&open(dir.path()), Records, b"k").unwrap(), format!("{round}/2"));
    }
}

#[tokio::test]
async fn many_removals_end_a_segment_long_before_their_bytes_would() {
    let dir = temporary();
    let store = open(dir.path());
    let log_files = || fs::read_dir(dir.path().join("log")).unwrap().map(|file| file.unwrap().path());
    let before = Vec::from_iter(log_files());
    let mut removals = Batch::new();
    for number in 0..70_000 {
        removals.delete(Records, number.to_string());
    }
    store.commit(removals, Durability::Memory).await.unwrap();
    store.commit(pair("k", "v"), Durability::Memory).await.unwrap();
    assert!(log_files().any(|file| !before.contains(&file)));
}
