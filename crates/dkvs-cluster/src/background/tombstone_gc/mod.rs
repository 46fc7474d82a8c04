//! Tombstone GC: removes a tombstone once it is proven that no older value of its key exists anywhere.
//!
//! If an older value outlives the tombstone, replication resurrects it. A grace period cannot rule that out, because a
//! copy, a hint or a message may be arbitrarily old. So the key's first owner leads a *cycle*, which collects a proof
//! from *all* servers of the ring. Each phase starts when every server has answered the previous one:
//!
//! ```text
//!   Watch     each server holds exactly this tombstone record or nothing, and no hint; it starts watching the key
//!   Fence     work started before this point may still carry an older value; later work cannot
//!   (pause)   the earlier work finishes, and its messages expire
//!   Confirm   each server has seen that work finish, and has synced its disk
//!   Confirm   a message that arrived before all had confirmed would have broken a watch by now
//!   (count)   every server records that all disks took part, for rollback detection
//!   Forget    each server removes the record if it is unchanged; the first owner goes last
//! ```
//! A *watch* is a server's mark on a key, unrelated to the watches of clients. Any other write to the key breaks the
//! watch, and drops the key from the cycle. The full argument is in docs/internals/decisions/0013.
//!
//! The pause lasts about a minute, so a cycle must take all keys deleted during the previous one, possibly millions.
//! They are pipelined in [`batches`]: the first batch's pause runs while later batches are being watched. In a large
//! cluster, [time slots](crate::shared::gc_schedule) make cycles rarer and larger.
//!
//! Invariants:
//! - A proof stays true: once no older value exists, none can appear. So a cycle may stop at any point, and the last
//!   phase may run late or twice.
//! - A key that is written meanwhile has a different record, and keeps it.
//!
//! Nothing is collected while a server is down. Initial keys, which the server's command line gives, are never
//! collected, as a restart would restore them.

mod batches;

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::limits::KEY_LEN_MAX;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_core::tombstone_gc::{ForgetStep, WATCHES_MAX};
use dkvs_metrics::memory::{self, Share};
use dkvs_net::Lease;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::reap::ReapKey;
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_replica::membership::Views;
use dkvs_replica::{ReplicaError, WriteOptions};
use dkvs_storage::StoreError;
use futures::stream::{self, StreamExt, TryStreamExt};
use tokio::time::{Instant, sleep, sleep_until};

use self::batches::{PackedKeys, TombstoneScan, key_bytes};
use crate::membership::rollback_detection;
use crate::shared::gc_schedule::{CALLS_AT_ONCE, GcSchedule};
use crate::shared::owners::Owners;
use crate::shared::peers::another_question;

/// Concurrent batches overlap their waits for disks and peers.
const BATCHES_IN_FLIGHT: usize = 4;

/// The memory for a cycle's keys on a machine with ample memory. The rest of tombstone GC's memory share is for the
/// watches.
const CYCLE_BYTES_MAX: usize = 512 << 20;

/// Every release can watch at least this many keys, or key bytes, per cycle. Beyond that, a server that refuses a whole
/// batch is assumed to be full.
const WATCHED_KEYS_MIN: usize = 16_384;
const WATCHED_BYTES_MIN: usize = (1 << 20) - KEY_LEN_MAX;

/// A phase is retried while the server is up, so that one slow reply does not waste a cycle.
const PHASE_TRIES: u32 = 5;
const PHASE_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// For each key of a batch, whether it has passed a phase on one server.
type Passed = Vec<bool>;

