//! Each reply fits its call, and the replies within one script or transaction fit each other. Some time after the
//! faults, no call fails.
//!
//! Excused are the failures that `register_calls_succeed_after_healing` excuses, and the refusals of a small bundle.
//! So is the rest of a pipeline that gets `BUSY` on a connection that is newer than some client's timeout, if the
//! servers work off that backlog in the end. So is an `EXEC` without a reply, if a new term may have come since
//! its key was watched and absent.

use std::time::Duration;

use super::Findings;
use crate::checkers::cluster_time;
use crate::checkers::evidence::Evidence;
use crate::history::SETTLE;
use crate::history::bank::Step;
use crate::history::redis::{Call, Outcome, Request};
use crate::history::registers::Registers;
use crate::trace::micros;

/// A front end hears this much later that a client has left, and takes connections of that time for newcomers too.
const NEWCOMER_MARGIN: Duration = Duration::from_millis(250);

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let (history, registers) = (evidence.history, &evidence.history.registers);
    // Under scarce limits, calls may fail without any fault.
    let healed = if registers.is_scarce { None } else { history.healed };
    let settled = healed.map_or(u64::MAX, |healed| {
        let during_faults =
            registers.redis.iter().filter(|call| call.called <= healed && !call.request.waits_long());
        during_faults.map(|call| call.returned).fold(healed, u64::max) + micros(SETTLE)
    });
    let was_ahead = cluster_time::was_far_ahead(history);
    for call in &registers.redis {
        let may_fail = call.called < settled
            || registers.stuck.contains(&call.name.register())
            || has_met_backlog(call, &registers.redis);
        let is_proper = match call.outcome {
            Outcome::Done(_) | Outcome::Aborted => true,
            Outcome::NothingDone(_) => may_fail || registers.has_small_bundle && call.has_found_bundle_full(),
            Outcome::Unknown(_) => {
                may_fail || history.servers_change || was_ahead || may_have_lost_watch(call, registers)
            }
            Outcome::Malformed(_) => false,
        };
        findings.claim(is_proper, || format!("healed at {:?}: {call:?}", history.healed));
    }
}

fn may_have_lost_watch(exec: &Call, registers: &Registers) -> bool {
    let previous = registers.redis[..exec.number].iter().rfind(|call| call.connection == exec.connection);
    let Some(watch) = previous else { return false };
    let may_watch_absent_key = if matches!(exec.request, Request::Append(_)) {
        // A journal is watched together with its read.
        watch.request == Request::Read && watch.tokens().is_some_and(<[_]>::is_empty)
    } else {
        matches!(watch.step(), Some(Step::Watch(_)))
    };
    // A disk stores a claim some time before that is decided.
    let meanwhile = watch.called.saturating_sub(micros(SETTLE))..=exec.returned;
    may_watch_absent_key
        && registers.writers.claims_of(exec.name.db).any(|claim| meanwhile.contains(&claim.at))
}

fn has_met_backlog(call: &Call, all: &[Call]) -> bool {
    let (earlier, later) = all.split_at(call.number + 1);
    let own = || earlier.iter().filter(|other| other.connection == call.connection);
    let is_behind_busy = own().any(|other| other.called == call.called && other.outcome.is_busy());
    let first_call = own().next().map_or(call.called, |first| first.called);
    let has_left_before = |other: &Call| {
        matches!(other.outcome, Outcome::Unknown(_)) && other.returned <= first_call + micros(NEWCOMER_MARGIN)
    };
    matches!(call.outcome, Outcome::NothingDone(_))
        && is_behind_busy
        && earlier.iter().any(has_left_before)
        && later.last().is_some_and(|last| matches!(last.outcome, Outcome::Done(_)))
}
