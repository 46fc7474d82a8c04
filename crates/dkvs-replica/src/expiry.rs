//! Frees the space of expired values, and lets tombstone GC collect their keys.
//!
//! Readers hide a value once it expires. Its bytes stay until it has expired on every server within the allowed clock
//! skew. This task then finds it in the expiry index (`disk::expiry`). Dropping is irreversible and spreads to the
//! other replicas, so the clock of a peer, the *witness*, must agree first.
//!
//! Values that expire together have the same order in the index as on disk, so they are processed as a run, with one
//! scan instead of a lookup each (`replica::runs`). The task keeps up with clients' writes (`replica::keep_up`). A
//! backlog is processed only as fast as client latency allows.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_storage::{Keyspace, ScanLimit};
use futures::future::try_join_all;
use tokio::time::sleep;

use crate::disk::expiry::{Expiring, start_of};
use crate::disk::scan;
use crate::kind::RecordKind;
use crate::replica::runs::visit::Pacing;
use crate::replica::{Replica, ReplicaError};
use crate::throttle::PIECE_LEN;

const TICK: Duration = Duration::from_secs(1);

const PAGE: ScanLimit = ScanLimit { entries_max: 4_096, bytes_max: 256 << 10 };

/// Bytes of records loaded per chunk, unless a single record is larger.
const PIECE_BYTES_MAX: usize = 4 << 20;

/// The minimum record length at which the expired parts of a key that merges are removed. Shorter records are not worth
/// a write of their own, and wait for tombstone GC.
const REMOVED_LEN_MIN: usize = 1 << 10;

/// Drops expired values, until this future is dropped. `witness` asks a peer for its time. `remove_parts` is called for
/// each long, expired key that merges, because no server may drop the bytes of such a key on its own.
///
/// Each owner drops its own copy, so a key is counted as expired only where `is_first_owner` holds.
pub async fn run<F: Future<Output = Option<WallMs>>>(
    replica: Rc<Replica>,
    witness: impl Fn() -> F,
    remove_parts: impl AsyncFn(&Bytes),
    is_first_owner: impl Fn(&[u8]) -> bool,
) {
    let clock = &replica.clock;
    // An earlier instance of this task may have been cancelled while `next_expiry` was too high.
    replica.note_expiry(0);
    // Discard the last confirmed time, because on the previous ring this server may have been its own witness.
    clock.witness(0);
    let mut is_next_known = false;
    loop {
        sleep(TICK).await;
        if replica.next_expiry.get() >= clock.long_ago() {
            continue;
        }
        // The first pass only looks up the next expiry in the index, so it needs no witness.
        if std::mem::replace(&mut is_next_known, true)
            && let Some(time) = witness().await
        {
            clock.witness(time);
        }
        let long_ago = clock.surely_long_ago();
        // Reset `next_expiry`. Commits that end from now on lower it again.
        let from = replica.next_expiry.replace(WallMs::MAX);
        let dropped = drop_values(&replica, from, long_ago, &remove_parts, &is_first_owner).await;
        replica.note_expiry(dropped.unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot free the space of expired values now");
            from
        }));
    }
}

/// Drops the values whose expiry is at or after `from` and before `until`. Returns the time of the next expiry.
async fn drop_values(
    replica: &Rc<Replica>,
    from: WallMs,
    until: WallMs,
    remove_parts: &impl AsyncFn(&Bytes),
    is_first_owner: &impl Fn(&[u8]) -> bool,
) -> Result<WallMs, ReplicaError> {
    let mut after = start_of(from);
    loop {
        let start = after.clone();
        let page = replica
            .read(move |contents| scan::page(contents, Keyspace::Expiries, Some(&start), PAGE))
            .await?;
        let Some(last) = page.last() else {
            // The scrub finds the values beyond a corrupt part of the index.
            return Ok(WallMs::MAX);
        };
        after = last.clone();
        let entries: Vec<_> = page.entries.into_iter().filter_map(Expiring::read).collect();
        let (mut due, later) = entries.split_at(entries.partition_point(|entry| entry.time < until));
        while !due.is_empty() {
            let piece;
            (piece, due) = due.split_at(piece_len(due));
            let remove_long_parts = async |entry: &&Expiring| {
                if !replica.fetch(&entry.key).await?.entry().record.parts().is_empty() {
                    remove_parts(&entry.key).await;
                }
                Ok::<_, ReplicaError>(())
            };
            let long = Vec::from_iter(piece.iter().filter(|entry| entry.len >= REMOVED_LEN_MIN));
            for entries in long.chunks(PIECE_LEN) {
                replica
                    .keep_up(entries.len(), None, try_join_all(entries.iter().map(&remove_long_parts)))
                    .await?;
            }
            let keys = Vec::from_iter(piece.iter().map(|entry| entry.key.clone()));
            let drop_one = |index: usize| {
                if replica.expire(&piece[index])? && is_first_owner(&keys[index]) {
                    replica.count_expired_key();
                }
                Ok(())
            };
            replica.visit_run(RecordKind::QuorumKey, &keys, Pacing::KeepUp(None), &drop_one).await?;
            replica.all_done(false).await?;
        }
        if let Some(next) = later.first() {
            return Ok(next.time);
        }
    }
}

/// How many of these entries fit in a chunk: at least one.
fn piece_len(entries: &[Expiring]) -> usize {
    let mut len = 0;
    let fits = |entry: &&Expiring| {
        len += entry.len;
        len <= PIECE_BYTES_MAX
    };
    entries.iter().take_while(fits).count().max(1)
}
