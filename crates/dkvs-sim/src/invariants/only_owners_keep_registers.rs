//! In the end, a member that does not own a register holds no copy of it. If a former owner kept one and became
//! an owner again, it could bring a deleted value back.
//!
//! Not checked: a corrupt copy. Its server may be unable to tell its name, and never votes with it.

use super::Findings;
use crate::checkers::evidence::Evidence;
use crate::history::registers::{Census, Copies, Held};

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    findings.claim_of_registers(evidence, holds);
}

pub(super) fn holds(_: &Census, copies: &Copies) -> bool {
    copies.held.iter().all(|(holder, held)| copies.owners.contains(holder) || *held == Held::Damaged)
}
