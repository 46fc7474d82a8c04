//! Paces expiry and tombstone GC, which must keep up with the writes that cause them.
//!
//! Each write of a tombstone, or of a value that expires, earns *credit* for more units of work than its cleanup will
//! need. Work that has credit runs at once. The rest is a backlog, and is [throttled](crate::throttle) like all
//! background work.

use std::cell::Cell;

use dkvs_core::causal::entry::Entry;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::Replica;

/// The units of work that a write earns for each server of the ring, since a server takes part in the GC of all
/// tombstones. A tombstone costs five units, one for each phase of GC. The scan by the server that leads the GC costs
/// one more, and so does an expiry. A register costs as many. The rest is a margin.
const UNITS_PER_WRITE: usize = 16;

/// The most credit that can be saved up, in units of work.
const CREDIT_MAX: usize = 8_192;

/// The units of work that may run without throttling.
#[derive(Debug)]
pub(super) struct Credit {
    units: Cell<usize>,
    units_per_write: usize,
}

impl Credit {
    pub(super) fn new(servers: usize) -> Self {
        Self { units: Cell::new(0), units_per_write: UNITS_PER_WRITE * servers }
    }

    /// Credits a put or a merge. The writes of expiry and of the scrub earn nothing, or a backlog would pay for itself.
    pub(super) fn earn_for(&self, written: &Entry) {
        if written.record.has_expiry() || written.is_deleted() {
            self.earn();
        }
    }

    /// Credits a client's write of a tombstone, or of a value that expires.
    pub(super) fn earn(&self) {
        self.units.set((self.units.get() + self.units_per_write).min(CREDIT_MAX));
    }

    /// Spends credit. Returns false, and spends nothing, if there is too little.
    fn pay(&self, units: usize) -> bool {
        let Some(left) = self.units.get().checked_sub(units) else { return false };
        self.units.set(left);
        true
    }
}

impl Replica {
    /// Runs some units of work, after yielding to other tasks. Without credit the work is throttled, but begins no
    /// later than `latest`.
    pub(crate) async fn keep_up<A>(
        &self,
        units: usize,
        latest: Option<Instant>,
        work: impl Future<Output = A>,
    ) -> A {
        if !self.pieces.has_clients() || self.credit.pay(units) {
            yield_now().await;
            return work.await;
        }
        match latest {
            Some(latest) => self.pieces.next_by(latest, work).await,
            None => self.pieces.next(work).await,
        }
    }
}
