//! What the coordinator and the proposer of a run share: they divide its keys among the owners, and wait for all.

use std::collections::BTreeMap;
use std::time::Duration;

use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::Extension;
use tokio::time::Instant;

use super::deadline::CallDeadline;

/// A run waits for each owner that seems up. So one that has just stopped must not hold it up for longer than this.
const SILENCE_MAX: Duration = Duration::from_millis(500);

/// A busy owner gets up to `call_max` for its part of a run, while it shows signs of life.
pub(crate) fn call_deadline(call_max: Duration) -> CallDeadline {
    let now = Instant::now();
    CallDeadline {
        at: now + SILENCE_MAX,
        extension: Some(Extension { step: SILENCE_MAX, limit: now + call_max }),
    }
}

/// Takes the owners of each key. Returns the indices of the keys that each server other than `me` owns.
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
