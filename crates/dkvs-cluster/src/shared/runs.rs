//! Helpers for the runs that the coordinator and the proposer write. Both divide a run's keys among the owners, and
//! wait for all of them.

use std::collections::BTreeMap;
use std::time::Duration;

use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::Extension;
use tokio::time::Instant;

use super::deadline::CallDeadline;

/// A run waits for every owner that seems up. This limits the delay that an owner causes if it has just stopped.
const SILENCE_MAX: Duration = Duration::from_millis(500);

/// The deadline for an owner's part of a run. A busy owner gets up to `call_max`, as long as it shows signs of life.
pub(crate) fn call_deadline(call_max: Duration) -> CallDeadline {
    let now = Instant::now();
    CallDeadline {
        at: now + SILENCE_MAX,
        extension: Some(Extension { step: SILENCE_MAX, limit: now + call_max }),
    }
}

/// Groups a run's keys by owner. Given the owners of each key, returns the indices of the keys that each server other
/// than `me` owns.
pub(crate) fn shares<'a>(
    owners: impl Iterator<Item = &'a [ServerIndex]>,
    me: ServerIndex,
) -> BTreeMap<ServerIndex, Vec<usize>> {
    let mut shares = BTreeMap::<_, Vec<_>>::new();
    for (index, owners) in owners.enumerate() {
        for &owner in owners.iter().filter(|&&owner| owner != me) {
            shares.entry(owner).or_default().push(index);
        }
    }
    shares
}
