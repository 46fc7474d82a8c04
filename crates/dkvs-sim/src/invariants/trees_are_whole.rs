//! After each commit, and so after any crash, a disk has the root of each state and the children of each page.
//!
//! Not checked: what a corrupt state or page names.

use super::Findings;
use crate::checkers::evidence::Evidence;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let registers = &evidence.history.registers;
    if !registers.pages.is_empty() {
        let first = registers.dangling.first();
        findings.claim(first.is_none(), || format!("a server lacks a page that it names: {first:?}"));
    }
}
