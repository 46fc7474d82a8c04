//! Decides whether batching gets pays, from how many keys the owners have left out of recent batches.

use std::sync::atomic::{AtomicUsize, Ordering};

use dkvs_metrics::LenEstimate;
use dkvs_proto::limits::COPIES_LEN_MAX;

/// The longest key that may join a batch. A longer key is read alone.
pub(crate) const BATCH_KEY_LEN_MAX: usize = 200;

/// If owners leave out more than a quarter of a batch's keys, which are long or not in their caches, this many gets are
/// sent alone for each key that was left out.
const PAUSE_PER_MISS: usize = 64;

pub(crate) struct Batching {
    pub(super) copy_len: LenEstimate,
    /// How many more gets are sent alone before batching resumes.
    pause: AtomicUsize,
}

impl Batching {
    pub(crate) fn new() -> Self {
        Self { copy_len: LenEstimate::new(COPIES_LEN_MAX), pause: AtomicUsize::new(0) }
    }

    /// Records that owners have left out `missed` of the `keys` of a batch. Each miss costs a second round trip.
    pub(crate) fn learn_misses(&self, missed: usize, keys: usize) {
        if 4 * missed > keys {
            self.pause.store(missed * PAUSE_PER_MISS, Ordering::Relaxed);
        }
    }

    /// Whether the next get should join a batch.
    pub(crate) fn pays(&self) -> bool {
        self.pause.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_err()
    }
}
