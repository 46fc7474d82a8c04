//! Once a snapshot has found a lease expired, no later one finds it. No clock excuses that.
//!
//! Not checked: that a lease ends at all.

use super::Findings;
use crate::checkers::bank::Bank;
use crate::checkers::evidence::Evidence;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let bank = Bank::of(evidence.history);
    for (read, snapshot) in bank.snapshots() {
        for lease in &snapshot.leases {
            let mut earlier = bank.snapshots_after(*lease).filter(|(other, _)| other.precedes(read));
            let expired = earlier.find(|(_, other)| !other.leases.contains(lease)).map(|(other, _)| other);
            findings.claim(expired.is_none(), || format!("{read:?} finds {lease} after {expired:?}"));
        }
    }
}
