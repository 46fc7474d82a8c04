//! The replica's part in tombstone GC: lists deleted keys, and runs the steps of [`dkvs_core::tombstone_gc`] in
//! batches.
//!
//! GC works in slices and yields to the event loop between them. Each slice is prefetched in one store read.
//!
//! GC must keep up with deletes without delaying clients. So each write earns credit for more steps than its tombstone
//! would need. Without credit, slices are spaced out while clients are active. Under a light load they take turns
//! with all other background work.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_core::tombstone_gc::ForgetStep;
use dkvs_proto::message::reap::ReapKey;
use dkvs_storage::{Keyspace, ScanLimit, Store, StoreError};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

use super::cache::CacheKey;
use super::loading::Loaded;
use super::{Replica, ReplicaError};
use crate::disk::{key_at, pages, partition_at};
use crate::throttle::PIECE_LEN;

/// The steps that a write earns for each server of the ring, since a server takes part in the GC of all tombstones. One
/// costs five steps, and the leader's scan a sixth. The rest is a margin.
const STEPS_PER_WRITE: usize = 16;

/// Most credit that can be saved up, in steps.
const CREDIT_MAX: usize = 8_192;

/// Time between two slices without credit.
const SLICE_PERIOD: Duration = Duration::from_millis(1);

/// The slices of one message are spaced out for this long at most, because its sender waits only for a second.
const SPACED_MAX: Duration = Duration::from_millis(400);

/// The page size for the tombstone index.
const TOMBSTONES: ScanLimit = ScanLimit { entries_max: 1_024, bytes_max: 64 << 10 };

/// Longer entries load one at a time. They are rare: the key was rewritten, or this server missed its deletion.
const PREFETCHED_LEN_MAX: usize = 4 << 10;

/// The credit of GC, and its schedule without credit.
#[derive(Debug, Default)]
pub(super) struct GcPace {
    /// Writes since the last slice.
    writes: Cell<usize>,
    credit: Cell<usize>,
    next_slice: Cell<Option<Instant>>,
}

impl GcPace {
    pub(super) fn changed(&self) {
        self.writes.set(self.writes.get().saturating_add(1));
    }

    /// Makes a write that no client has asked for.
    pub(super) fn without_credit<A>(&self, write: impl FnOnce() -> A) -> A {
        let writes = self.writes.get();
        let written = write();
        self.writes.set(writes);
        written
    }

    /// Pays for a slice, if there is enough credit.
    fn pay(&self, steps: usize, servers: usize) -> bool {
        let earned = self.writes.take().saturating_mul(STEPS_PER_WRITE * servers);
        let credit = self.credit.get().saturating_add(earned).min(CREDIT_MAX);
        self.credit.set(credit.checked_sub(steps).unwrap_or(credit));
        credit >= steps
    }

    /// Books a slice without credit. Returns the time to wait for, if any.
    fn book(&self, latest: Instant) -> Option<Instant> {
        let at = self.next_slice.get().filter(|at| *at > Instant::now()).unwrap_or_else(Instant::now);
        (at < latest).then(|| {
            self.next_slice.set(Some(at + SLICE_PERIOD));
            at
        })
    }
}

/// Pins cache entries until dropped.
struct Pinned<'a, T> {
    replica: &'a Replica<T>,
    keys: Vec<Bytes>,
}

impl<T> Drop for Pinned<'_, T> {
    fn drop(&mut self) {
        let records = &mut self.replica.state.borrow_mut().records;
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
            .read(move |contents| pages::page(contents, Keyspace::Tombstones, start.as_deref(), TOMBSTONES));
        let page = page.await?;
        let next = page.last().cloned().or_else(|| {
            let reason = &page.corruption.as_ref()?.0;
            tracing::error!(reason, ?after, "part of the list of deleted keys cannot be read");
            pages::beyond(after.as_deref())
        });
        let wanted = page.entries.iter().filter(|(storage_key, _)| is_wanted(partition_at(storage_key)));
        let keys: Vec<Bytes> = wanted.filter_map(|(storage_key, _)| key_at(storage_key)).collect();
        let mut deleted = Vec::with_capacity(keys.len());
        let long_ago = self.clock.long_ago();
        let began = Instant::now();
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
            self.run_slice(keys.len(), began, slice).await;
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
        let began = Instant::now();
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
                            let take_step = || self.forget_step(from, round, step, asked, long_ago);
                            passed.extend(self.in_use.gc_pace.without_credit(take_step).then_some(index));
                        }
                    }
                }
                Ok::<_, ReplicaError>(())
            };
            self.run_slice(keys.len(), began, slice).await?;
        }
        Ok(passed)
    }

    /// Runs a slice of a message that arrived at `began`, and lets other work go first.
    async fn run_slice<A>(&self, steps: usize, began: Instant, slice: impl Future<Output = A>) -> A {
        let pace = &self.in_use.gc_pace;
        let latest = began + SPACED_MAX;
        let is_paced = self.pieces.has_clients() && !pace.pay(steps, self.config.others.len() + 1);
        if is_paced && self.pieces.has_light_load() {
            return self.pieces.next_by(latest, slice).await;
        }
        match is_paced.then(|| pace.book(latest)).flatten() {
            Some(at) if at > Instant::now() => sleep_until(at).await,
            Some(_) | None => yield_now().await,
        }
        slice.await
    }

    /// Loads the short entries of these keys. Long, corrupt and unreadable ones are left to [`Replica::load`].
    ///
    /// The read cannot replace a newer entry: writes go through the cache, and these keys are pinned there.
    async fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> Pinned<'_, T> {
        let missing: Vec<Bytes> = keys.filter(|key| !self.is_at_hand(key)).cloned().collect();
        for key in &missing {
            self.state.borrow_mut().records.hold(key);
        }
        let pinned = Pinned { replica: self, keys: missing.clone() };
        if missing.is_empty() {
            return pinned;
        }
        let read = self.read(move |contents| {
            let short = |key| {
                let target = CacheKey { keyspace: Keyspace::Records, key };
                let Ok(Loaded::Entry(bytes)) = Loaded::look_up(contents, &target) else { return None };
                (bytes.len() <= PREFETCHED_LEN_MAX).then_some((target, bytes))
            };
            Ok(missing.into_iter().filter_map(short).collect::<Vec<_>>())
        });
        let found = read.await.unwrap_or_default();
        let state = &mut *self.state.borrow_mut();
        for (target, bytes) in found {
            // Another read in flight could finish after the key has been written and evicted.
            if !state.loading.waiting.contains_key(&target) {
                state.records.insert(&target.key, bytes);
            }
        }
        pinned
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slices_are_spaced_out_for_a_while() {
        let (pace, now) = (GcPace::default(), Instant::now());
        let book = || pace.book(now + SPACED_MAX);
        assert_eq!([book(), book()], [Some(now), Some(now + SLICE_PERIOD)]);
        assert!(std::iter::from_fn(book).all(|at| at < now + SPACED_MAX));
    }

    #[test]
    fn only_the_writes_of_clients_pay_for_slices() {
        let pace = GcPace::default();
        let write = || (0..PIECE_LEN / STEPS_PER_WRITE).for_each(|_| pace.changed());
        write();
        pace.without_credit(write);
        assert_eq!([pace.pay(PIECE_LEN, 1), pace.pay(PIECE_LEN, 1)], [true, false]);
    }
}
