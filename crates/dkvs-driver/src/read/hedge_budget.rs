//! Limits [hedged requests](super::hedging) to a share of all reads.

use std::sync::atomic::{AtomicUsize, Ordering};

/// At most one in this many reads may be hedged.
const READS_PER_HEDGE: usize = 20;

/// Hedges that can be saved up: enough for the reads under way when a server stalls.
const SAVED_MAX: usize = 256;

/// A token bucket: each read adds one token, and a hedge costs `READS_PER_HEDGE` tokens.
#[derive(Default)]
pub(crate) struct HedgeBudget(AtomicUsize);

impl HedgeBudget {
    pub(crate) fn earn(&self, reads: usize) {
        if self.0.load(Ordering::Relaxed) < SAVED_MAX * READS_PER_HEDGE {
            self.0.fetch_add(reads, Ordering::Relaxed);
        }
    }

    pub(crate) fn try_spend(&self) -> bool {
        let spend = |saved: usize| saved.checked_sub(READS_PER_HEDGE);
        self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, spend).is_ok()
    }
}
