//! An `XADD` makes at most one entry, and a refused one makes none. The entry's id is its own, and is above all ids
//! that clients had seen when the call began. No wrong clock excuses that.
//!
//! Not checked: how close an id is to the time.

use std::collections::BTreeMap;

use super::Findings;
use crate::checkers::evidence::Evidence;
use crate::checkers::stream::StreamCalls;
use crate::history::redis::Call;
use crate::history::stream::StreamEntry;

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let stream = StreamCalls::of(evidence.history);
    let mut ids = BTreeMap::new();
    let mut tokens = BTreeMap::new();
    for call in &stream.calls {
        for &StreamEntry { id, token } in call.entries() {
            let agrees = *ids.entry(token).or_insert(id) == id && *tokens.entry(id).or_insert(token) == token;
            findings.claim(agrees, || format!("other replies contradict {id} in {call:?}"));
        }
    }
    for (token, id) in ids {
        let add = stream.addition(token);
        let before = add.and_then(|add| stream.last_id_before(add));
        findings.claim(add.is_some_and(Call::may_have_run), || format!("{token} shows after {add:?}"));
        findings.claim(before < Some(id), || format!("{id} is not above {before:?}: {add:?}"));
    }
}
