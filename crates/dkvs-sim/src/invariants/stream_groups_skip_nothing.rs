//! In each snapshot, and so in the end, each entry is undelivered, pending or acknowledged in each group. That includes
//! the entries of a delivery whose reply was lost. A group that was created stays.
//!
//! Excused: an entry whose `XACK` has an unknown outcome.

use super::Findings;
use crate::checkers::evidence::Evidence;
use crate::checkers::stream::StreamCalls;
use crate::history::redis::Outcome;
use crate::history::stream::GroupStep;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let stream = StreamCalls::of(evidence.history);
    for group in stream.groups() {
        for (read, state) in group.snapshots() {
            for id in read.ids().filter(|id| *id <= state.last_delivered) {
                let mut acks = group.calls_of(GroupStep::Ack(id));
                let is_accounted_for =
                    state.is_pending(id) || acks.any(|ack| ack.may_be_granted() && !read.precedes(ack));
                findings
                    .claim(is_accounted_for, || format!("group {} has skipped {id}: {read:?}", group.number));
            }
        }
        for (call, _) in group.steps().filter(|(call, _)| call.outcome == Outcome::Aborted) {
            let create = group.calls_of(GroupStep::Create).find(|create| create.precedes(call));
            findings.claim(create.is_none(), || format!("{call:?} misses the group of {create:?}"));
        }
    }
}
