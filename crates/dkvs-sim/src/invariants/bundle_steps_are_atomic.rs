//! No snapshot of a bundle shows half a step. Its balances are those of its receipts, so their sum is 0. Each element
//! with a receipt is in one list and in one set, and there are no others.

use super::Findings;
use crate::checkers::bank::Bank;
use crate::checkers::evidence::Evidence;
use crate::history::bank::{Step, WIDTH};

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let bank = Bank::of(evidence.history);
    for (read, snapshot) in bank.snapshots() {
        let mut accounts = [0; WIDTH];
        let mut elements = Vec::new();
        for step in bank.seen_by(read) {
            if let Step::Transfer(amount, route) = step {
                accounts[route.from] -= amount.cast_signed();
                accounts[route.to] += amount.cast_signed();
            } else if let Step::Add(element, _) = step {
                elements.push(element);
            }
        }
        findings
            .claim(snapshot.accounts == accounts, || format!("the balances must be {accounts:?}: {read:?}"));
        elements.sort_unstable();
        for mut found in [snapshot.lists.concat(), snapshot.sets.concat()] {
            found.sort_unstable();
            findings.claim(found == elements, || format!("the elements must be {elements:?}: {read:?}"));
        }
    }
}
