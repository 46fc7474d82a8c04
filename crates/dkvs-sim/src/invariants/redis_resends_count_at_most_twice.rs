//! A write that its client sends again after each timeout counts once or twice, whichever front ends it reaches. The
//! equal writes of other clients all count, whether those close at once or time out.
//!
//! This is checked once the faults have ended. Excused are runs in which calls may fail even then.

use super::Findings;
use crate::checkers::cluster_time;
use crate::checkers::evidence::Evidence;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let history = evidence.history;
    let Some(resent) = history.registers.resent else { return };
    let has_stuck_registers = !history.registers.stuck.is_empty();
    if history.registers.is_scarce
        || has_stuck_registers
        || history.servers_change
        || cluster_time::was_far_ahead(history)
    {
        return;
    }
    findings.claim(resent.counts.iter().all(|count| (1..=2).contains(count)), || format!("{resent:?}"));
    findings
        .claim(resent.silent_count == resent.silent_writes, || format!("a silent write is lost: {resent:?}"));
}
