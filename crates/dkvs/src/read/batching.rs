//! What a client has learned about its batches of gets.

use std::sync::atomic::{AtomicUsize, Ordering};

use dkvs_metrics::LenEstimate;
use dkvs_proto::limits::COPIES_LEN_MAX;

/// A longer key is read alone.
pub(crate) const BATCH_KEY_LEN_MAX: usize = 200;

/// After a batch that was mostly in vain, this many gets go alone for each key that was left out.
const PAUSE_PER_MISS: usize = 64;

pub(crate) struct Batching {
    pub(super) copy_len: LenEstimate,
    /// Gets that go alone before the next batch is tried.
    pause: AtomicUsize,
}

impl Batching {
    pub(crate) fn new() -> Self {
        Self { copy_len: LenEstimate::new(COPIES_LEN_MAX), pause: AtomicUsize::new(0) }
    }

    /// Learns that owners have left out `missed` of the keys of a batch. Each miss costs a second round trip.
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
