//! The bodies of the fuzz targets for the store's files. They are no part of the API.
//!
//! Each target replaces one file of a small [sample] store with its input, and [repairs the checksums](checksums). Then
//! it recovers the store, reads it, flushes, collects garbage and merges tables. Any of that may fail, but none may
//! panic.

mod sample;

mod checksums;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use bytes::Bytes;

use self::sample::{Sample, TABLE_ID};
use crate::engine::blob_gc::BlobGc;
use crate::workers::Workers;
use crate::{Contents, Keyspace, ScanLimit};

/// The values that could be read.
type Readable = BTreeMap<(Keyspace, Bytes), Bytes>;

/// Reads the input as a table.
pub fn table(bytes: &[u8]) {
    let store = Sample::new();
    store.replace_table(&checksums::repair_table(TABLE_ID, bytes));
    exercise(&store);
}

/// Reads the input as a blob file. The checksums of its values are in the tables, so no value may be wrong.
pub fn blob_file(bytes: &[u8]) {
    let store = Sample::new();
    store.replace_blob_file(&checksums::repair_blob_file(bytes));
    for ((_, key), value) in exercise(&store) {
        assert_eq!(value, sample::value_of(&key));
    }
}

/// Reads the input as the manifest. It may hide values, but none may be wrong.
pub fn manifest(bytes: &[u8]) {
    let store = Sample::new();
    store.replace_manifest(&checksums::repair_manifest(bytes));
    for ((_, key), value) in exercise(&store) {
        assert_eq!(value, sample::value_of(&key));
    }
}

/// Reads the input as the number of synced commits, in one byte, and a WAL segment. A second recovery must find what
/// the first has found.
pub fn wal(bytes: &[u8]) {
    let Some((&synced, segment)) = bytes.split_first() else { return };
    let store = Sample::new();
    store.replace_wal(synced.into(), &checksums::repair_segment(segment));
    let recover = || store.recover().ok().map(|workers| read(&workers.follower.contents));
    assert_eq!(recover(), recover());
    exercise(&store);
}

/// Has all workers use the store. Returns what could be read before or afterwards.
fn exercise(store: &Sample) -> Vec<((Keyspace, Bytes), Bytes)> {
    let Ok(Workers { shared, follower, .. }) = store.recover() else { return Vec::new() };
    let before = read(&follower.contents);
    let memtable = follower.contents.active.clone().into_memtable();
    let _ = shared.engine.flush(&memtable, shared.engine.next_commit.load(Ordering::Relaxed) + 1);
    shared.flusher(BlobGc::with_slack(0)).collect();
    shared.compactor().merge_due_trees(u64::MAX);
    shared.compactor().save();
    before.into_iter().chain(read(&follower.contents)).collect()
}

/// Reads the keys of the sample, which works even if scans fail, and the keys that a scan finds.
fn read(contents: &dyn Contents) -> Readable {
    let limit = ScanLimit { entries_max: 100, bytes_max: usize::MAX };
    let mut keys: BTreeSet<_> = sample::keys().map(|key| (sample::KEYSPACE, key)).collect();
    for keyspace in Keyspace::ALL {
        let heads = contents.scan_heads(keyspace, None, limit).unwrap_or_default();
        keys.extend(heads.into_iter().map(|(key, _)| (keyspace, key)));
    }
    let mut readable = Readable::new();
    for (keyspace, key) in keys {
        let _ = contents.scan(keyspace, Some(&key), ScanLimit { entries_max: 1, ..limit });
        if let Ok(Some(value)) = contents.get(keyspace, &key) {
            readable.insert((keyspace, key), value);
        }
    }
    readable
}
