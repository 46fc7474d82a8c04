//! Every call on a register ends by its deadline (G9), with the same allowance as other operations.
//!
//! Not checked: whether the call succeeds.

use super::Findings;
use super::operations_end_in_time::BOUND;
use crate::checkers::evidence::Evidence;
use crate::trace::micros;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let calls = &evidence.history.registers.calls;
    let end = calls.iter().map(|call| call.operation.returned).max().unwrap_or_default();
    for call in calls {
        let returned = if call.has_returned { call.operation.returned } else { end };
        let late = returned.saturating_sub(call.deadline + micros(BOUND));
        findings.claim(late == 0, || format!("{late} µs late: {call:?}"));
    }
}
