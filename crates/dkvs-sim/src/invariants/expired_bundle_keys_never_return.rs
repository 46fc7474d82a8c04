//! Once a snapshot or a probe has found a lease expired, no later one finds it. No clock excuses that.
//!
//! Not checked: that a lease ends at all.

use super::Findings;
use crate::checkers::bank::Bank;
use crate::checkers::evidence::Evidence;
use crate::history::bank::{Step, Token};
use crate::history::redis::Call;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let bank = Bank::of(evidence.history);
    for read in &bank.calls {
        for lease in found_leases(read) {
            let expired = bank.calls.iter().find(|other| other.precedes(read) && has_missed(other, *lease));
            findings.claim(expired.is_none(), || format!("{read:?} finds {lease} after {expired:?}"));
        }
    }
}

fn found_leases(call: &Call) -> &[Token] {
    if let Some(Step::Probe(_)) = call.step() {
        return call.tokens().unwrap_or_default();
    }
    call.snapshot().map_or(&[], |snapshot| &snapshot.leases)
}

/// Whether an answered call has looked for a lease that was made before, and has not found it.
fn has_missed(call: &Call, lease: Token) -> bool {
    let has_looked =
        call.step() == Some(Step::Probe(lease)) || call.snapshot().is_some() && call.shows(lease);
    has_looked && !found_leases(call).contains(&lease)
}
