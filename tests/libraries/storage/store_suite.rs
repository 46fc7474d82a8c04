//! The promises of the `Store` trait. Every store runs this suite.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use Keyspace::{Meta, Records};
use bytes::Bytes;
use dkvs_storage::{
    Batch, DiskConfig, DiskStore, Durability, Keyspace, MemoryStore, ScanLimit, Store, StoreError,
};
use proptest::prelude::*;
use tempfile::TempDir;

const NO_LIMIT: ScanLimit = ScanLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
const PATIENCE: Duration = Duration::from_secs(20);

/// A store and the directory that must outlive it.
struct Fixture<S> {
    store: Arc<S>,
    _dir: Option<TempDir>,
}

fn memory() -> Fixture<MemoryStore> {
    Fixture { store: Arc::new(MemoryStore::new()), _dir: None }
}

fn disk() -> Fixture<DiskStore> {
    on_disk(&DiskConfig::default())
}

/// Each commit or two fill a log. So most writes are in the engine, or on their way to it.
fn short_logs() -> Fixture<DiskStore> {
    on_disk(&DiskConfig { log_bytes_max: 100, ..DiskConfig::default() })
}

fn on_disk(config: &DiskConfig) -> Fixture<DiskStore> {
    // The engine syncs each table. That is fast in memory.
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let store = DiskStore::open(&dir.path().join("store"), config).unwrap();
    Fixture { store: Arc::new(store), _dir: Some(dir) }
}

fn put(keyspace: Keyspace, key: &str, value: &str) -> Batch {
    let mut batch = Batch::new();
    batch.put(keyspace, key.to_owned(), value.to_owned());
    batch
}

fn keys(entries: &[(Bytes, Bytes)]) -> Vec<&str> {
    entries.iter().map(|(key, _)| std::str::from_utf8(key).unwrap()).collect()
}

async fn commit(store: &Arc<impl Store>, batch: Batch) {
    store.commit(batch, Durability::Memory).await.unwrap();
}

async fn get(store: &Arc<impl Store>, keyspace: Keyspace, key: &[u8]) -> Option<Bytes> {
    let key = key.to_owned();
    store.read(move |contents| contents.get(keyspace, &key)).await.unwrap()
}

async fn scan(
    store: &Arc<impl Store>,
    keyspace: Keyspace,
    after: Option<&[u8]>,
    limit: ScanLimit,
) -> Vec<(Bytes, Bytes)> {
    let after = after.map(<[u8]>::to_owned);
    store.read(move |contents| contents.scan(keyspace, after.as_deref(), limit)).await.unwrap()
}

async fn scan_all(store: &Arc<impl Store>, keyspace: Keyspace) -> Vec<(Bytes, Bytes)> {
    scan(store, keyspace, None, NO_LIMIT).await
}

/// Polls a future once. If it is not ready, waits until it could go on, and does not poll it again.
fn poll_once<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
    struct Bell(mpsc::Sender<()>);
    impl Wake for Bell {
        fn wake(self: Arc<Self>) {
            let _ = self.0.send(());
        }
    }
    let (ring, rung) = mpsc::channel();
    let outcome = future.poll(&mut Context::from_waker(&Arc::new(Bell(ring)).into()));
    if outcome.is_pending() {
        rung.recv_timeout(PATIENCE).expect("the future goes on");
    }
    outcome
}

async fn a_put_is_read_back_overwritten_and_deleted(store: Arc<impl Store>) {
    assert_eq!(get(&store, Records, b"k").await, None);
    for durability in [Durability::Memory, Durability::Interval, Durability::Fsync] {
        let value = format!("{durability:?}");
        store.commit(put(Records, "k", &value), durability).await.unwrap();
        assert_eq!(get(&store, Records, b"k").await, Some(value.into()));
    }
    assert_eq!(get(&store, Meta, b"k").await, None, "keyspaces are separate");
    let mut batch = Batch::new();
    batch.delete(Records, "k");
    batch.delete(Records, "never there");
    commit(&store, batch).await;
    assert_eq!(get(&store, Records, b"k").await, None);
    assert_eq!(scan_all(&store, Records).await, []);
}

async fn one_batch_writes_both_keyspaces(store: Arc<impl Store>) {
    let mut batch = put(Records, "k", "record");
    batch.put(Meta, "k", "meta");
    commit(&store, batch).await;
    assert_eq!(get(&store, Records, b"k").await.unwrap(), "record");
    assert_eq!(get(&store, Meta, b"k").await.unwrap(), "meta");
}

