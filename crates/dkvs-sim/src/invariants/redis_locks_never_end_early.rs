//! A lock has no second holder, and every call finds the first, until that frees it or its time to live has passed
//! since it sent its request. A lock that was refused or freed is never found.
//!
//! Excused: as much of a lock's time as [`cluster_time::shortening_ms`] allows; and a register of which a majority of
//! the owners has lost votes, from that moment on.
//!
//! Not checked: that a lock ends at all. `expired_registers_are_hidden` does that.

use super::Findings;
use crate::checkers::cluster_time;
use crate::checkers::evidence::Evidence;
use crate::checkers::redis::by_key;
use crate::history::History;
use crate::history::redis::{Call, KeyUse, Request, Token};

/// A lock that was granted.
struct Grant<'a> {
    call: &'a Call,
    token: Token,
    ttl_ms: u64,
    /// The calls that may have freed it.
    unlocks: Vec<&'a Call>,
}

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let history = evidence.history;
    for calls in by_key(history, KeyUse::Lock) {
        let grants: Vec<_> = calls.iter().filter_map(|call| Grant::of(call, &calls)).collect();
        for grant in &grants {
            let is_later = |call: &&Call| call.answer().is_some() && grant.call.precedes(call);
            for call in calls.iter().filter(is_later).filter(|call| grant.outlasts(history, call)) {
                findings.claim(grant.is_found_by(call), || format!("{call:?} misses {:?}", grant.call));
            }
            // Of two concurrent grants, one must have ended before the other.
            let is_concurrent = |other: &&Grant<'_>| {
                other.call.number > grant.call.number && !grant.call.precedes(other.call)
            };
            for other in grants.iter().filter(is_concurrent) {
                let overlap = grant.outlasts(history, other.call) && other.outlasts(history, grant.call);
                findings.claim(!overlap, || format!("two holders: {:?} and {:?}", grant.call, other.call));
            }
        }
        for read in &calls {
            let Some([token]) = read.tokens() else { continue };
            findings.claim(may_hold(*token, read, &calls), || format!("that is no holder: {read:?}"));
        }
    }
}

impl<'a> Grant<'a> {
    fn of(call: &'a Call, all: &'a [Call]) -> Option<Self> {
        let Request::Lock(token, ttl_ms) = call.request else { return None };
        let frees = |other: &&Call| other.request == Request::Unlock(token) && other.may_be_granted();
        if !call.is_granted() {
            return None;
        }
        Some(Self { call, token, ttl_ms, unlocks: all.iter().filter(frees).collect() })
    }

    /// Whether the lock cannot have ended before `call` ran.
    fn outlasts(&self, history: &History, call: &Call) -> bool {
        let lasts_ms = || self.ttl_ms.saturating_sub(cluster_time::shortening_ms(history, call.returned));
        let is_within = |ms: u64| call.returned < self.call.called + ms * 1_000;
        is_within(self.ttl_ms)
            && is_within(lasts_ms())
            && self.unlocks.iter().all(|unlock| unlock.number == call.number || call.precedes(unlock))
    }

    fn is_found_by(&self, call: &Call) -> bool {
        match call.tokens() {
            Some(tokens) => tokens == [self.token],
            None => call.is_granted() == (call.request == Request::Unlock(self.token)),
        }
    }
}

/// Whether `token` may hold the lock when `read` runs.
fn may_hold(token: Token, read: &Call, calls: &[Call]) -> bool {
    let takes = |call: &Call| matches!(call.request, Request::Lock(own, _) if own == token);
    let frees = |call: &Call| call.request == Request::Unlock(token) && call.is_granted();
    calls.iter().any(|call| takes(call) && call.may_be_granted() && !read.precedes(call))
        && !calls.iter().any(|call| frees(call) && call.precedes(read))
}
