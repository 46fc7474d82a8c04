//! A script's `TIME` lies between its sending and its reply. So does the time from which a lock's expiry is counted.
//!
//! Excused: the errors of clocks, as [`cluster_time::seen`] bounds them; and a register of which a majority of the
//! owners has lost votes, from that moment on.

use super::Findings;
use crate::checkers::cluster_time;
use crate::checkers::evidence::Evidence;
use crate::checkers::redis::by_key;
use crate::history::redis::{Call, KeyUse, Request};

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let kinds = [KeyUse::Journal, KeyUse::Queue, KeyUse::Lock];
    let calls = &kinds.map(|kind| by_key(evidence.history, kind).concat()).concat();
    for call in calls {
        let Some(answer) = call.answer() else { continue };
        if let Some(time_ms) = answer.time_ms {
            let bounds = cluster_time::seen(evidence.history, call.called, call.returned);
            findings.claim(bounds.contains(&time_ms), || format!("its time is not in {bounds:?}: {call:?}"));
        }
        if let Some(expires) = answer.expires
            && let Some((lock, ttl_ms)) = lock_of(call, calls)
        {
            let returned = if lock.precedes(call) { lock.returned.min(call.returned) } else { call.returned };
            let bounds = cluster_time::seen(evidence.history, lock.called, returned);
            findings.claim(bounds.contains(&expires.saturating_sub(ttl_ms)), || {
                format!("{lock:?} began outside {bounds:?}, says {call:?}")
            });
        }
    }
}

/// The call that has taken the lock whose expiry `call` tells, and its time to live.
fn lock_of<'a>(call: &'a Call, calls: &'a [Call]) -> Option<(&'a Call, u64)> {
    calls.iter().find_map(|lock| {
        let Request::Lock(token, ttl_ms) = lock.request else { return None };
        let is_its_lock = lock.number == call.number || call.tokens() == Some(&[token]);
        if is_its_lock { Some((lock, ttl_ms)) } else { None }
    })
}
