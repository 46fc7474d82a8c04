//! Shrinks the hints for a peer that is down, by dropping values that have become obsolete.
//!
//! A hint is stored at the coordinator of its put. If another server evicts or replaces the value, or it expires, the
//! hint would keep those bytes until that peer, the hint's *target*, is back. So a periodic pass merges this server's
//! own records into the hints.
//!
//! A pass reads all hints of its target. It is due when their size has doubled, or after a pause that grows with their
//! size.

use std::time::Duration;

use bytes::Bytes;
use dkvs_replica::ReplicaError;
use tokio::time::Instant;

use super::delivery::Courier;

const PAUSE_MIN: Duration = Duration::from_secs(5);

/// The average read rate of passes over hints that no longer grow.
const BYTES_PER_S: u64 = 1 << 20;

/// Hints with shorter values are skipped, because such values take less space than the rest of the hint.
const VALUE_LEN_MIN: usize = 64;

/// The schedule of one target's passes.
pub(super) struct Shrinking {
    last_pass: Instant,
    bytes_left: u64,
}

impl Shrinking {
    pub(super) fn new() -> Self {
        Self { last_pass: Instant::now(), bytes_left: 0 }
    }

    pub(super) fn is_due(&self, courier: Courier<'_>) -> bool {
        let bytes = courier.owners.replica.hints_for(courier.target).bytes;
        let has_doubled = bytes > BYTES_PER_S.max(2 * self.bytes_left);
        has_doubled || self.last_pass.elapsed() >= PAUSE_MIN.max(Duration::from_secs(bytes / BYTES_PER_S))
    }

    /// Shrinks all hints of the target. Stops early once `may_go` reports that they can be delivered.
    pub(super) async fn pass(&mut self, courier: Courier<'_>, may_go: impl Fn() -> bool) {
        let replica = &courier.owners.replica;
        let mut after = None;
        while !may_go() {
            let began = Instant::now();
            match shrink_page(courier, after.as_ref()).await {
                Ok(Some(last)) => after = Some(last),
                Ok(None) => break,
                Err(error) => {
                    tracing::debug!(%error, "cannot free the space of old values in hints now");
                    break;
                }
            }
            // `pieces` is the throttle of background work. It pauses here if clients need the time.
            replica.pieces.give_way(began).await;
        }
        *self = Self { last_pass: Instant::now(), bytes_left: replica.hints_for(courier.target).bytes };
    }
}

/// Shrinks one page of hints. Returns its last key, or `None` if no hints are left.
async fn shrink_page(courier: Courier<'_>, after: Option<&Bytes>) -> Result<Option<Bytes>, ReplicaError> {
    let replica = &courier.owners.replica;
    let page = replica.hints_after(courier.target, after).await?;
    let mut commit = 0;
    for (key, hint) in &page {
        if hint.as_ref().is_none_or(|hint| hint.record.value_len() < VALUE_LEN_MIN) {
            continue;
        }
        // A record that cannot be read must not hold up the hints after it.
        let Ok(own) = replica.fetch(key).await else { continue };
        if own.is_incomplete() {
            continue;
        }
        replica.load_hints(Some(courier.target), key).await?;
        commit = commit.max(replica.shrink_hint(courier.target, key, &own.entry().record)?);
    }
    replica.done(commit).await?;
    Ok(page.last().map(|(key, _)| key.clone()))
}
