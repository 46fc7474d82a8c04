//! Where tombstone GC and anti-entropy are on, the tombstones of registers go with nobody reading.
//!
//! Excused: a tombstone that a wrong clock has dated in the future.
//!
//! That nothing returns with them is part of `registers_are_linearizable`.

use super::Findings;
use crate::checkers::evidence::Evidence;
use crate::history::registers::{Census, Copies, Held};

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    findings.claim_of_registers(evidence, holds);
}

pub(super) fn holds(census: &Census, copies: &Copies) -> bool {
    !copies.held.values().any(|held| matches!(held, Held::Tombstone(_, at) if *at < census.collected_until))
}
