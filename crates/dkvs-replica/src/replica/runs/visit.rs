//! Reads and changes the entries of a run without a lookup for each key, and without filling the cache.
//!
//! A write needs its key's current entry. A scan finds the entries of many neighboring keys at once, and shows which
//! keys have none. Each entry is *lent* to the cache while the caller works on it. It is removed afterwards or, if it
//! was written, when its commit ends. Keys that lie far apart, or have long entries, are loaded as usual.
//!
//! A replaced entry stays in memory until its commit ends. So a run waits for commits
//! [as it goes](super::super::admission).
//!
//! Invariant: the scan has the newest entry of a key that is not cached. A write since the scan's snapshot is either
//! still in the cache, or its commit has noted the key as changed.

use std::rc::Rc;

use bytes::Bytes;
use dkvs_storage::{Contents, KeyRange, ScanLimit, StoreError};
use futures::future::try_join_all;
use tokio::time::Instant;

use crate::disk::partition_at;
use crate::disk::scan::or_corrupt;
use crate::kind::RecordKind;
use crate::replica::{Replica, ReplicaError};

/// The number of entries in a chunk's first scan. Each further scan reads twice as many.
const FIRST_SCAN_ENTRIES: usize = 32;

/// A scan is no cheaper than lookups if it passes more entries than this for each key.
const ENTRIES_PER_KEY_MAX: usize = 8;

/// The scans for a chunk end once they have found this many bytes.
const FOUND_LEN_MAX: usize = 4 << 20;

/// How a run gives way to clients.
#[derive(Clone, Copy, Debug)]
pub enum Pacing {
    /// The run is throttled like all background work.
    Yield,
    /// The run removes keys, and has to keep up with the clients. Its chunks wait behind other work no later than this
    /// time.
    KeepUp(Option<Instant>),
}

impl Pacing {
    /// The pacing of a run that `removes` keys, or else writes values.
    #[must_use]
    pub fn of(removes: bool) -> Self {
        if removes { Self::KeepUp(None) } else { Self::Yield }
    }
}

/// A key that is not cached.
struct Missing {
    storage_key: Bytes,
    /// The key's index in the chunk.
    index: usize,
}

impl Replica {
    /// Calls `visit` with the index of each key, at a moment when that key is cached. The calls have no fixed order.
    /// It is quick if the keys are neighbors on the disk. It ends at the first error.
    pub async fn visit_run(
        self: &Rc<Self>,
        kind: RecordKind,
        keys: &[Bytes],
        pacing: Pacing,
        visit: &dyn Fn(usize) -> Result<(), ReplicaError>,
    ) -> Result<(), ReplicaError> {
        let mut start = 0;
        while start < keys.len() {
            let piece = &keys[start..keys.len().min(start + self.pieces.bulk_len())];
            let visit = |index| visit(start + index);
            let work = self.visit_piece(kind, piece, &visit);
            match pacing {
                Pacing::Yield => self.pieces.next(work).await?,
                Pacing::KeepUp(latest) => self.keep_up(piece.len(), latest, work).await?,
            }
            start += piece.len();
        }
        Ok(())
    }

    async fn visit_piece(
        self: &Rc<Self>,
        kind: RecordKind,
        keys: &[Bytes],
        visit: &dyn Fn(usize) -> Result<(), ReplicaError>,
    ) -> Result<(), ReplicaError> {
        self.until_bulk_may_write().await?;
        let mut is_visited = vec![false; keys.len()];
        for (Missing { storage_key, index }, entry) in self.scan_missing(kind, keys).await? {
            let key = &keys[index];
            let may_write = self.may_bulk_write();
            let row = {
                let state = &mut *self.state.borrow_mut();
                // A read in flight could return after this write has left the cache, and bring the old entry back.
                if state.loading.has(kind, key) || !may_write {
                    continue;
                }
                state.of_mut(kind).cache.lend(key, partition_at(&storage_key), entry)
            };
            let Some(row) = row else { continue };
            let visited = visit(index);
            self.state.borrow_mut().of_mut(kind).cache.take_back(row);
            visited?;
            is_visited[index] = true;
        }
        let mut others = Vec::new();
        for index in (0..keys.len()).filter(|&index| !is_visited[index]) {
            if self.state.borrow().of(kind).cache.has(&keys[index]) && self.may_bulk_write() {
                visit(index)?;
            } else {
                others.push(index);
            }
        }
        // Each key is visited as soon as it is loaded, because the next load may evict it.
        let load_and_visit = async |&index: &usize| {
            self.load_to_delete(kind, &keys[index]).await?;
            visit(index)
        };
        let mut rest = &others[..];
        while !rest.is_empty() {
            let next;
            (next, rest) = rest.split_at(rest.len().min(self.loads_at_once()));
            try_join_all(next.iter().map(&load_and_visit)).await?;
        }
        Ok(())
    }

