//! After healing, all owners of a register hold the same ballot, or none, and no copy is damaged (G8).
//!
//! Anti-entropy must get there with nobody reading. Without it, the changes of the auditor must reach all owners.

use super::Findings;
use crate::checkers::evidence::Evidence;
use crate::history::registers::{Census, Copies, Held};

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    findings.claim_of_registers(evidence, holds);
}

pub(super) fn holds(census: &Census, copies: &Copies) -> bool {
    let mut held = copies.owners.iter().map(|owner| copies.held.get(owner));
    let first = held.clone().next().flatten();
    !census.is_repaired || held.all(|copy| copy == first && copy != Some(&Held::Damaged))
}
