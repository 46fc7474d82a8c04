//! A snapshot that has the receipt of a lease has its key too, until its time to live has passed since it was sent.
//!
//! Excused: as much of that time as [`cluster_time::shortening_ms`] allows, and all of it in a cache.

use super::Findings;
use crate::checkers::bank::Bank;
use crate::checkers::cluster_time;
use crate::checkers::evidence::Evidence;
use crate::history::bank::Step;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    if evidence.history.registers.has_evicting_bundle {
        return;
    }
    let bank = Bank::of(evidence.history);
    for (lease, step) in bank.changes() {
        let Step::Lease(token, ttl_ms) = step else { continue };
        for (read, snapshot) in bank.snapshots_after(token) {
            let lasts_ms =
                ttl_ms.saturating_sub(cluster_time::shortening_ms(evidence.history, read.returned));
            if read.returned < lease.called + lasts_ms * 1_000 {
                findings.claim(snapshot.leases.contains(&token), || format!("{read:?} misses {lease:?}"));
            }
        }
    }
}
