//! A writer pops nothing for the blocked clients of an origin that has stopped calling, because it may be dead.

use super::Findings;
use crate::checkers::evidence::Evidence;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    if let Some(is_kept) = evidence.history.registers.writers.is_kept_from_silent_origin {
        findings.claim(is_kept, || "an element was popped for an origin that had long been silent".into());
    }
}
