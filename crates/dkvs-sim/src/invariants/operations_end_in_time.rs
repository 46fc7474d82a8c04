//! Every operation ends by its deadline (G9), whatever is broken.
//!
//! It may return up to [`BOUND`] later. An operation without a return is late if the run continued for longer
//! than that.
//!
//! Not checked: whether the operation succeeds.

use std::time::Duration;

use super::Findings;
use crate::checkers::evidence::{Evidence, in_words};
use crate::history::{Micros, Operation};

/// The time that a client needs to notice its deadline and return.
pub(super) const BOUND: Duration = Duration::from_millis(50);

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let operations = &evidence.history.operations;
    let last = operations.iter().map(|op| op.returned.unwrap_or(op.called)).max().unwrap_or_default();
    let end = last.max(evidence.history.healed.unwrap_or_default());
    for op in operations {
        let late = op.returned.unwrap_or(end).saturating_sub(latest(op));
        findings.claim(late == 0, || {
            format!("{} was to end by {} µs and was {late} µs late", in_words(op), latest(op))
        });
    }
}

fn latest(op: &Operation) -> Micros {
    op.deadline.saturating_add(Micros::try_from(BOUND.as_micros()).unwrap_or(Micros::MAX))
}