    /// Scans for the entries of the keys that are not cached. The results are valid until the caller's next await.
    async fn scan_missing(
        &self,
        kind: RecordKind,
        keys: &[Bytes],
    ) -> Result<Vec<(Missing, Bytes)>, StoreError> {
        let rows = self.state.borrow().of(kind).cache.rows_of(keys);
        let locate = |index: usize| Missing { storage_key: kind.schema().storage_key(&keys[index]), index };
        let mut missing = Vec::from_iter((0..keys.len()).filter(|&index| rows[index].is_none()).map(locate));
        missing.sort_by(|a, b| a.storage_key.cmp(&b.storage_key));
        let (Some(first), Some(last)) = (missing.first(), missing.last()) else { return Ok(Vec::new()) };
        let range = first.storage_key.clone()..=last.storage_key.clone();
        let scanned = self.state.borrow_mut().of_mut(kind).begin_scan(range);
        let mut found = self.read(move |contents| scan_for(contents, kind, missing)).await?;
        let changed = scanned.changed.borrow();
        found.retain(|(missing, _)| !changed.contains(&missing.storage_key));
        Ok(found)
    }
}

/// Scans for the entries of sorted keys; an entry is empty for a key without one. Leaves out long and corrupt entries,
/// and gives up where the store has far more entries than the run.
fn scan_for(
    contents: &dyn Contents,
    kind: RecordKind,
    missing: Vec<Missing>,
) -> Result<Vec<(Missing, Bytes)>, StoreError> {
    let Some(last) = missing.last() else { return Ok(Vec::new()) };
    let end = Bytes::from([&last.storage_key, &[0][..]].concat());
    let mut found = Vec::with_capacity(missing.len());
    let mut found_len = 0;
    let mut entries_max = FIRST_SCAN_ENTRIES;
    let mut missing = missing.into_iter().peekable();
    while let Some(first) = missing.peek() {
        let range = KeyRange { start: first.storage_key.clone(), end: end.clone(), is_reverse: false };
        let limit = ScanLimit { entries_max, bytes_max: usize::MAX };
        let Ok(held) = or_corrupt(contents.scan_range(kind.keyspace(), &range, limit))? else { break };
        let reached = held.get(entries_max - 1).map_or(end.clone(), |(storage_key, _)| storage_key.clone());
        let keys_before = missing.len();
        let mut held = held.into_iter().peekable();
        while let Some(key) = missing.next_if(|key| key.storage_key <= reached) {
            while held.next_if(|(other, _)| *other < key.storage_key).is_some() {}
            match held.peek().filter(|(other, _)| *other == key.storage_key) {
                None => found.push((key, Bytes::new())),
                Some((_, head))
                    if head.len > 0 && head.is_whole() && kind.schema().verify(&head.bytes).is_ok() =>
                {
                    found_len += head.len;
                    found.push((key, head.bytes.clone()));
                }
                Some(_) => {}
            }
        }
        let keys_passed = keys_before - missing.len();
        if found_len >= FOUND_LEN_MAX {
            break;
        } else if keys_passed * ENTRIES_PER_KEY_MAX >= entries_max {
            entries_max *= 2;
        } else if entries_max > FIRST_SCAN_ENTRIES {
            // The run may only have a gap here, such as the partitions that are another server's job.
            entries_max = FIRST_SCAN_ENTRIES;
        } else {
            break;
        }
    }
    Ok(found)
}
