//! The last write wins (G15). In the end, the first sibling of a key is not of a write that had ended before another
//! acknowledged write began. That sibling is the one that Redis clients see.
//!
//! Clocks excuse a pair if some server's time, until the end of the first write, can have shown a time as late as
//! another server's from the beginning of the second one.
//!
//! Not checked: keys of which tombstone GC has removed something, and writes that the last record has not heard of.
//! `concurrent_writes_are_never_lost` checks the latter.

use super::Findings;
use crate::checkers::evidence::{Evidence, in_words};
use crate::checkers::{clocks, convergence};

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let history = evidence.history;
    let end = history.operations.iter().map(|op| op.deadline).max().unwrap_or_default();
    for key in evidence.keys.values().filter(|key| key.forgotten.vv().is_empty()) {
        let Some(last) = convergence::merged(history, key.name) else { continue };
        let Some(first_dot) = last.latest_first(0).first().map(|sibling| sibling.dot) else { continue };
        let Some(winner) = key.writes.iter().find(|write| write.dots.contains(&first_dot)) else { continue };
        let Some(ended) = winner.over() else { continue };
        let (_, latest_date) = clocks::of_write(history, 0, ended);
        let acknowledged = key.writes.iter().filter(|write| write.is_acknowledged());
        for write in acknowledged.filter(|write| write.dots.iter().any(|&dot| last.vv().covers(dot))) {
            findings.claim(latest_date >= clocks::of_write(history, write.op.called, end).0, || {
                format!("{} shows, although {} came later: {last:?}", in_words(winner.op), in_words(write.op))
            });
        }
    }
}
