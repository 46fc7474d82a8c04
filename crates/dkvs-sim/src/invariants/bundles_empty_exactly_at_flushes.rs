//! An acknowledged flush ends the bank's [era](crate::history::bank), and nothing but a flush ends one.
//!
//! Only the receipts tell the era. `bundle_steps_are_atomic` checks that the other keys go with them.

use super::Findings;
use crate::checkers::bank::Bank;
use crate::checkers::evidence::Evidence;
use crate::history::redis::Call;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let bank = Bank::of(evidence.history);
    let flushes: Vec<_> = bank.flushes().collect();
    let eras = bank.eras();
    findings.claim(eras.len() <= flushes.len() + 1, || format!("the eras {eras:?} follow {flushes:?}"));
    // A snapshot without an era has found no receipts.
    let tells_era = |call: &&Call| call.era().is_some() || call.snapshot().is_some();
    for first in bank.calls.iter().filter(|call| call.era().is_some()) {
        for last in bank.calls.iter().filter(tells_era).filter(|last| first.precedes(last)) {
            if first.era() == last.era() {
                let flush = flushes.iter().find(|flush| first.precedes(flush) && flush.precedes(last));
                findings.claim(flush.is_none(), || format!("{last:?} sees {first:?} after {flush:?}"));
            } else {
                let has_cause = bank.may_flush_between(first, last);
                findings.claim(has_cause, || format!("nobody has flushed between {first:?} and {last:?}"));
            }
        }
    }
}
