//! A watcher sees no state twice, and none that is older than one before.
//!
//! A state of a quorum key has new events, or the same ones and fewer values. It also has the events of the values
//! before it, unless tombstone GC has removed them. The versions of a register rise.
//!
//! Excused: missing events, once a disk has lost records unnoticed; an expiry that is taken back, or comes again, if
//! some clock was far off; and a register that may have gone back itself.

use super::Findings;
use crate::checkers::cluster_time;
use crate::checkers::evidence::Evidence;
use crate::checkers::memory::forgotten;
use crate::history::watches::{KeySeen, Watched};

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let history = evidence.history;
    let was_far_off = cluster_time::was_far_off(history);
    for Watched { key, states, .. } in &history.watches.keys {
        for (place, (at, state)) in states.iter().enumerate().skip(1) {
            let before = &states[place - 1].1;
            let mut known = forgotten(history, key, *at).vv().clone();
            known.merge(&state.events);
            let keeps_events = before.values.is_empty() || known.descends_from(&before.events);
            let is_new = |earlier: &KeySeen| {
                !is_within(state, earlier) || was_far_off && state.events == earlier.events
            };
            let is_later = keeps_events && states[..place].iter().all(|(_, earlier)| is_new(earlier));
            let holds = !state.is_same(before) && (is_later || history.has_silent_loss(*at));
            findings.claim(holds, || format!("a watcher of {key} sees {state:?} at {at}, after {before:?}"));
        }
    }
    for Watched { key, states, .. } in &history.watches.registers {
        let lost = history.registers.lost.get(key).copied().unwrap_or(u64::MAX);
        let mut highest = None;
        for ((_, before), (at, version)) in states.iter().zip(states.iter().skip(1)) {
            highest = highest.max(*before);
            let rises = version.is_none() || *version > highest || *at >= lost;
            findings.claim(rises && version != before, || {
                format!(
                    "a watcher of {key:?} sees {version:?} at {at}, after {before:?} and at most {highest:?}"
                )
            });
        }
    }
}

/// Whether `state` has nothing that would make it later than `earlier`.
fn is_within(state: &KeySeen, earlier: &KeySeen) -> bool {
    let has_expired = state.events == earlier.events && state.values.len() < earlier.values.len();
    !state.events.is_empty() && earlier.events.descends_from(&state.events) && !has_expired
}