async fn the_last_write_to_a_key_in_a_batch_wins(store: Arc<impl Store>) {
    let mut batch = put(Records, "put last", "1");
    batch.delete(Records, "put last");
    batch.put(Records, "put last", "2");
    batch.put(Records, "deleted last", "1");
    batch.delete(Records, "deleted last");
    commit(&store, batch).await;
    assert_eq!(get(&store, Records, b"put last").await.unwrap(), "2");
    assert_eq!(get(&store, Records, b"deleted last").await, None);
}

async fn commits_begun_in_order_are_applied_in_order(store: Arc<impl Store>) {
    for round in 0..50 {
        // All three begin before the first one completes.
        let (first, second, third) = tokio::join!(
            store.commit(put(Records, "k", "first"), Durability::Memory),
            store.commit(put(Records, "k", "second"), Durability::Memory),
            store.commit(put(Records, "k", &format!("third {round}")), Durability::Memory),
        );
        assert!(first.is_ok() && second.is_ok() && third.is_ok());
        assert_eq!(get(&store, Records, b"k").await.unwrap(), format!("third {round}"));
    }
}

async fn a_scan_is_in_key_order_after_the_given_key(store: Arc<impl Store>) {
    let mut batch = put(Meta, "aa", "in the other keyspace");
    for key in ["b", "a", "c", "ab", "\u{7f}"] {
        batch.put(Records, key, "v");
    }
    commit(&store, batch).await;
    for (after, expected) in [
        (None, &["a", "ab", "b", "c", "\u{7f}"][..]),
        (Some("a"), &["ab", "b", "c", "\u{7f}"]),
        (Some("aa"), &["ab", "b", "c", "\u{7f}"]),
        (Some(""), &["a", "ab", "b", "c", "\u{7f}"]),
        (Some("\u{7f}"), &[]),
    ] {
        let found = scan(&store, Records, after.map(str::as_bytes), NO_LIMIT).await;
        assert_eq!(keys(&found), expected, "after {after:?}");
    }
}

async fn a_scan_stops_at_either_limit_but_returns_one_entry(store: Arc<impl Store>) {
    let mut batch = Batch::new();
    for key in ["a", "b", "c", "d"] {
        batch.put(Records, key, "123456789");
    }
    commit(&store, batch).await;
    // Each entry has ten bytes.
    for (entries_max, bytes_max, expected) in [
        (3, usize::MAX, 3),
        (0, usize::MAX, 0),
        (usize::MAX, 30, 3),
        (usize::MAX, 29, 2),
        (usize::MAX, 0, 1),
        (2, 30, 2),
    ] {
        let limit = ScanLimit { entries_max, bytes_max };
        assert_eq!(scan(&store, Records, None, limit).await.len(), expected, "{limit:?}");
    }
}

async fn an_empty_value_is_not_a_missing_one(store: Arc<impl Store>) {
    commit(&store, put(Records, "k", "")).await;
    assert_eq!(get(&store, Records, b"k").await, Some(Bytes::new()));
    assert_eq!(scan_all(&store, Records).await, [(Bytes::from("k"), Bytes::new())]);
}

async fn the_longest_key_and_a_value_of_8_mib_are_stored(store: Arc<impl Store>) {
    // A client's longest key, with the partition in front of it.
    let key = vec![b'k'; 32_770];
    let value: Vec<u8> = (0..8 * 1024 * 1024_u32).map(|i| i.wrapping_mul(31).to_le_bytes()[1]).collect();
    let mut batch = Batch::new();
    batch.put(Records, key.clone(), value.clone());
    store.commit(batch, Durability::Fsync).await.unwrap();
    assert!(get(&store, Records, &key).await.unwrap() == value);
    assert_eq!(scan_all(&store, Records).await.len(), 1);
}

async fn a_batch_that_cannot_be_stored_is_refused_whole(store: Arc<impl Store>) {
    for (key, complaint) in [
        (vec![], "batch refused: an empty key in meta"),
        (vec![0; 65_536], "batch refused: a key of 65536 bytes in meta, at most 65535 are stored"),
    ] {
        let mut batch = put(Records, "innocent", "v");
        batch.put(Meta, key, "v");
        let error = store.commit(batch, Durability::Fsync).await.unwrap_err();
        assert_eq!(error.to_string(), complaint);
    }
    assert_eq!(get(&store, Records, b"innocent").await, None);
    commit(&store, put(Records, "later", "v")).await;
}

