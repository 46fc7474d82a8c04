//! A key with a single writer is a linearizable register. This follows from G1, G3 and G4; in general, DKVS
//! is not linearizable.
//!
//! The claim needs writes that never overlap: each is called after all earlier ones have returned. All
//! quorums must overlap: R + W > N for every get and every acknowledged write, 2R > N, and one N. Then some
//! order of the operations agrees with their times, and each get returns the last value written before it.
//!
//! The answers of a key become operations of a register by these rules:
//!
//! - An acknowledged write happens once, between its call and return. Its second execution may appear later,
//!   but replaces nothing newer. It can only stand beside later values.
//! - A write with an unknown outcome may take effect at any time after its call, once for each of its events,
//!   or never.
//! - A get with several siblings counts as a get of any one of them. Siblings appear if an unknown write
//!   stands beside a later one, or if a context did not cover the write before. Clocks decide which sibling
//!   is shown first.
//! - A get that covers a value which may have expired also counts as a get of that value. Expiry hides
//!   values, and writes nothing.
//! - A deletion is a value of its own, and so is "never written". A get that finds nothing may have met a
//!   forgotten deletion, so it counts as a get of that deletion. Initial values count as "never written",
//!   because no promise says which of them a get finds first.
//!
//! The check leaves out gets that touch an unsettled time after damage, and all gets after a time at which an
//! acknowledged write may be lost. The other operations must still fit.
//!
//! Not checked: keys with overlapping writers, because their writes may stay siblings; keys with different N
//! or sloppy requests. If the search reaches its limit, the key counts as undecided.

use std::collections::BTreeMap;

use super::Findings;
use crate::checkers::evidence::{Evidence, Fate, Key, Read, Write, in_words};
use crate::checkers::linearizability::{self, Op, OpKind, STEPS_MAX, Verdict};
use crate::history::{Operation, ValueId};

/// The content of the register.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum State {
    NeverWritten,
    Deleted,
    Value(ValueId),
}

impl From<Option<ValueId>> for State {
    fn from(value: Option<ValueId>) -> Self {
        value.map_or(Self::Deleted, Self::Value)
    }
}

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    for key in evidence.keys.values().filter(|key| qualifies(key)) {
        let (operations, register) = register(key);
        match linearizability::check(State::NeverWritten, &register, STEPS_MAX) {
            Verdict::Linearizable => findings.claim(true, String::new),
            Verdict::NotLinearizable { stuck } => findings.claim(false, || {
                let stuck: Vec<String> = stuck
                    .iter()
                    .map(|&at| format!("{} {:?}", in_words(operations[at]), register[at].kind))
                    .collect();
                format!(
                    "no order explains the gets of key {:?}; stuck before one of: {}",
                    key.name,
                    stuck.join("; ")
                )
            }),
            Verdict::Inconclusive => findings.undecided += 1,
        }
    }
}

fn qualifies(key: &Key<'_>) -> bool {
    let one_after_the_other = key.writes.windows(2).all(|pair| {
        let [first, second] = pair else { return true };
        first.op.returned.is_some_and(|returned| returned <= second.op.called)
    });
    let acknowledged = || key.writes.iter().filter(|write| write.is_acknowledged());
    let overlaps = |read: &Read<'_>| {
        key.reads
            .iter()
            .map(|read| read.op)
            .chain(acknowledged().map(|write| write.op))
            .all(|op| read.op.meets(op))
    };
    let mut asked = key.writes.iter().map(|write| write.op.n).chain(key.reads.iter().map(|read| read.op.n));
    let n = asked.next();
    let is_strict =
        || key.writes.iter().map(|w| w.op).chain(key.reads.iter().map(|r| r.op)).all(|op| !op.sloppy);
    !key.writes.is_empty()
        && is_strict()
        && asked.all(|other| Some(other) == n)
        && one_after_the_other
        && key.reads.iter().all(overlaps)
}

/// Returns the operations of the key, and the same operations as those of a register.
fn register<'a>(key: &Key<'a>) -> (Vec<&'a Operation>, Vec<Op<State>>) {
    let mut operations = Vec::new();
    let mut register = Vec::new();
    let mut places = BTreeMap::new();
    let mut last_write = None;
    for write in &key.writes {
        let op = |returned, after| Op {
            kind: OpKind::Write(State::from(write.value)),
            called: write.op.called,
            returned,
            after,
        };
        if write.is_acknowledged() {
            let after = last_write.replace(register.len());
            places.insert(write.op.id, register.len());
            operations.push(write.op);
            register.push(op(write.op.returned, after));
        }
        for _ in 0..other_effects(write) {
            operations.push(write.op);
            register.push(op(None, None));
        }
    }
    let acknowledged: Vec<_> = key.writes.iter().filter(|write| write.is_acknowledged()).collect();
    let gone_from = acknowledged.iter().filter_map(|write| key.at_risk_from(write.op)).min();
    let hit: Vec<_> = acknowledged.iter().filter(|write| key.spans_damage(write.op)).collect();
    let may_miss = |read: &Operation| {
        let is_before = |write: &Operation| read.returned.is_some_and(|end| end < write.called);
        hit.iter().any(|write| !is_before(write.op) && !key.is_repaired_between(write.op, read))
    };
    let reads = key.reads.iter().filter(|read| {
        !(key.is_unsettled(read.op) || may_miss(read.op))
            && gone_from.is_none_or(|from| read.op.returned.is_some_and(|end| end < from))
    });
    for read in reads {
        let state = |&value| if key.is_given(value) { State::NeverWritten } else { value.into() };
        let mut states: Vec<State> = read.values.iter().map(state).collect();
        // A get that finds nothing may have met a forgotten deletion.
        let hidden = read.hidden().iter().filter_map(|&number| key.write(number));
        let hidden = hidden.filter(|write| write.value.is_some() || read.values.is_empty());
        states.extend(hidden.map(|write| State::from(write.value)));
        if states.is_empty() {
            states.push(State::NeverWritten);
        }
        places.insert(read.op.id, register.len());
        operations.push(read.op);
        let op = Op {
            kind: OpKind::Read(states),
            called: read.op.called,
            returned: read.op.returned,
            after: None,
        };
        register.push(op);
    }
    // Operations of one client at the same time happened in the order of their calls.
    let mut by_client: BTreeMap<u32, (&Operation, usize)> = BTreeMap::new();
    for &place in places.values() {
        let op = operations[place];
        if let Some((before, earlier)) = by_client.insert(op.client, (op, place))
            && before.returned == Some(op.called)
        {
            register[place].after = register[place].after.or(Some(earlier));
        }
    }
    (operations, register)
}

/// Returns how often a write may take effect at a time of its own.
fn other_effects(write: &Write<'_>) -> usize {
    match write.fate {
        Fate::Acknowledged(_) | Fate::Failed => 0,
        Fate::Open => write.dots.len().max(1),
    }
}
