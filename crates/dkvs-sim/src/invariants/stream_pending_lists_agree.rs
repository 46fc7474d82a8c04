//! A group's pending list is the union of its consumers' lists. Each of its entries exists, was delivered, and belongs
//! to the one consumer that took it last.
//!
//! Excused: a delivery or a claim with an unknown outcome may take an entry at any later time.
//!
//! Not checked: idle times, and the counts of deliveries.

use super::Findings;
use crate::checkers::evidence::Evidence;
use crate::checkers::stream::{GroupCalls, StreamCalls};
use crate::history::redis::Call;
use crate::history::stream::{EntryId, GroupStep};

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let stream = StreamCalls::of(evidence.history);
    for group in stream.groups() {
        for (read, state) in group.snapshots() {
            let mut held = state.held.clone();
            held.sort_unstable();
            let has_each_once = held.is_sorted_by(|(first, _), (second, _)| first < second);
            findings.claim(has_each_once && held == state.pending, || {
                format!("the lists of group {} differ: {read:?}", group.number)
            });
            for &(id, holder) in &state.pending {
                let is_delivered = id <= state.last_delivered && read.has_entry(id);
                findings.claim(is_delivered && may_hold(group, holder, id, read), || {
                    format!("no call explains that consumer {holder} holds {id}: {read:?}")
                });
            }
        }
    }
}

/// Whether this consumer can have been the last to take an entry before `read`.
fn may_hold(group: GroupCalls<'_>, holder: usize, id: EntryId, read: &Call) -> bool {
    let takers: Vec<_> =
        group.steps().filter(|(call, step)| may_take(call, *step, id)).map(|(call, _)| call).collect();
    takers.iter().any(|call| {
        let is_own = call.group_step().is_some_and(|(consumer, _)| consumer.number == holder);
        let is_superseded = takers.iter().any(|later| call.precedes(later) && later.precedes(read));
        is_own && !is_superseded && !read.precedes(call)
    })
}

fn may_take(call: &Call, step: GroupStep, id: EntryId) -> bool {
    let can_take = step.takes_new_entries() || step == GroupStep::AutoClaim || step == GroupStep::Claim(id);
    can_take && call.may_have_run() && (call.answer().is_none() || call.has_entry(id))
}
