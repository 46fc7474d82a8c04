//! A get finds no value whose expiry all clocks had passed by more than [`GRACE_MS`] at its call.
//!
//! Not checked: what changes find, since their answers tell no expiry.

use super::Findings;
use crate::checkers::cluster_time::{self, GRACE_MS};
use crate::checkers::evidence::Evidence;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    for call in &evidence.history.registers.calls {
        let Some(expires) = call.expires else { continue };
        let earliest = cluster_time::passed(evidence.history, call.operation.called, call.operation.returned);
        findings.claim(earliest <= expires.saturating_add(GRACE_MS), || {
            format!("{earliest} had passed, but the value was found: {call:?}")
        });
    }
}
