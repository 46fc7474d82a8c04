//! A `BLMOVE` does not time out beside an element that has lain in its source for some time after the faults. That
//! holds even if it began to wait during them.
//!
//! Excused: scarce limits, and a bundle without a majority of sound voters.

use super::Findings;
use crate::checkers::bank::Bank;
use crate::checkers::evidence::Evidence;
use crate::history::bank::{AWAIT_TIMEOUT, INBOX, Step, Token};
use crate::history::redis::Call;
use crate::history::{History, Micros, SETTLE};
use crate::trace::micros;

/// Time for a front end to learn of an element, on the slowest network.
const WAKE_MAX: Micros = 5_000_000;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let bank = Bank::of(evidence.history);
    for wait in bank.calls.iter().filter(|call| call.step() == Some(Step::Await)) {
        for (add, step) in bank.changes() {
            let Step::Add(element, INBOX) = step else { continue };
            if must_wake(evidence.history, add, wait) {
                let has_slept = !wait.is_granted() && has_stayed(&bank, element, add, wait);
                findings.claim(!has_slept, || format!("{wait:?} has slept through {add:?}"));
            }
        }
    }
}

/// Whether both calls were answered, and the front end of `wait` had the time to learn of `add` before the timeout.
pub(super) fn must_wake(history: &History, add: &Call, wait: &Call) -> bool {
    let registers = &history.registers;
    let Some(healed) = history.healed else { return false };
    let is_excused = registers.is_scarce || registers.stuck.contains(&wait.name.register());
    let due = add.returned.max(healed + micros(SETTLE)) + WAKE_MAX;
    !is_excused && add.answer().is_some() && wait.answer().is_some() && due < wait.called + AWAIT_TIMEOUT
}

/// Whether an element was in the inbox all the time from `add` to the end of `wait`.
fn has_stayed(bank: &Bank, element: Token, add: &Call, wait: &Call) -> bool {
    let may_have_come_back = bank.changes().any(|(call, step)| {
        step.list_route().is_some_and(|route| route.to == INBOX)
            && call.returned >= add.called
            && call.tokens().is_none_or(|moved| moved == [element])
    });
    !may_have_come_back
        && bank
            .snapshots()
            .any(|(read, snapshot)| wait.returned <= read.called && snapshot.lists[INBOX].contains(&element))
}
