//! Once nobody writes a key, each watcher comes to the state that a get finds.
//!
//! Excused are watchers that would have to go back for that: from a write that disks have lost, from an expiry by a
//! clock that was far ahead, or with a register that has gone back itself.

use super::Findings;
use crate::checkers::cluster_time::was_far_ahead;
use crate::checkers::evidence::Evidence;
use crate::history::watches::Watched;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let history = evidence.history;
    for Watched { key, states, last } in &history.watches.keys {
        let Some(last) = last else { continue };
        let holds = states.last().is_some_and(|(_, state)| {
            let is_ahead = state.events != last.events && state.events.descends_from(&last.events);
            let mut unexpired = last.clone();
            unexpired.values.retain(|value @ (_, expires)| !expires || state.values.contains(value));
            state.is_same(last)
                || is_ahead && !last.events.is_empty() && history.has_silent_loss(u64::MAX)
                || state.is_same(&unexpired) && was_far_ahead(history)
        });
        findings.claim(holds, || format!("{key} ends as {last:?}, and its watcher at {:?}", states.last()));
    }
    for Watched { key, states, last } in &history.watches.registers {
        let Some(last) = last else { continue };
        let is_lost = history.registers.lost.contains_key(key);
        let holds = states.last().is_some_and(|(_, version)| version == last || is_lost && version > last);
        findings.claim(holds, || format!("{key:?} ends as {last:?}, and its watcher at {:?}", states.last()));
    }
}
