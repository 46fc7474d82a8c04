//! An id names the same bytes on all disks, at all times. Caches and pulls rely on that.

use super::Findings;
use crate::checkers::evidence::Evidence;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    for (id, checksums) in &evidence.history.registers.pages {
        findings.claim(checksums.len() == 1, || format!("page {id:?} had the checksums {checksums:?}"));
    }
}