/// Why a cycle stopped early. Its remaining tombstones stay.
#[derive(Debug, thiserror::Error)]
enum GcHalt {
    #[error("server {0} does not answer: {1:?}")]
    NotAnswered(ServerIndex, OwnerAnswer),
    #[error("this server: {0}")]
    Local(#[from] ReplicaError),
}

impl From<StoreError> for GcHalt {
    fn from(error: StoreError) -> Self {
        Self::Local(error.into())
    }
}

/// Collects the tombstones of the keys whose first owner is this server, until dropped.
pub(crate) async fn run(
    owners: Rc<Owners>,
    views: Rc<Views>,
    interval: Duration,
    message_life: Duration,
    mut number: u64,
) {
    if interval.is_zero() {
        return;
    }
    let mut after = None;
    let mut schedule = GcSchedule::default();
    let mut is_behind = false;
    loop {
        // A full cycle has left tombstones behind, so the next one waits for neither the interval nor a time slot.
        let is_due = is_behind || {
            sleep(interval).await;
            schedule.next_interval(&owners.peers)
        };
        let keys_min = if std::mem::take(&mut is_behind) { 1 } else { schedule.keys_min(&owners.peers) };
        owners.replica.in_use().expire();
        let are_all_up = || owners.peers.others().all(|server| owners.peers.is_up(server));
        if !is_due || !are_all_up() || !has_tombstones(&owners, keys_min).await {
            continue;
        }
        number = number.wrapping_add(1);
        let cycle = GcCycle { owners: &owners, views: &views, message_life, number };
        match cycle.run(&mut after).await {
            Ok(was_full) => {
                is_behind = was_full;
                schedule.note_cycle(&owners.peers);
            }
            Err(halt) => tracing::debug!(%halt, "cannot remove deleted keys now"),
        }
    }
}

/// Whether a cycle is worthwhile: this server is the first owner of at least `keys_min` tombstones, or of a whole
/// batch. In a small cluster the answer is always yes, without a scan.
async fn has_tombstones(owners: &Owners, keys_min: usize) -> bool {
    if !owners.peers.is_large() {
        return true;
    }
    let mut scan = TombstoneScan::starting_after(None);
    scan.next(owners).await.is_ok_and(|batch| batch.len() >= keys_min || !scan.is_over())
}

struct GcCycle<'a> {
    owners: &'a Rc<Owners>,
    views: &'a Views,
    message_life: Duration,
    number: u64,
}

