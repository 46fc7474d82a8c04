//! The blocked clients of all front ends are served in the order of their arrival, and before the next command.
//!
//! Not checked: the time of the faults, and slow networks. There a writer rightly passes over an origin that is late.

use super::Findings;
use crate::checkers::evidence::Evidence;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    if let Some(line) = &evidence.history.registers.writers.line {
        let is_in_order = line.received.iter().copied().eq(0..line.received.len());
        findings.claim(is_in_order && line.left == 0, || format!("the push has ended in {line:?}"));
    }
}
