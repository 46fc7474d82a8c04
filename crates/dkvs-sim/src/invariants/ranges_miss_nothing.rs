//! A range leaves out no item that a get would find (G3 for ranges).
//!
//! Take a value that was acknowledged, or that a get or a page has shown, before a page whose quorum overlaps. If the
//! page leaves the item out, the value may have expired, or a write that was called in time may have replaced it.
//!
//! The excuses after damage are those of `acknowledged_writes_are_readable`, which also checks the items that a page
//! shows.

use super::Findings;
use crate::checkers::evidence::{Evidence, Write, in_words};
use crate::checkers::ranges::absences;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    for absence in absences(evidence) {
        let is_in_time =
            |by: &&Write<'_>| absence.op.returned.is_none_or(|returned| by.op.called <= returned);
        for put in absence.earlier().flat_map(|(_, _, puts)| puts) {
            let may_be_replaced = absence.key.writes.iter().filter(is_in_time).any(|by| by.may_replace(put));
            findings.claim(may_be_replaced || absence.may_have_expired(evidence.history, put), || {
                format!(
                    "the page of {} lacks {}, and nobody replaced it",
                    in_words(absence.op),
                    in_words(put.op)
                )
            });
        }
    }
}
