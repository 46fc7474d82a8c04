//! Gets never go back (G4). After a get has returned a state, all later gets return this state or a later
//! one, for any client.
//!
//! A get answers when R owners hold the returned state. Take two successive gets with the same R and N, and
//! 2R > N, so that their quorums overlap. Then the context of the second covers the context of the first.
//!
//! After damage that the owner does not notice (all but flipped bits), the claim holds again from the first
//! read with R = N that was called later. It also holds for earlier gets, unless R or more owners were
//! damaged since their call, or they were under way when the disk was damaged. An owner whose bits had flipped
//! before a get counts among those, because it may have answered from its cache.
//!
//! Not checked: sloppy gets; gets that overlap; gets whose quorums need not overlap.
//! `replaced_values_never_return` and `concurrent_writes_are_never_lost` compare the siblings.

use super::Findings;
use crate::checkers::evidence::{Evidence, in_words};

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    for key in evidence.keys.values() {
        for second in &key.reads {
            for first in key.reads.iter().filter(|first| key.keeps(first.op, second.op)) {
                findings.claim(second.context.descends_from(first.context), || {
                    let (before, after) = (in_words(first.op), in_words(second.op));
                    format!(
                        "{before} had seen {:?}; {after}, which came later, only {:?}",
                        first.context, second.context
                    )
                });
            }
        }
    }
}
