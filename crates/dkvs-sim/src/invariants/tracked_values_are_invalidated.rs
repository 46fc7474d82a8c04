//! Once the faults have healed, a client that tracks its keys caches no stale value, even if its connection has lasted
//! through them.
//!
//! Excused: scarce limits, and a bundle that has lost votes or has no majority of sound voters.

use super::Findings;
use crate::checkers::evidence::Evidence;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let registers = &evidence.history.registers;
    if registers.is_scarce || !registers.stuck.is_empty() || !registers.lost.is_empty() {
        return;
    }
    for value in &registers.cached {
        findings.claim(value.cached == value.stored, || format!("no invalidation has come for {value:?}"));
    }
}
