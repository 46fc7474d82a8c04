//! A subscriber hears of a key's expiry at most once, whichever front ends race to delete it, and whichever die.
//!
//! The names of leases and fills are used once. Excused is a bundle that has lost votes, and so may have gone back.

use std::collections::BTreeSet;

use super::Findings;
use crate::checkers::evidence::Evidence;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let registers = &evidence.history.registers;
    if !registers.lost.is_empty() {
        return;
    }
    let mut told = BTreeSet::new();
    for key in
        registers.expiry_events.iter().filter(|key| key.starts_with("lease:") || key.starts_with("fill:"))
    {
        findings.claim(told.insert(key), || format!("the expiry of {key} was told twice"));
    }
}
