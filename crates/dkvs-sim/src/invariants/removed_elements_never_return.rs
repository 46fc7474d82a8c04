//! An acknowledged removal covers all that was acknowledged or read before it in its scope. None of that returns, also
//! after tombstone GC and restored disks.
//!
//! Not checked: blind deletes; a plain number, of which a concurrent increment may make a counter; the removal of a
//! member that may have looked expired.

use super::Findings;
use crate::checkers::evidence::{Evidence, in_words};
use crate::checkers::merging::{EditEvidence, MergingKey};
use crate::history::merging::Change;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    for key in MergingKey::all(evidence) {
        for read in &key.reads {
            let is_sure = |edit: &&EditEvidence<'_>| {
                matches!(edit.change, Change::Delete | Change::Set(_))
                    || matches!(edit.change, Change::Remove(_)) && !read.may_follow_an_end
            };
            let removals: Vec<_> = key.edits_known_to(read).filter(is_sure).collect();
            for term in read.terms() {
                let removed_by = |source| {
                    let mut removals = removals.iter().filter(|removal| removal.change.removes(term));
                    removals.find(|removal| covers(&key, removal, source)).map(|removal| removal.op.id)
                };
                let sources = key.edits_until(read).filter(|edit| edit.change.term() == Some(term));
                let removers: Vec<_> = sources.map(removed_by).collect::<Option<_>>().unwrap_or_default();
                findings.claim(removers.is_empty(), || {
                    format!(
                        "{} shows {term:?}, which the operations {removers:?} have removed",
                        in_words(read.op)
                    )
                });
            }
        }
    }
}

fn covers(key: &MergingKey<'_>, removal: &EditEvidence<'_>, source: &EditEvidence<'_>) -> bool {
    let has_seen_it = source.is_acknowledged && key.has_seen(removal, source.op);
    if let Change::Increment(term) = source.change {
        return has_seen_it
            || key.reads.iter().any(|read| key.has_seen(removal, read.op) && read.shows(term));
    }
    has_seen_it && matches!(source.change, Change::Insert(_))
}