async fn concurrent_commits_are_all_visible_once_answered(store: Arc<impl Store>) {
    let mut tasks = tokio::task::JoinSet::new();
    for task in 0..32 {
        let store = Arc::clone(&store);
        tasks.spawn(async move {
            for i in 0..25 {
                let key = format!("{task}/{i}");
                store.commit(put(Records, &key, &key), Durability::Interval).await.unwrap();
                assert_eq!(get(&store, Records, key.as_bytes()).await.unwrap(), key);
            }
        });
    }
    while let Some(done) = tasks.join_next().await {
        done.unwrap();
    }
    assert_eq!(scan_all(&store, Records).await.len(), 32 * 25);
}

async fn readers_never_see_half_of_a_batch(store: Arc<impl Store>) {
    let reader = tokio::spawn({
        let store = Arc::clone(&store);
        async move {
            let mut last = None;
            while last != Some(Bytes::copy_from_slice(&100_u64.to_be_bytes())) {
                let keyspaces = [Meta, Records, Meta];
                let found = store.read(move |contents| {
                    let [first, second, third] = keyspaces.map(|keyspace| contents.get(keyspace, b"number"));
                    Ok([first?, second?, third?])
                });
                let [first, second, third] = found.await.unwrap();
                assert!(first == second && second == third, "{first:?}, then {second:?}, then {third:?}");
                assert!(last <= first, "{last:?}, then {first:?}");
                last = first;
            }
        }
    });
    for n in 1..=100_u64 {
        let mut batch = Batch::new();
        for keyspace in Keyspace::ALL {
            batch.put(keyspace, "number", n.to_be_bytes().to_vec());
            // More writes between the numbers give a reader time to see half of the batch.
            for filler in 0..200 {
                batch.put(keyspace, format!("filler {filler}"), "v");
            }
        }
        commit(&store, batch).await;
    }
    reader.await.unwrap();
}

async fn a_read_sees_the_commits_that_had_completed_when_it_began(store: Arc<impl Store>) {
    commit(&store, put(Records, "k", "old")).await;
    let mut commit = pin!(store.commit(put(Records, "k", "new"), Durability::Fsync));
    let completed = poll_once(commit.as_mut());
    let expected = if completed.is_ready() { "new" } else { "old" };
    assert_eq!(get(&store, Records, b"k").await.unwrap(), expected, "the caller has not heard of the commit");
    let mut begun = pin!(get(&store, Records, b"k"));
    let read = poll_once(begun.as_mut());
    if completed.is_pending() {
        commit.await.unwrap();
    }
    let read = if let Poll::Ready(read) = read { read } else { begun.await };
    assert_eq!(read.unwrap(), expected, "the read began before the commit completed");
    assert_eq!(get(&store, Records, b"k").await.unwrap(), "new");
}

async fn an_empty_commit_changes_nothing(store: Arc<impl Store>) {
    commit(&store, put(Records, "k", "v")).await;
    for durability in [Durability::Memory, Durability::Interval, Durability::Fsync] {
        store.commit(Batch::new(), durability).await.unwrap();
    }
    assert_eq!(scan_all(&store, Records).await.len(), 1);
}

async fn a_commit_whose_caller_left_is_applied_whole(store: Arc<impl Store>) {
    for i in 0..20 {
        let mut batch = Batch::new();
        for keyspace in Keyspace::ALL {
            batch.put(keyspace, format!("{i}"), "v");
        }
        let mut left = Box::pin(store.commit(batch, Durability::Fsync));
        let _ = left.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        drop(left);
    }
    // The store applies commits in order, so the others are in once this one completes.
    commit(&store, put(Records, "last", "v")).await;
    assert_eq!(scan_all(&store, Records).await.len(), 21);
    assert_eq!(scan_all(&store, Meta).await.len(), 20);
}

async fn a_closed_store_says_so_and_closes_again(store: Arc<impl Store>) {
    commit(&store, put(Records, "k", "v")).await;
    store.close().await.unwrap();
    let commit = store.commit(put(Records, "k", "w"), Durability::Memory).await;
    assert!(matches!(commit, Err(StoreError::Closed)), "{commit:?}");
    let read = store.read(|_| Ok(())).await;
    assert!(matches!(read, Err(StoreError::Closed)), "{read:?}");
    store.close().await.unwrap();
}