impl GcCycle<'_> {
    /// Starts at the cursor `after`, and advances it. Returns whether the cycle filled up before the scan ended.
    async fn run(&self, after: &mut Option<Bytes>) -> Result<bool, GcHalt> {
        let me = self.owners.peers.me;
        let others: Vec<ServerIndex> = self.owners.peers.others().collect();
        let everybody = [&[me][..], &others].concat();
        let (fenced, is_full) = self.fence_all(&everybody, after).await?;
        let confirm = async |(fenced_at, keys): (Instant, PackedKeys)| {
            // `message_life` is the longest time for which a message stays valid. The extra eighth lets work in flight
            // finish. Keys with slower work wait for another cycle.
            sleep_until(fenced_at + self.message_life + self.message_life / 8).await;
            let mut keys = keys.unpack();
            // Confirm runs twice, because an older value may reach a server after that server has confirmed, but before
            // all have.
            for phase in [ForgetStep::Confirm, ForgetStep::Confirm] {
                keys = self.pass(phase, &everybody, keys).await?;
            }
            Ok::<_, GcHalt>(PackedKeys::new(&keys))
        };
        let mut confirmed: Vec<_> =
            stream::iter(fenced).map(confirm).buffered(self.batches_in_flight()).try_collect().await?;
        confirmed.retain(|keys| keys.byte_len() > 0);
        if confirmed.is_empty() {
            return Ok(false);
        }
        // Record the cycle before any tombstone is removed, so that a server restored from a backup with the older
        // values is detected at startup.
        let counted = rollback_detection::count_all(self.owners, self.views).await;
        counted.map_err(|(server, reason)| GcHalt::NotAnswered(server, reason))?;
        // This server forgets each batch right after its peers. Otherwise anti-entropy would copy the tombstones back.
        let forget = async |keys: PackedKeys| {
            let mut forgotten = 0;
            for keys in self.chunks_of(keys.unpack()) {
                let keys = self.pass(ForgetStep::Forget, &others, keys).await?;
                forgotten += self.pass(ForgetStep::Forget, &[me], keys).await?.len();
            }
            Ok::<_, GcHalt>(forgotten)
        };
        let forgotten = stream::iter(confirmed).map(forget).buffer_unordered(self.batches_in_flight());
        let keys: usize = forgotten.try_collect::<Vec<_>>().await?.into_iter().sum();
        tracing::debug!(keys, "deleted keys removed");
        Ok(is_full)
    }

    /// Runs `Watch` and `Fence` until the tombstones run out or the cycle is full. Returns the batches with their fence
    /// times, and whether the cycle is full.
    async fn fence_all(
        &self,
        everybody: &[ServerIndex],
        after: &mut Option<Bytes>,
    ) -> Result<(Vec<(Instant, PackedKeys)>, bool), GcHalt> {
        let scan = TombstoneScan::starting_after(after.clone());
        let batches = stream::try_unfold(scan, async |mut scan| {
            let keys = scan.next(self.owners).await?;
            if keys.is_empty() {
                return Ok(None);
            }
            Ok::<_, GcHalt>(Some(((keys, scan.position()), scan)))
        });
        let fence = async |(keys, end): (Vec<ReapKey>, Option<Bytes>)| {
            let asked = (keys.len(), key_bytes(&keys));
            let mut watched = Vec::new();
            for keys in self.chunks_of(keys) {
                watched.extend(self.pass(ForgetStep::Watch, everybody, keys).await?);
            }
            let keys = self.pass(ForgetStep::Fence, everybody, watched).await?;
            Ok((asked, keys, Instant::now(), end))
        };
        let mut batches = pin!(batches.map_ok(fence).try_buffered(self.batches_in_flight()));
        // Every server leads a cycle, and all those cycles share the watch limit.
        let keys_max = memory::scaled(WATCHES_MAX, Share::TombstoneGc) / everybody.len();
        let bytes_max = memory::scaled(CYCLE_BYTES_MAX, Share::TombstoneGc);
        let mut fenced = Vec::new();
        let mut fenced_keys = 0;
        let mut fenced_bytes = 0;
        let mut asked_keys = 0;
        let mut asked_bytes = 0;
        while let Some(((batch_len, batch_bytes), keys, fenced_at, end)) = batches.try_next().await? {
            // A whole batch has failed, late in the cycle. A server probably has no watches left, so the next cycle
            // starts at this batch.
            if keys.is_empty()
                && fenced_keys > 0
                && (asked_keys >= WATCHED_KEYS_MIN || asked_bytes >= WATCHED_BYTES_MIN)
            {
                return Ok((fenced, true));
            }
            asked_keys += batch_len;
            asked_bytes += batch_bytes;
            *after = end;
            if !keys.is_empty() {
                let packed = PackedKeys::new(&keys);
                fenced_keys += keys.len();
                fenced_bytes += packed.byte_len();
                fenced.push((fenced_at, packed));
            }
            if fenced_keys >= keys_max || fenced_bytes >= bytes_max {
                return Ok((fenced, true));
            }
        }
        *after = None;
        Ok((fenced, false))
    }

    /// How many batches run concurrently. Under a light client load, each server's throttle (`pieces`) runs batches one
    /// at a time. More batches would then only pile up, until the throttle lets them all run at once.
    fn batches_in_flight(&self) -> usize {
        if self.owners.replica.pieces.has_light_load() { BATCHES_IN_FLIGHT / 2 } else { BATCHES_IN_FLIGHT }
    }

    /// Splits a batch into chunks for a phase that reads records, if background work is currently slowing clients down.
    /// A server has to answer each message promptly, so it can throttle the work only if the messages are short.
    fn chunks_of(&self, keys: Vec<ReapKey>) -> Vec<Vec<ReapKey>> {
        if !self.owners.replica.pieces.is_slowed_down() {
            return vec![keys];
        }
        keys.chunks(self.owners.replica.pieces.bulk_len()).map(<[_]>::to_vec).collect()
    }

    /// Runs one phase on `servers`. Returns the keys that pass on all of them.
    async fn pass(
        &self,
        phase: ForgetStep,
        servers: &[ServerIndex],
        keys: Vec<ReapKey>,
    ) -> Result<Vec<ReapKey>, GcHalt> {
        if keys.is_empty() {
            return Ok(keys);
        }
        let asks = stream::iter(servers).map(|&server| self.ask_with_retries(server, phase, &keys));
        let answers: Vec<Passed> = asks.buffered(CALLS_AT_ONCE).try_collect().await?;
        if phase == ForgetStep::Watch {
            self.update_extra_copies(&keys, servers.iter().copied().zip(&answers)).await;
        }
        let at_all = |(index, _): &(usize, ReapKey)| answers.iter().all(|passed| passed[*index]);
        Ok(keys.into_iter().enumerate().filter(at_all).map(|(_, key)| key).collect())
    }

    /// Sends tombstones to non-owners that failed `Watch`. They may hold a stale copy from a request with a larger N,
    /// or from before a membership change. Anti-entropy does not cover such copies.
    async fn update_extra_copies(
        &self,
        keys: &[ReapKey],
        answers: impl Iterator<Item = (ServerIndex, &Passed)>,
    ) {
        let Owners { peers, replica, .. } = &**self.owners;
        for (server, passed) in answers {
            let refused = keys.iter().zip(passed).filter(|(_, has_passed)| !**has_passed);
            for (ReapKey { key, hash }, _) in
                refused.filter(|(asked, _)| !peers.ring.owns(server, &asked.key))
            {
                let Ok(stored) = replica.fetch(key).await else { continue };
                if stored.fingerprint() != *hash {
                    continue;
                }
                // `copies` is the N that is stored with the record. A server that is not an owner reads 0 as unknown,
                // and infers an N that includes itself. From 1 it infers nothing, so its cleanup of copies that it does
                // not own may remove this one.
                let options = WriteOptions { copies: 1, ..WriteOptions::BACKGROUND };
                let deadline = Instant::now() + self.message_life / 8;
                let merging =
                    self.owners.merge(server, key.clone(), stored.record_bytes(), options, deadline);
                if let Err(reason) = merging.await {
                    tracing::debug!(?server, ?reason, "an extra copy stays old for now");
                }
            }
        }
    }

    /// Retries a phase while the server is merely slow. Phases are idempotent.
    async fn ask_with_retries(
        &self,
        server: ServerIndex,
        phase: ForgetStep,
        keys: &[ReapKey],
    ) -> Result<Passed, GcHalt> {
        for _ in 1..PHASE_TRIES {
            match self.ask(server, phase, keys).await {
                Err(GcHalt::Local(ReplicaError::Refused(Refusal::Overloaded))) => {}
                Err(GcHalt::NotAnswered(..)) if self.owners.peers.is_up(server) => {}
                answer => return answer,
            }
            sleep(PHASE_RETRY_PAUSE).await;
        }
        self.ask(server, phase, keys).await
    }

    /// Runs one phase on one server.
    async fn ask(&self, server: ServerIndex, phase: ForgetStep, keys: &[ReapKey]) -> Result<Passed, GcHalt> {
        let cycle = self.number;
        let indices = if server == self.owners.peers.me {
            run_phase(self.owners, server, cycle, phase, keys, &Lease::unlimited()).await?
        } else {
            let halt = |(server, reason)| GcHalt::NotAnswered(server, reason);
            let ask = Ask::Reap { cycle, step: phase, keys: keys.to_vec() };
            let answer = rollback_detection::ask(self.owners, server, ask).await.map_err(halt)?;
            let ReplicaAnswer::Reap(indices) = answer else { return Err(halt((server, another_question()))) };
            indices
        };
        let mut passed = vec![false; keys.len()];
        for index in indices {
            // The index comes from the peer, so it may be out of range.
            if let Some(has_passed) = passed.get_mut(index as usize) {
                *has_passed = true;
            }
        }
        Ok(passed)
    }
}

/// Runs a phase of the cycle that `from` leads on the local replica. Returns the indices of the keys that pass, after
/// pending writes are committed and, for `Confirm`, synced.
pub(crate) async fn run_phase(
    owners: &Owners,
    from: ServerIndex,
    cycle: u64,
    phase: ForgetStep,
    keys: &[ReapKey],
    lease: &Lease,
) -> Result<Vec<u32>, ReplicaError> {
    let Owners { peers, replica, .. } = owners;
    let check = || {
        peers.check()?;
        if lease.holds() { Ok(()) } else { Err(ReplicaError::Refused(Refusal::Overloaded)) }
    };
    let passed = replica.gc_step(from, cycle, phase, keys, check).await?;
    replica.all_done(phase == ForgetStep::Confirm).await?;
    Ok(passed)
}
