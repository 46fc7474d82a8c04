//! A get with the context of a put finds that put, or what has replaced it (G5).
//!
//! The put's events come from the records on disks, not from its context. But an event that is replaced within its own
//! commit is in no record.
//!
//! Excused: all gets after a disk has lost records unnoticed, because it may have had the only copy.

use super::Findings;
use crate::checkers::evidence::Evidence;
use crate::checkers::memory::forgotten;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let history = evidence.history;
    for get in history.watches.gets.iter().filter(|get| !history.has_silent_loss(get.returned)) {
        let mut known = forgotten(history, &get.key, get.returned).vv().clone();
        known.merge(&get.events);
        let is_the_put = |op| history.ops.get(op) == Some(&get.write);
        let mut dots = history.dots.get(&get.key).into_iter().flatten();
        let finds_it = dots.any(|(dot, ops)| known.covers(*dot) && ops.iter().any(is_the_put));
        let is_recorded = |dot| history.dots.get(&get.key).is_some_and(|dots| dots.contains_key(&dot));
        let may_find_it = !get.named.iter().all(is_recorded) && known.descends_from(&get.named);
        findings.claim(finds_it || may_find_it, || format!("{get:?} misses its write"));
    }
}
