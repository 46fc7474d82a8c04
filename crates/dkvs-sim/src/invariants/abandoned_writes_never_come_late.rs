//! A write that its client has given up at a paused or cut-off front end never takes effect after that client's later,
//! acknowledged write.
//!
//! Nothing excuses a violation. It is checked only for the clients of one long absence, because
//! a front end that is merely slow still runs the writes of closed connections.

use super::Findings;
use crate::checkers::evidence::Evidence;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    for client in &evidence.history.registers.failed_over {
        findings.claim(!client.is_abandoned_write_read, || format!("{client:?}"));
    }
}
