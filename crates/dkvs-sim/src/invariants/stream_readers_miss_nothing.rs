//! `XREAD` and snapshots return the entries above their start in order, without a gap. They reach at least the last
//! entry that any client had seen before. So no acknowledged entry is lost, and none appears behind a reader.

use std::collections::BTreeSet;

use super::Findings;
use crate::checkers::evidence::Evidence;
use crate::checkers::stream::StreamCalls;
use crate::history::redis::Call;
use crate::history::stream::{EntryId, StreamStep};

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let stream = StreamCalls::of(evidence.history);
    let all: BTreeSet<_> = stream.calls.iter().flat_map(Call::ids).collect();
    for read in stream.calls.iter().filter(|call| call.answer().is_some()) {
        let start = match read.request.stream_step() {
            None => EntryId::default(),
            Some(StreamStep::Tail(after)) => after,
            Some(StreamStep::Add(_) | StreamStep::InGroup(..)) => continue,
        };
        let end = read.ids().chain(stream.last_id_before(read)).max().unwrap_or_default();
        let due: Vec<_> = all.range(..=end).copied().filter(|id| *id > start).collect();
        findings.claim(read.ids().eq(due.iter().copied()), || format!("{read:?} should have {due:?}"));
    }
}
