//! A state that was proposed to only one owner reaches no other under its ballot (rule 6 of decision 26).
//!
//! Not checked: the states of real proposers, since a disk does not show whether they came in a proposal or a copy.

use super::Findings;
use crate::checkers::evidence::Evidence;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    for (ballot, holders) in &evidence.history.registers.undecided {
        findings.claim(holders.len() <= 1, || {
            format!("{holders:?} have stored the state with the ballot {ballot}")
        });
    }
}
