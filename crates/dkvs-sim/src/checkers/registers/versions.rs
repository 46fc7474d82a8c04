//! The states that clients have seen, in the order of their versions.
//!
//! One version names one value and one change. Versions only grow, also across deletions: an answer tells no version
//! below one that was told before its call, and a change makes a higher one.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::{Condition, Operation, Outcome, Request, Time, Value};

/// A state that some answer has told.
#[derive(Debug)]
pub(super) struct Seen<'a> {
    pub(super) version: u64,
    /// `None` after a deletion, and if only conflicts have told the version.
    pub(super) value: Option<Value>,
    /// The change that made it, if its client has heard so.
    pub(super) made_by: Option<&'a Operation>,
    /// Of the operations that tell it, the one that returned first.
    pub(super) first: &'a Operation,
    /// The one that was called last.
    pub(super) last: &'a Operation,
    /// By this time the state was made: it or a later one had been told.
    pub(super) made_before: Time,
}

/// Joins the calls that repeat a change into one operation. It lasts from the first call to the first answer.
pub(super) fn without_repeats(operations: &[Operation]) -> Result<Vec<Operation>, String> {
    let mut joined: BTreeMap<u64, Operation> = BTreeMap::new();
    for (id, next) in operations.iter().filter_map(|operation| Some((operation.id?, operation))) {
        let known = joined.entry(id).or_insert(*next);
        // The requests differ only in when their values may expire.
        let (called, request) = (known.called.min(next.called), known.request.min(next.request));
        match (known.outcome, next.outcome) {
            (_, Outcome::NothingDone) => {}
            (Outcome::NothingDone | Outcome::Unknown, _) => *known = *next,
            (_, Outcome::Unknown) => {}
            (first, again) if first == again => known.returned = known.returned.min(next.returned),
            _ => return Err(format!("one change has two answers: {known:?} and {next:?}")),
        }
        (known.called, known.request) = (called, request);
    }
    let single = operations.iter().filter(|operation| operation.id.is_none()).copied();
    Ok(single.chain(joined.into_values()).collect())
}

/// Returns the states, the oldest first.
pub(super) fn states(operations: &[Operation]) -> Result<Vec<Seen<'_>>, String> {
    let mut states: BTreeMap<u64, Seen<'_>> = BTreeMap::new();
    for operation in operations {
        let Some(told) = told_by(operation)? else { continue };
        match states.entry(told.version) {
            Entry::Vacant(place) => _ = place.insert(told),
            Entry::Occupied(mut known) => known.get_mut().join(&told)?,
        }
    }
    let mut states: Vec<_> = states.into_values().collect();
    // Of the operations that tell a higher version, the one that returned first.
    let mut newer: Option<&Operation> = None;
    for state in states.iter_mut().rev() {
        if let Some(newer) = newer.filter(|newer| newer.returned < state.last.called) {
            return Err(format!("the version went back: after {newer:?} came {:?}", state.last));
        }
        if let Some(change) = state.made_by.filter(|change| state.first.returned < change.called) {
            return Err(format!("{change:?} made a version that was told before: {:?}", state.first));
        }
        let first = newer.filter(|newer| newer.returned < state.first.returned).unwrap_or(state.first);
        state.made_before = first.returned;
        newer = Some(first);
    }
    Ok(states)
}

/// Returns the state that an operation tells, if it tells a version.
fn told_by(operation: &Operation) -> Result<Option<Seen<'_>>, String> {
    let (version, value, is_change) = match (operation.request, operation.outcome) {
        (_, Outcome::NothingDone | Outcome::Unknown)
        | (
            Request::Get
            | Request::Delete(_)
            | Request::Set { when: Condition::Version(_) | Condition::Holds(_), .. },
            Outcome::Absent,
        ) => return Ok(None),
        (Request::Get, Outcome::Found(value, version)) => (version, Some(value), false),
        (Request::Set { value, .. }, Outcome::Changed(version)) => (version, Some(value), true),
        (Request::Delete(_), Outcome::Changed(version)) => (version, None, true),
        (Request::Add(_), Outcome::Added(sum, version)) => (version, Some(Value::Number(sum)), true),
        (Request::Set { when, .. } | Request::Delete(when), Outcome::Conflict(version))
            if when != Condition::Always && when != Condition::Version(version) =>
        {
            (version, None, false)
        }
        _ => return Err(format!("the answer does not fit the request: {operation:?}")),
    };
    let made_by = is_change.then_some(operation);
    Ok(Some(Seen { version, value, made_by, first: operation, last: operation, made_before: Time::MAX }))
}

impl Seen<'_> {
    fn is_deletion(&self) -> bool {
        self.made_by.is_some() && self.value.is_none()
    }

    /// Adds what one more operation tells about this version.
    fn join(&mut self, told: &Self) -> Result<(), String> {
        if let Some((one, other)) = self.made_by.zip(told.made_by) {
            return Err(format!("two changes made one version: {one:?} and {other:?}"));
        }
        let values_differ = self.value.zip(told.value).is_some_and(|(one, other)| one != other);
        if values_differ || self.is_deletion() || told.is_deletion() {
            let (version, value) = (self.version, self.value);
            return Err(format!("version {version} names {value:?}, but not for {:?}", told.first));
        }
        (self.value, self.made_by) = (self.value.or(told.value), self.made_by.or(told.made_by));
        if told.first.returned < self.first.returned {
            self.first = told.first;
        }
        if told.last.called > self.last.called {
            self.last = told.last;
        }
        Ok(())
    }
}
