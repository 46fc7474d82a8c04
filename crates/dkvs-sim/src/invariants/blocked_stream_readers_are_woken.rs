//! `XREAD` and `XREADGROUP` do not time out beside an entry that has been there for them for some time after the
//! faults. That holds even if they began to wait during the faults.
//!
//! Excused: scarce limits, and a register without a majority of sound voters.

use super::Findings;
use super::blocked_moves_are_woken::must_wake;
use crate::checkers::evidence::Evidence;
use crate::checkers::stream::StreamCalls;
use crate::history::redis::Call;
use crate::history::stream::{EntryId, StreamStep};

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let stream = StreamCalls::of(evidence.history);
    let adds =
        stream.calls.iter().filter(|call| matches!(call.request.stream_step(), Some(StreamStep::Add(_))));
    for wait in stream.calls.iter().filter(|call| call.request.waits_long()) {
        for add in adds.clone().filter(|add| must_wake(evidence.history, add, wait)) {
            let has_slept =
                wait.entries().is_empty() && add.ids().any(|id| has_stayed_new(&stream, id, wait));
            findings.claim(!has_slept, || format!("{wait:?} has slept through {add:?}"));
        }
    }
}

/// Whether an entry was still new to a reader at the end of its wait.
fn has_stayed_new(stream: &StreamCalls, id: EntryId, wait: &Call) -> bool {
    let group = match wait.request.stream_step() {
        Some(StreamStep::Tail(after)) => return id > after,
        Some(StreamStep::InGroup(consumer, _)) => stream.group(consumer.group),
        Some(StreamStep::Add(_)) | None => unreachable!("only readers wait"),
    };
    let reads = group.snapshots().filter(|(_, state)| state.last_delivered < id).map(|(read, _)| read);
    let deliveries = group.deliveries().filter(|call| call.has_entry(id));
    reads.chain(deliveries).any(|call| wait.returned <= call.called)
}
