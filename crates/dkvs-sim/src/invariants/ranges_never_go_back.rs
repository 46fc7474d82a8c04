//! A value that a page has found gone never returns (G4 for ranges).
//!
//! A page that leaves an item out has no context. But it knew all events of the earlier puts and gets whose quorums it
//! overlaps. So their values were gone, and no later get or page with an overlapping quorum shows them.
//!
//! A value that may have expired is not gone. The excuses after damage are those of `gets_never_go_back`.

use dkvs_core::causal::version::VersionVector;

use super::Findings;
use crate::checkers::evidence::{Evidence, in_words};
use crate::checkers::ranges::absences;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    for absence in absences(evidence) {
        let key = absence.key;
        let mut known = VersionVector::default();
        absence.earlier().for_each(|(_, context, _)| known.merge(context));
        for later in key.reads.iter().filter(|later| key.keeps(absence.op, later.op)) {
            for &value in later.values.iter().filter(|value| value.is_some()) {
                let bearers = key.bearers(value, later.context);
                let Some(&(put, _)) = bearers.first() else { continue };
                let was_gone = bearers.iter().all(|&(_, dot)| known.covers(dot))
                    && !absence.may_have_expired(evidence.history, put);
                findings.claim(!was_gone, || {
                    let (page, put, get) = (in_words(absence.op), in_words(put.op), in_words(later.op));
                    format!("the page of {page} had found {put} gone; {get} shows it again")
                });
            }
        }
    }
}
