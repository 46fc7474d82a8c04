//! An origin that outlives an outage gets the element that its writer has popped for it, although the writer has never
//! learned the outcome of that commit.
//!
//! Not checked: the pops among the random faults. A bundle closes the connection after an unknown outcome, which looks
//! like the death of its front end. `redis_queues_are_linearizable` checks those that are answered.

use super::Findings;
use crate::checkers::evidence::Evidence;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    if let Some(popped) = evidence.history.registers.writers.relayed_pop {
        findings.claim(popped.is_received != popped.is_left, || {
            format!("the job is lost or doubled: {popped:?}")
        });
    }
}
