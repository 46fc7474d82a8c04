//! `EXEC` does not run if the watched key was written after its `WATCH`, even if the key is absent at both moments.

use super::Findings;
use crate::checkers::bank::{Bank, Guarded};
use crate::checkers::evidence::Evidence;
use crate::history::redis::Call;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let bank = Bank::of(evidence.history);
    for Guarded { key, watch, exec } in bank.guarded() {
        let Some(exec_place) = receipt_place(exec) else { continue };
        let is_before_exec = |write: &Call| {
            let has_earlier_receipt = receipt_place(write).is_some_and(|place| place < exec_place);
            write.precedes(exec) || write.era() == exec.era() && has_earlier_receipt
        };
        let missed = bank.writes(key).find(|write| watch.precedes(write) && is_before_exec(write));
        findings.claim(missed.is_none(), || format!("{exec:?} has run after {watch:?} and {missed:?}"));
    }
}

fn receipt_place(call: &Call) -> Option<usize> {
    call.answer()?.len
}
