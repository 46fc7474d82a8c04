//! The replica's part in tombstone GC: lists deleted keys, and runs the steps of [`dkvs_core::tombstone_gc`] in
//! batches.
//!
//! GC works in slices and yields to the event loop between them. Each slice is prefetched in one store read.
//! The slices [keep up](crate::replica::keep_up) with the clients' deletes.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::entry::Entry;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_core::tombstone_gc::ForgetStep;
use dkvs_proto::message::reap::ReapKey;
use dkvs_storage::{Keyspace, ScanLimit, Store, StoreError};
use tokio::time::Instant;

use crate::disk::{key_at, partition_at, scan};
use crate::kind::RecordKind;
use crate::replica::cache::{CacheId, CacheKey};
use crate::replica::loading::Loaded;
use crate::replica::{Replica, ReplicaError};
use crate::throttle::PIECE_LEN;

/// The slices of one message are spaced out for this long at most, because its sender waits only for a second.
const SPACED_MAX: Duration = Duration::from_millis(400);

/// The page size for the tombstone index.
const TOMBSTONES: ScanLimit = ScanLimit { entries_max: 1_024, bytes_max: 64 << 10 };

/// Longer entries load one at a time. They are rare: the key was rewritten, or this server missed its deletion.
const PREFETCHED_LEN_MAX: usize = 4 << 10;

/// Pins cache entries until dropped.
struct Pinned<'a, T> {
    replica: &'a Replica<T>,
    keys: Vec<Bytes>,
}

impl<T> Drop for Pinned<'_, T> {
    fn drop(&mut self) {
        let records = &mut self.replica.state.borrow_mut().quorum_keys.common.cache;
        for key in &self.keys {
            records.release(key);
        }
    }
}

impl<T: Store> Replica<T> {
    /// Reads a page of the tombstone index, and returns the deleted keys in wanted partitions and the next cursor. A
    /// cursor of `None` means the start as an argument, and the end as a result.
    pub async fn deleted_keys(
        self: &Rc<Self>,
        after: Option<Bytes>,
        is_wanted: impl Fn(Partition) -> bool,
    ) -> Result<(Vec<ReapKey>, Option<Bytes>), StoreError> {
        let start = after.clone();
        let page = self
            .read(move |contents| scan::page(contents, Keyspace::Tombstones, start.as_deref(), TOMBSTONES));
        let page = page.await?;
        let next = page.last().cloned().or_else(|| {
            let reason = &page.corruption.as_ref()?.0;
            tracing::error!(reason, ?after, "part of the list of deleted keys cannot be read");
            scan::beyond(after.as_deref())
        });
        let wanted = page.entries.iter().filter(|(storage_key, _)| is_wanted(partition_at(storage_key)));
        let keys: Vec<Bytes> = wanted.filter_map(|(storage_key, _)| key_at(storage_key)).collect();
        let mut deleted = Vec::with_capacity(keys.len());
        let long_ago = self.clock.long_ago();
        for keys in keys.chunks(PIECE_LEN) {
            let slice = async {
                let _pinned = self.prefetch(keys.iter()).await;
                for key in keys {
                    let Ok(stored) = self.fetch(key).await else { continue };
                    if !stored.is_incomplete() && stored.entry().record.is_deleted(long_ago) {
                        deleted.push(ReapKey { key: key.clone(), hash: stored.fingerprint() });
                    }
                }
            };
            self.keep_up(keys.len(), None, slice).await;
        }
        Ok((deleted, next))
    }

    /// Runs a GC step for `keys` in a round of server `from`. Returns the indices of the keys that pass, in order.
    ///
    /// # Errors
    /// When an entry cannot be read, or `check` fails. It is called after each wait, before the next key.
    pub async fn gc_step(
        self: &Rc<Self>,
        from: ServerIndex,
        round: u64,
        step: ForgetStep,
        keys: &[ReapKey],
        check: impl Fn() -> Result<(), ReplicaError>,
    ) -> Result<Vec<u32>, ReplicaError> {
        let mut passed = Vec::with_capacity(keys.len());
        let mut indices = 0..;
        let long_ago = self.clock.long_ago();
        let latest = Instant::now() + SPACED_MAX;
        for keys in keys.chunks(PIECE_LEN) {
            let slice = async {
                match step {
                    // A key that is still watched has the record and the hints that it had then.
                    ForgetStep::Fence | ForgetStep::Confirm => {
                        check()?;
                        let passes =
                            |(asked, _): &(&ReapKey, u32)| self.in_use.step(from, round, step, &asked.key);
                        passed.extend(keys.iter().zip(&mut indices).filter(passes).map(|(_, index)| index));
                    }
                    ForgetStep::Watch | ForgetStep::Forget => {
                        let _pinned = self.prefetch(keys.iter().map(|asked| &asked.key)).await;
                        for (asked, index) in keys.iter().zip(&mut indices) {
                            self.load_with_hints(&asked.key).await?;
                            check()?;
                            if self.forget_step(from, round, step, asked, long_ago) {
                                passed.push(index);
                            }
                        }
                    }
                }
                Ok::<_, ReplicaError>(())
            };
            self.keep_up(keys.len(), Some(latest), slice).await?;
        }
        Ok(passed)
    }

    /// Takes a GC step for one key, whose entry and hints must be cached. The key passes only if this server has the
    /// same tombstone or nothing, and no hint.
    pub fn forget_step(
        &self,
        from: ServerIndex,
        round: u64,
        step: ForgetStep,
        ReapKey { key, hash }: &ReapKey,
        long_ago: WallMs,
    ) -> bool {
        let state = &mut *self.state.borrow_mut();
        let stored = state.quorum_keys.newest(key);
        let is_same = stored.fingerprint() == *hash && stored.entry().record.is_deleted(long_ago);
        // Another record, or a hint, may hold an older value, which would come back once the tombstone is gone.
        if !(stored.is_nothing() || is_same) || state.hints.has(key) {
            return false;
        }
        if !self.in_use.step(from, round, step, key) {
            return false;
        }
        if step == ForgetStep::Forget && is_same {
            self.stage(state, key, &mut Entry::default());
        }
        true
    }

    /// Loads the short entries of these keys. Long, corrupt and unreadable ones are left to [`Replica::load`].
    ///
    /// The read cannot replace a newer entry: writes go through the cache, and these keys are pinned there.
    async fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> Pinned<'_, T> {
        let missing: Vec<Bytes> = keys.filter(|key| !self.is_at_hand(key)).cloned().collect();
        for key in &missing {
            self.state.borrow_mut().quorum_keys.common.cache.hold(key);
        }
        let pinned = Pinned { replica: self, keys: missing.clone() };
        if missing.is_empty() {
            return pinned;
        }
        let read = self.read(move |contents| {
            let short = |key| {
                let target = CacheKey { cache: CacheId::Records(RecordKind::QuorumKey), key };
                let Ok(Loaded::Entry(bytes)) = Loaded::look_up(contents, &target) else { return None };
                if bytes.len() > PREFETCHED_LEN_MAX {
                    return None;
                }
                Some((target, bytes))
            };
            Ok(missing.into_iter().filter_map(short).collect::<Vec<_>>())
        });
        let found = read.await.unwrap_or_default();
        let state = &mut *self.state.borrow_mut();
        for (target, bytes) in found {
            // Another read in flight could finish after the key has been written and evicted.
            if !state.loading.waiting.contains_key(&target) {
                state.quorum_keys.common.cache.insert(&target.key, bytes);
            }
        }
        pinned
    }
}
