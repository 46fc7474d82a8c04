//! Stores a run without a lookup for each key, and without filling the cache.
//!
//! A write needs its key's present entry. One scan of the run's range shows which keys have none, and those are written
//! at once. They pass through the cache, like all writes, and leave it with their commit. The others are loaded.
//!
//! Invariant: a key that the scan has not found, and that is not cached, has no entry. A write since the scan's
//! snapshot is either still in the cache, or its commit has marked the range as changed.

use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::ring::position::Partition;
use dkvs_storage::{Contents, KeyRange, ScanLimit, Store, StoreError};
use futures::stream::{self, StreamExt, TryStreamExt};

use crate::disk::partition_at;
use crate::disk::scan::or_corrupt;
use crate::kind::RecordKind;
use crate::replica::kind_state::ScannedRange;
use crate::replica::{Replica, ReplicaError, ReplicaState};

/// Concurrent loads. They reach the disk as one group.
const LOADS_AT_ONCE: usize = 32;

/// Watches a range until it is dropped. Pieces of background work run one at a time, so there is at most one.
struct RangeWatch<'a> {
    state: &'a RefCell<ReplicaState>,
    kind: RecordKind,
}

impl<T: Store> Replica<T> {
    /// Calls `write` with the index of each key, at a moment when that key may be written as if it were cached. The
    /// keys should be in storage key order. It gives way to clients, and ends at the first error.
    #[doc(hidden)]
    pub async fn write_run(
        self: &Rc<Self>,
        kind: RecordKind,
        keys: &[Bytes],
        write: impl Fn(usize) -> Result<(), ReplicaError>,
    ) -> Result<(), ReplicaError> {
        let mut start = 0;
        while start < keys.len() {
            let piece = &keys[start..keys.len().min(start + self.pieces.bulk_len())];
            self.pieces.next(self.write_piece(kind, piece, &|index| write(start + index))).await?;
            start += piece.len();
        }
        Ok(())
    }

    async fn write_piece(
        self: &Rc<Self>,
        kind: RecordKind,
        keys: &[Bytes],
        write: &dyn Fn(usize) -> Result<(), ReplicaError>,
    ) -> Result<(), ReplicaError> {
        let mut others = Vec::new();
        for (index, (key, absent_from)) in keys.iter().zip(self.find_absent(kind, keys).await?).enumerate() {
            let is_unused = {
                let state = self.state.borrow();
                // A read in flight could return after this write has left the cache, and bring the old entry back.
                !state.of(kind).cache.has_row(key) && !state.loading.has(kind, key)
            };
            match absent_from {
                Some(partition) if is_unused => {
                    write(index)?;
                    self.state.borrow_mut().of_mut(kind).cache.leave_with_commit(key, partition);
                }
                Some(_) | None => others.push(index),
            }
        }
        // Each is written as soon as it is loaded, because the next load may evict it.
        let load_and_write = async |index: usize| {
            self.load_kind(kind, &keys[index]).await?;
            write(index)
        };
        stream::iter(others).map(load_and_write).buffer_unordered(LOADS_AT_ONCE).try_collect().await
    }

    /// The partition of each key that the store lacks now, and `None` for the others.
    async fn find_absent(
        &self,
        kind: RecordKind,
        keys: &[Bytes],
    ) -> Result<Vec<Option<Partition>>, StoreError> {
        let (Some(first), Some(last)) = (keys.first(), keys.last()) else { return Ok(Vec::new()) };
        let range = kind.schema().storage_key(first)..=kind.schema().storage_key(last);
        let watch = RangeWatch::begin(&self.state, kind, range.clone());
        let owned = keys.to_vec();
        let absent = self.read(move |contents| absent_in(contents, kind, &range, &owned)).await?;
        Ok(if watch.is_changed() { vec![None; keys.len()] } else { absent })
    }
}

impl<'a> RangeWatch<'a> {
    fn begin(state: &'a RefCell<ReplicaState>, kind: RecordKind, range: RangeInclusive<Bytes>) -> Self {
        state.borrow_mut().of_mut(kind).scanned = Some(ScannedRange { range, is_changed: false });
        Self { state, kind }
    }

    fn is_changed(&self) -> bool {
        self.state.borrow().of(self.kind).scanned.as_ref().is_none_or(|scanned| scanned.is_changed)
    }
}

impl Drop for RangeWatch<'_> {
    fn drop(&mut self) {
        self.state.borrow_mut().of_mut(self.kind).scanned = None;
    }
}

/// The scan gives up where the store has more entries than the run, and at corruption.
fn absent_in(
    contents: &dyn Contents,
    kind: RecordKind,
    range: &RangeInclusive<Bytes>,
    keys: &[Bytes],
) -> Result<Vec<Option<Partition>>, StoreError> {
    let end = [range.end(), &[0][..]].concat().into();
    let scanned = KeyRange { start: range.start().clone(), end, is_reverse: false };
    let limit = ScanLimit { entries_max: keys.len(), bytes_max: usize::MAX };
    let Ok(held) = or_corrupt(contents.scan_range(kind.keyspace(), &scanned, limit))? else {
        return Ok(vec![None; keys.len()]);
    };
    let last_seen = if held.len() < limit.entries_max { range.end() } else { &held[held.len() - 1].0 };
    let absent_from = |key: &Bytes| {
        let storage_key = kind.schema().storage_key(key);
        let is_seen = (range.start()..=last_seen).contains(&&storage_key);
        let is_held = held.binary_search_by(|(other, _)| other.cmp(&storage_key)).is_ok();
        (is_seen && !is_held).then(|| partition_at(&storage_key))
    };
    Ok(keys.iter().map(absent_from).collect())
}
