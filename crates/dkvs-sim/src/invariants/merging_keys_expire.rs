//! If all additions to a key have brought a TTL, and nobody has removed it, the key is empty once all TTLs have ended.

use super::Findings;
use crate::checkers::clocks;
use crate::checkers::evidence::{Evidence, in_words};
use crate::checkers::merging::{EditEvidence, MergingKey, end};
use crate::history::merging::Change;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    for key in MergingKey::all(evidence) {
        for read in &key.reads {
            let (now, _) = clocks::of_read(evidence.history, read.op.called, end(read.op));
            let may_last = |edit: &EditEvidence<'_>| match edit.expires {
                Some((_, latest)) => latest >= now,
                None => edit.change.term().is_some() || edit.change == Change::Persist,
            };
            if !key.edits_until(read).any(may_last) {
                findings.claim(read.sums.is_empty(), || {
                    format!("{} shows {:?} after all TTLs", in_words(read.op), read.sums)
                });
            }
        }
    }
}
