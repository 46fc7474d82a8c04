//! `EXEC` aborts only if the watched key may have been written after its `WATCH`. Writes of other keys, other watches
//! and failovers are no cause.
//!
//! A flush counts as a write of every key.

use super::Findings;
use crate::checkers::bank::{Bank, Guarded};
use crate::checkers::evidence::Evidence;
use crate::history::bank::Step;
use crate::history::redis::{Call, Outcome};

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let bank = Bank::of(evidence.history);
    for Guarded { key, watch, exec } in bank.guarded() {
        if exec.outcome == Outcome::Aborted {
            let has_cause = bank.may_flush_between(watch, exec)
                || bank.writes(key).any(|write| may_lie_between(&bank, write, watch, exec));
            findings.claim(has_cause, || format!("nobody has written between {watch:?} and {exec:?}"));
        }
    }
}

/// If the outcome of `write` is unknown, its receipt may still tell.
fn may_lie_between(bank: &Bank, write: &Call, watch: &Call, exec: &Call) -> bool {
    let is_ruled_out = write.step().and_then(Step::receipt).is_some_and(|receipt| {
        bank.snapshots().any(|(read, _)| {
            if read.shows(receipt) {
                read.precedes(watch)
            } else {
                exec.returned < read.called && !bank.may_flush_between(watch, read)
            }
        })
    });
    !is_ruled_out && !write.precedes(watch) && write.called <= exec.returned
}