#[derive(Clone, Debug)]
struct Write {
    keyspace: Keyspace,
    key: Vec<u8>,
    value: Option<Vec<u8>>,
}

/// Keys are few and short, so that many writes hit the same key.
fn any_write() -> impl Strategy<Value = Write> {
    let key = proptest::collection::vec(0..4_u8, 1..4);
    let value = proptest::option::weighted(0.7, proptest::collection::vec(any::<u8>(), 0..20));
    (proptest::sample::select(Keyspace::ALL.to_vec()), key, value).prop_map(|(keyspace, key, value)| Write {
        keyspace,
        key,
        value,
    })
}

fn behaves_like_a_sorted_map<S: Store>(open: impl Fn() -> Fixture<S>) {
    let batches = proptest::collection::vec(proptest::collection::vec(any_write(), 0..8), 0..12);
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let limits = (0..20_usize, 0..200_usize);
    proptest!(ProptestConfig::with_cases(20), |(
        batches in batches,
        after in proptest::option::of(proptest::collection::vec(0..4_u8, 0..4)),
        (entries_max, bytes_max) in limits,
    )| {
        let fixture = open();
        let mut model: BTreeMap<(Keyspace, Vec<u8>), Vec<u8>> = BTreeMap::new();
        for writes in batches {
            let mut batch = Batch::new();
            for Write { keyspace, key, value } in writes {
                match value {
                    Some(value) => {
                        batch.put(keyspace, key.clone(), value.clone());
                        model.insert((keyspace, key), value);
                    }
                    None => {
                        batch.delete(keyspace, key.clone());
                        model.remove(&(keyspace, key));
                    }
                }
            }
            runtime.block_on(fixture.store.commit(batch, Durability::Memory)).unwrap();
        }
        for keyspace in Keyspace::ALL {
            let all: Vec<_> = model.iter().filter(|((k, _), _)| *k == keyspace).collect();
            for ((_, key), value) in &all {
                prop_assert_eq!(&runtime.block_on(get(&fixture.store, keyspace, key)).unwrap(), *value);
            }
            let mut expected = Vec::new();
            let mut bytes = 0;
            for ((_, key), value) in all {
                if after.as_ref().is_some_and(|after| key <= after) {
                    continue;
                }
                bytes += key.len() + value.len();
                if expected.len() == entries_max || (bytes > bytes_max && !expected.is_empty()) {
                    break;
                }
                expected.push((Bytes::from(key.clone()), Bytes::from(value.clone())));
            }
            let limit = ScanLimit { entries_max, bytes_max };
            let found = runtime.block_on(scan(&fixture.store, keyspace, after.as_deref(), limit));
            prop_assert_eq!(found, expected);
        }
    });
}

macro_rules! suite {
    ($store:ident: $($claim:ident),* $(,)?) => {
        mod $store {
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $claim() {
                    let fixture = super::$store();
                    super::$claim(std::sync::Arc::clone(&fixture.store)).await;
                }
            )*

            #[test]
            fn behaves_like_a_sorted_map() {
                super::behaves_like_a_sorted_map(super::$store);
            }
        }
    };
}

macro_rules! suites {
    ($($store:ident),*) => { $(
        suite! { $store:
            a_put_is_read_back_overwritten_and_deleted,
            one_batch_writes_both_keyspaces,
            the_last_write_to_a_key_in_a_batch_wins,
            commits_begun_in_order_are_applied_in_order,
            a_scan_is_in_key_order_after_the_given_key,
            a_scan_stops_at_either_limit_but_returns_one_entry,
            an_empty_value_is_not_a_missing_one,
            the_longest_key_and_a_value_of_8_mib_are_stored,
            a_batch_that_cannot_be_stored_is_refused_whole,
            concurrent_commits_are_all_visible_once_answered,
            readers_never_see_half_of_a_batch,
            a_read_sees_the_commits_that_had_completed_when_it_began,
            an_empty_commit_changes_nothing,
            a_commit_whose_caller_left_is_applied_whole,
            a_closed_store_says_so_and_closes_again,
        }
    )* };
}

suites!(memory, disk, short_logs);
