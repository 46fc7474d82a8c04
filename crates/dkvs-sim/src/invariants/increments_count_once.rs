//! No increment counts twice, and no failed increment or addition counts at all. No fault is an excuse.

use super::Findings;
use crate::checkers::evidence::{Evidence, in_words};
use crate::checkers::merging::MergingKey;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    for key in MergingKey::all(evidence) {
        for read in &key.reads {
            for term in read.terms() {
                let count = term.count_in(read.sums);
                let is_written = key.edits_until(read).any(|edit| edit.change.term() == Some(term));
                findings.claim(count == u64::from(is_written), || {
                    format!(
                        "{term:?} counts {count} times in {}, and not {}",
                        in_words(read.op),
                        u8::from(is_written)
                    )
                });
            }
        }
    }
}
