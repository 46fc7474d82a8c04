//! An acknowledged increment or member is in every later read whose quorum meets its own.
//!
//! A member may go if a removal can have seen it. An increment may also go with an earlier reset that it has not seen.
//! Eviction takes no key that has never had a TTL.
//!
//! Not checked: reads after a TTL of the key can have ended. One wrong clock ends none, but hides the key from the
//! reads of that time. Nor can a TTL end that was replaced in time, even if concurrent edits have missed that.

use super::Findings;
use crate::checkers::evidence::{Evidence, in_words, precedes};
use crate::checkers::merging::{EditEvidence, MergingKey};
use crate::history::merging::Change;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    for key in MergingKey::all(evidence) {
        for read in key.reads.iter().filter(|read| !read.may_follow_an_end) {
            for edit in key.edits_known_to(read) {
                let (Change::Insert(term) | Change::Increment(term)) = edit.change else { continue };
                let mut removals = key.edits_until(read).filter(|other| other.change.removes(term));
                findings
                    .claim(read.shows(term) || removals.any(|removal| may_undo(&key, removal, edit)), || {
                        format!("{} lacks {:?} of #{}", in_words(read.op), edit.change, edit.op.id)
                    });
            }
        }
    }
}

fn may_undo(key: &MergingKey<'_>, removal: &EditEvidence<'_>, edit: &EditEvidence<'_>) -> bool {
    match (removal.change, edit.change) {
        // Its client may have left an attempt at another server, which spreads later.
        (Change::BlindDelete, Change::Increment(_)) => true,
        (_, Change::Increment(_)) => !(removal.is_acknowledged && key.has_seen(edit, removal.op)),
        (Change::BlindDelete, _) if !removal.is_acknowledged => true,
        _ => !precedes(removal.op, edit.op),
    }
}
