//! Every register is linearizable, and its versions only grow (G6).
//!
//! A change with an unknown outcome takes effect once, at any time after its call, or never. A call that did nothing
//! never does. Calls with one id count once. A value lasts for its time to live from its call, less what
//! [`cluster_time::shortening_ms`] allows.
//!
//! Excused: a register of which a majority of the owners has lost votes. It is checked up to that moment. If the
//! servers then gave up the lost disks, it is checked again from its next plain set on.

use std::collections::BTreeMap;

use super::Findings;
use crate::checkers::cluster_time;
use crate::checkers::evidence::Evidence;
use crate::checkers::registers::{self, Condition, Operation, Outcome, Request};
use crate::history::registers::{Call, Name};
use crate::history::{History, Micros};

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let history = evidence.history;
    let mut by_name: BTreeMap<&Name, Vec<Operation>> = BTreeMap::new();
    for call in &history.registers.calls {
        by_name.entry(&call.name).or_default().push(with_expiry(history, call));
    }
    for (name, all) in by_name {
        let parts = match history.registers.lost.get(name) {
            None => vec![all],
            Some(&lost) => {
                let whole = history.repaired.iter().find(|&&at| history.servers_change && at > lost);
                vec![before(&all, lost), whole.and_then(|&whole| after(&all, whole)).unwrap_or_default()]
            }
        };
        for verdict in parts.iter().map(|part| registers::check(part)) {
            findings.claim(verdict.is_ok(), || {
                format!("register {name:?}: {}", verdict.err().unwrap_or_default())
            });
        }
    }
}

/// Gives a set the first moment at which its value can have expired.
fn with_expiry(history: &History, call: &Call) -> Operation {
    let mut operation = call.operation;
    if let (Request::Set { expires_from, .. }, Some(ttl_ms)) = (&mut operation.request, call.ttl_ms) {
        let expires = operation.called + ttl_ms * 1_000;
        let (mut early, mut late) = (operation.called, expires);
        while early < late {
            let middle = early.midpoint(late);
            if middle + cluster_time::shortening_ms(history, middle) * 1_000 < expires {
                early = middle + 1;
            } else {
                late = middle;
            }
        }
        *expires_from = Some(early);
    }
    operation
}

/// Returns the history as it was at a moment.
fn before(all: &[Operation], end: Micros) -> Vec<Operation> {
    let called = all.iter().filter(|operation| operation.called < end);
    called
        .map(|operation| if operation.returned < end { *operation } else { unanswered(operation) })
        .collect()
}

/// Returns the history from the first plain set after a moment. Changes that began before its end may still come later.
fn after(all: &[Operation], start: Micros) -> Option<Vec<Operation>> {
    let first = all.iter().find(|operation| {
        matches!(operation.request, Request::Set { when: Condition::Always, .. })
            && matches!(operation.outcome, Outcome::Changed(_))
            && operation.called > start
            && operation.id.is_none()
    })?;
    let is_early = |operation: &Operation| operation.called <= first.returned;
    let early_ids: Vec<_> = all.iter().filter(|early| is_early(early)).filter_map(|early| early.id).collect();
    let is_known = |operation: &Operation| {
        !is_early(operation) && operation.id.is_none_or(|id| !early_ids.contains(&id))
    };
    let is_forgotten = |version| {
        let mut telling = all.iter().filter(|other| version_told(other) == Some(version)).peekable();
        telling.peek().is_some() && telling.all(|other| !is_known(other) && other != first)
    };
    let kept = all.iter().filter_map(|operation| {
        let is_over = operation.outcome != Outcome::Unknown && operation.returned < first.called;
        if is_known(operation) || operation == first {
            let names_forgotten = matches!(
                (operation.request, operation.outcome),
                (
                    Request::Set { when: Condition::Version(version), .. }
                        | Request::Delete(Condition::Version(version)),
                    Outcome::Changed(_),
                ) if is_forgotten(version)
            );
            Some(if names_forgotten {
                Operation { request: unanswered(operation).request, ..*operation }
            } else {
                *operation
            })
        } else if is_over {
            None
        } else {
            Some(unanswered(operation))
        }
    });
    Some(kept.collect())
}

fn version_told(operation: &Operation) -> Option<u64> {
    match operation.outcome {
        Outcome::Found(_, version)
        | Outcome::Changed(version)
        | Outcome::Added(_, version)
        | Outcome::Conflict(version) => Some(version),
        Outcome::Absent | Outcome::NothingDone | Outcome::Unknown => None,
    }
}

/// Forgets an answer. The version in its condition may then be one that no answer tells, so that goes too.
fn unanswered(operation: &Operation) -> Operation {
    let mut request = operation.request;
    if let Request::Set { when, .. } | Request::Delete(when) = &mut request
        && matches!(when, Condition::Version(_))
    {
        *when = Condition::Always;
    }
    Operation { request, outcome: Outcome::Unknown, ..*operation }
}
