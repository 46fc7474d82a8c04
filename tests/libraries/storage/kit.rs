//! What the tests of the store on disk share.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dkvs_storage::{Contents, DiskConfig, DiskStore, Keyspace, ScanLimit, StoreError};
use tempfile::TempDir;

pub(crate) const NO_LIMIT: ScanLimit = ScanLimit { entries_max: usize::MAX, bytes_max: usize::MAX };

pub(crate) type Content = BTreeMap<(Keyspace, Bytes), Bytes>;

/// A store syncs many times. That is fast in memory.
pub(crate) fn temporary() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

pub(crate) fn try_open(dir: &Path) -> Result<DiskStore, StoreError> {
    DiskStore::open(dir, &DiskConfig::default())
}

pub(crate) fn content(store: &DiskStore) -> Content {
    let contents = store.contents().unwrap();
    let of =
        |keyspace| contents.scan(keyspace, None, NO_LIMIT).unwrap().into_iter().map(move |e| (keyspace, e));
    Keyspace::ALL.into_iter().flat_map(of).map(|(keyspace, (key, value))| ((keyspace, key), value)).collect()
}

/// Every file below `dir`, relative to it, in order.
pub(crate) fn files(dir: &Path) -> Vec<PathBuf> {
    let (mut found, mut pending) = (Vec::new(), vec![dir.to_owned()]);
    while let Some(path) = pending.pop() {
        for entry in fs::read_dir(path).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                pending.push(path);
            } else {
                found.push(path.strip_prefix(dir).unwrap().to_owned());
            }
        }
    }
    found.sort();
    found
}

pub(crate) fn copy(from: &Path) -> TempDir {
    let to = temporary();
    for file in files(from) {
        fs::create_dir_all(to.path().join(&file).parent().unwrap()).unwrap();
        fs::copy(from.join(&file), to.path().join(&file)).unwrap();
    }
    to
}

/// Waits for work of the store's own threads.
pub(crate) fn eventually(what: &str, holds: impl Fn() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < Duration::from_secs(90), "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}
