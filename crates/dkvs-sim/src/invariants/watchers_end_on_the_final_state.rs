//! Once nobody writes a key, each watcher comes to the state that a get finds.
//!
//! Excused are the watchers of a register that has gone back itself.

use super::Findings;
use crate::checkers::evidence::Evidence;
use crate::history::watches::Watched;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let history = evidence.history;
    for Watched { key, states, last } in &history.watches.keys {
        let Some(last) = last else { continue };
        let holds = states.last().is_some_and(|(_, state)| state.is_same(last));
        findings.claim(holds, || format!("{key} ends as {last:?}, and its watcher at {:?}", states.last()));
    }
    for Watched { key, states, last } in &history.watches.registers {
        let Some(last) = last else { continue };
        let is_lost = history.registers.lost.contains_key(key);
        let holds = states.last().is_some_and(|(_, version)| version == last || is_lost && version > last);
        findings.claim(holds, || format!("{key:?} ends as {last:?}, and its watcher at {:?}", states.last()));
    }
}
