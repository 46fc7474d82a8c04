//! A group delivers each entry as new at most once, and in the order of the ids. After an `XACK` the entry is never
//! pending, claimed or acknowledged again.

use std::collections::BTreeMap;

use super::Findings;
use crate::checkers::evidence::Evidence;
use crate::checkers::stream::{GroupCalls, StreamCalls};
use crate::history::stream::GroupStep;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let stream = StreamCalls::of(evidence.history);
    for group in stream.groups() {
        check_deliveries(group, findings);
        check_acks(group, findings);
    }
}

fn check_deliveries(group: GroupCalls<'_>, findings: &mut Findings) {
    let mut deliveries = BTreeMap::new();
    for call in group.deliveries() {
        let mut last = group.delivered_before(call);
        for id in call.ids() {
            let other = deliveries.insert(id, call);
            findings.claim(other.is_none(), || format!("{id} is new to {call:?} and to {other:?}"));
            findings.claim(id > last, || format!("{id} is delivered after {last}: {call:?}"));
            last = id;
        }
    }
    for (read, state) in group.snapshots() {
        let last = group.delivered_before(read);
        findings.claim(state.last_delivered >= last, || {
            format!("group {} has gone back from {last}: {read:?}", group.number)
        });
    }
}

fn check_acks(group: GroupCalls<'_>, findings: &mut Findings) {
    for (ack, step) in group.steps() {
        let GroupStep::Ack(id) = step else { continue };
        let received = group.steps().map(|(call, _)| call).filter(|call| call.has_entry(id));
        let listed = group.snapshots().filter(|(_, state)| state.is_pending(id)).map(|(read, _)| read);
        let later = received.chain(listed).find(|call| ack.precedes(call));
        findings.claim(later.is_none(), || format!("{id} is pending after {ack:?}: {later:?}"));
        let count = group.calls_of(step).filter(|call| call.is_granted()).count();
        findings.claim(count <= 1, || format!("{id} is acknowledged {count} times: {ack:?}"));
    }
}
