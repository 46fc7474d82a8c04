//! Some time after the faults, every call on a register gets an answer about the register.
//!
//! Excused: runs with small limits, and registers without a majority of sound voters. A change may also end as unknown
//! if it counts as repeated and the register's list may not reach back to it: it has an id, the servers change, or a
//! wrong clock has put versions ahead of the time.
//!
//! Not checked: calls after the cure, which may empty a disk. The auditor repeats those until they succeed.

use super::Findings;
use crate::checkers::cluster_time;
use crate::checkers::evidence::Evidence;
use crate::checkers::registers::Outcome;
use crate::history::SETTLE;
use crate::trace::micros;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let (history, registers) = (evidence.history, &evidence.history.registers);
    if registers.is_scarce {
        return; // Calls may then fail without any fault.
    }
    let Some(healed) = history.healed else { return };
    let during_faults = registers.calls.iter().filter(|call| call.operation.called <= healed);
    let settled = during_faults.map(|call| call.operation.returned).fold(healed, u64::max) + micros(SETTLE);
    let was_ahead = cluster_time::was_far_ahead(history);
    for call in &registers.calls {
        let operation = &call.operation;
        if (settled..history.quiet_at).contains(&operation.called) && !registers.stuck.contains(&call.name) {
            let may_be_unknown = operation.id.is_some() || history.servers_change || was_ahead;
            let is_excused = operation.outcome == Outcome::Unknown && may_be_unknown;
            findings.claim(call.error.is_none() || is_excused, || format!("healed at {healed}: {call:?}"));
        }
    }
}
