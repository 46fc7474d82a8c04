//! The replica's part in tombstone GC: lists deleted keys, and runs the phases of [`dkvs_core::tombstone_gc`] in
//! batches.
//!
//! A key's first owner leads a *cycle*, in which all servers prove that they have no older value. In the phase Watch, a
//! server begins to *watch* the key for changes. Fence and Confirm check that it has not changed, and Forget removes
//! the tombstone. A key *passes* a phase if the check succeeds on this server.
//!
//! The keys of a batch are sorted, so if they lie close together, one scan reads them all as a
//! [run](crate::replica::runs). A batch is processed in chunks. They are throttled as background work, but only as far
//! as they still [keep up](crate::replica::keep_up) with the clients' deletes.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::entry::Entry;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_core::tombstone_gc::ForgetStep;
use dkvs_proto::message::reap::ReapKey;
use dkvs_storage::{Keyspace, ScanLimit, StoreError};
use tokio::time::Instant;

use crate::disk::{key_at, partition_at, scan};
use crate::kind::RecordKind;
use crate::replica::runs::visit::Pacing;
use crate::replica::{Replica, ReplicaError};

/// A batch arrives in one message. Its chunks are throttled for at most this long in all, because the cycle's leader
/// waits only a second for the answer.
const SPACED_MAX: Duration = Duration::from_millis(400);

/// The page size for the tombstone index.
const TOMBSTONES: ScanLimit = ScanLimit { entries_max: 1_024, bytes_max: 64 << 10 };

/// A phase that reads no records is about this many times cheaper, so its chunks have that many times more keys.
const CHECKS_PER_READ: usize = 4;

impl Replica {
    /// Reads a page of the tombstone index. Returns the deleted keys in wanted partitions, each with its record's
    /// digest, and the cursor of the next page. The first page has `after` = `None`, and the cursor after the last is
    /// `None`.
    pub async fn deleted_keys(
        self: &Rc<Self>,
        after: Option<Bytes>,
        is_wanted: impl Fn(Partition) -> bool,
    ) -> Result<(Vec<ReapKey>, Option<Bytes>), StoreError> {
        let start = after.clone();
        let page = self
            .read(move |contents| scan::page(contents, Keyspace::Tombstones, start.as_deref(), TOMBSTONES));
        let page = page.await?;
        // If corruption hides the page, the listing goes on with the next partition.
        let next = page.last().cloned().or_else(|| {
            let reason = &page.corruption.as_ref()?.0;
            tracing::error!(reason, ?after, "part of the list of deleted keys cannot be read");
            scan::beyond(after.as_deref())
        });
        let wanted = page.entries.iter().filter(|(storage_key, _)| is_wanted(partition_at(storage_key)));
        let keys: Vec<Bytes> = wanted.filter_map(|(storage_key, _)| key_at(storage_key)).collect();
        let hashes = RefCell::new(vec![None; keys.len()]);
        // A value that expired before this time counts as deleted: it has expired by every server's clock.
        let long_ago = self.clock.long_ago();
        let look = |index: usize| {
            let stored = self.committed(&keys[index]);
            if !stored.is_incomplete() && stored.entry().record.is_deleted(long_ago) {
                hashes.borrow_mut()[index] = Some(stored.fingerprint());
            }
            Ok(())
        };
        if self.visit_run(RecordKind::QuorumKey, &keys, Pacing::KeepUp(None), &look).await.is_err() {
            // One unreadable record must not hold up its neighbors.
            for (index, key) in keys.iter().enumerate() {
                let _ = self.load(key).await.and_then(|()| look(index));
            }
        }
        let deleted =
            keys.into_iter().zip(hashes.take()).filter_map(|(key, hash)| Some(ReapKey { key, hash: hash? }));
        Ok((deleted.collect(), next))
    }

    /// Runs a GC phase for `keys` in a cycle of server `from`. Returns the indices of the keys that pass, in order.
    ///
    /// # Errors
    /// When an entry cannot be read, or `check` fails. The caller's `check` runs after each wait, before the next key,
    /// and stops the phase if, for example, the ring has changed or the lease has ended.
    pub async fn gc_step(
        self: &Rc<Self>,
        from: ServerIndex,
        cycle: u64,
        phase: ForgetStep,
        keys: &[ReapKey],
        check: impl Fn() -> Result<(), ReplicaError>,
    ) -> Result<Vec<u32>, ReplicaError> {
        let latest = Instant::now() + SPACED_MAX;
        let mut passes = vec![false; keys.len()];
        match phase {
            // These phases need no read: a key that is still watched has the same record and hints as when its watch
            // began.
            ForgetStep::Fence | ForgetStep::Confirm => {
                let piece_len = CHECKS_PER_READ * self.pieces.bulk_len();
                for (keys, passes) in keys.chunks(piece_len).zip(passes.chunks_mut(piece_len)) {
                    let piece = async {
                        check()?;
                        for (asked, passes) in keys.iter().zip(passes) {
                            *passes = self.in_use.run_phase(from, cycle, phase, &asked.key);
                        }
                        Ok::<_, ReplicaError>(())
                    };
                    self.keep_up(keys.len(), Some(latest), piece).await?;
                }
            }
            ForgetStep::Watch | ForgetStep::Forget => {
                let long_ago = self.clock.long_ago();
                let passes = Cell::from_mut(&mut passes[..]).as_slice_of_cells();
                let run_phase = |index: usize| {
                    check()?;
                    passes[index].set(self.forget_step(from, cycle, phase, &keys[index], long_ago));
                    Ok(())
                };
                self.visit_with_hints(keys, latest, &run_phase).await?;
            }
        }
        Ok((0..).zip(passes).filter(|(_, passes)| *passes).map(|(index, _)| index).collect())
    }

    /// Calls `visit` with the index of each key, while its entry and its hints are cached. Keys whose hints must first
    /// be read from the disk come last.
    async fn visit_with_hints(
        self: &Rc<Self>,
        asked: &[ReapKey],
        latest: Instant,
        visit: &dyn Fn(usize) -> Result<(), ReplicaError>,
    ) -> Result<(), ReplicaError> {
        let keys = Vec::from_iter(asked.iter().map(|asked| asked.key.clone()));
        let lacking_hints = RefCell::new(Vec::new());
        let visit_or_defer = |index: usize| {
            if self.state.borrow().hints.is_at_hand(&keys[index]) {
                return visit(index);
            }
            lacking_hints.borrow_mut().push(index);
            Ok(())
        };
        self.visit_run(RecordKind::QuorumKey, &keys, Pacing::KeepUp(Some(latest)), &visit_or_defer).await?;
        for index in lacking_hints.take() {
            self.load_with_hints(&keys[index]).await?;
            visit(index)?;
        }
        Ok(())
    }

    /// Runs a GC phase for one key, whose entry and hints must be cached. The key passes only if this server has the
    /// same tombstone or nothing, and no hint.
    pub(crate) fn forget_step(
        &self,
        from: ServerIndex,
        cycle: u64,
        phase: ForgetStep,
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
        if !self.in_use.run_phase(from, cycle, phase, key) {
            return false;
        }
        if phase == ForgetStep::Forget && is_same {
            self.stage(state, key, &mut Entry::default());
        }
        true
    }
}
