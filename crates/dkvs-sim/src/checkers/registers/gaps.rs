//! Explains the steps between the states that clients have seen.
//!
//! Between two such states lie *hidden* ones, made by expiry and by changes with an unknown outcome. The search keeps
//! each position that the register can be in, with the unknown changes that it has used up. Two ways to one position
//! are merged, and only what both have used counts as used. So the work is polynomial.
//!
//! Answers that found no value tell no version. Each needs a moment without a value between its call and its return.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::versions::Seen;
use super::{Condition, Operation, Outcome, Request, Time, Value};

/// A state of the register, and how far the history is explained in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    value: Option<Value>,
    expires_from: Option<Time>,
    /// `None` in a hidden state.
    version: Option<u64>,
    /// So many of the answers that found no value are explained, in the order of their calls.
    absences: usize,
}

/// How many unknown changes with each request have taken effect.
type Used = BTreeMap<Request, usize>;

type Positions = BTreeMap<Position, Used>;

struct Search<'a> {
    /// The times at which unknown changes were called, in order. Equal requests are interchangeable.
    unknown: BTreeMap<Request, Vec<Time>>,
    /// For each answer that found no value, in the order of calls: its call, and the first to return from it on.
    absences: Vec<(Time, &'a Operation)>,
}

/// Checks that the operations can have made these states, and no others.
pub(super) fn explain(operations: &[Operation], states: &[Seen<'_>]) -> Result<(), String> {
    let search = Search::new(operations);
    let mut positions = Positions::from([(Position::default(), Used::new())]);
    for (place, state) in states.iter().enumerate() {
        positions = search.advance(positions, state).ok_or_else(|| {
            let before = place.checked_sub(1).map(|before| states[before].last);
            let absent = search.absences.iter().map(|(_, first)| first);
            let absent = absent.take_while(|absent| absent.returned < state.last.called).last();
            format!(
                "nothing explains {:?} after {before:?}; the last to find no value before it was {absent:?}",
                state.made_by.unwrap_or(state.first)
            )
        })?;
    }
    let explained = search.hidden(positions, Time::MAX, None).into_keys().map(|end| end.absences).max();
    match search.absences.get(explained.unwrap_or(0)) {
        Some((_, absent)) => Err(format!("{absent:?} found no value, but nothing has removed it")),
        None => Ok(()),
    }
}

impl<'a> Search<'a> {
    fn new(operations: &'a [Operation]) -> Self {
        let mut by_call: Vec<_> = operations.iter().collect();
        by_call.sort_by_key(|operation| operation.called);
        let mut search = Self { unknown: BTreeMap::new(), absences: Vec::new() };
        for operation in by_call {
            if operation.outcome == Outcome::Unknown {
                search.unknown.entry(operation.request).or_default().push(operation.called);
            } else if operation.outcome == Outcome::Absent {
                search.absences.push((operation.called, operation));
            }
        }
        for later in (1..search.absences.len()).rev() {
            if search.absences[later].1.returned < search.absences[later - 1].1.returned {
                search.absences[later - 1].1 = search.absences[later].1;
            }
        }
        search
    }

    /// The time by which a position must have had no value.
    fn due(&self, position: &Position) -> Time {
        self.absences.get(position.absences).map_or(Time::MAX, |(_, first)| first.returned)
    }

    /// Returns the positions in the next state that was seen; `None` if no way leads there.
    fn advance(&self, positions: Positions, state: &Seen<'_>) -> Option<Positions> {
        let enter = |positions: &Positions| {
            let mut entered = Positions::new();
            for (position, used) in positions {
                if let Some(next) = self.enter(self.observed(*position, state.made_before), state) {
                    merge(&mut entered, next, used);
                }
            }
            entered
        };
        // Mostly the change follows at once, and hidden steps could only use up unknown changes. They may still be
        // needed for an answer that found no value, or to bring an expiry.
        let is_plain = |position: &Position| {
            let position = self.observed(*position, state.made_before);
            let waits = self.absences.get(position.absences).is_some_and(|next| next.0 <= state.made_before);
            !waits && state.made_by.is_some() && self.enter(position, state).is_some()
        };
        let may_expire = |request: &Request| matches!(request, Request::Set { expires_from: Some(_), .. });
        let is_plain = positions.keys().all(is_plain) && !self.unknown.keys().any(may_expire);
        let before =
            if is_plain { positions } else { self.hidden(positions, state.made_before, goal(state)) };
        Some(enter(&before)).filter(|entered| !entered.is_empty())
    }

    /// Goes from a position into a state that was seen.
    fn enter(&self, position: Position, state: &Seen<'_>) -> Option<Position> {
        let next = match state.made_by {
            Some(change) => apply(change.request, position).filter(|next| next.value == state.value)?,
            // It is the last of the hidden states.
            None if position.version.is_none() && position.value.is_some() => position,
            None => return None,
        };
        let fits = state.value.is_none_or(|value| next.value == Some(value));
        if !fits || state.last.called > self.due(&next) {
            return None;
        }
        Some(Position { version: Some(state.version), ..next })
    }

    /// Explains the answers that found no value and were called by the time `until`, if the position has none.
    fn observed(&self, position: Position, until: Time) -> Position {
        let called = self.absences.partition_point(|(called, _)| *called <= until);
        let absences =
            if position.value.is_none() { called.max(position.absences) } else { position.absences };
        Position { absences, ..position }
    }

    /// Returns all positions to which hidden steps lead by the time `until`.
    fn hidden(&self, from: Positions, until: Time, goal: Option<i64>) -> Positions {
        let goals: Vec<i64> = self.unknown.keys().filter_map(expected).chain(goal).collect();
        let mut reached = Positions::new();
        let mut open: Vec<(Position, Used)> = from.into_iter().collect();
        while !open.is_empty() {
            for (position, used) in std::mem::take(&mut open) {
                let position = self.observed(position, until);
                if merge(&mut reached, position, &used) {
                    self.steps(
                        position,
                        &reached[&position],
                        until.min(self.due(&position)),
                        &goals,
                        &mut open,
                    );
                }
            }
        }
        reached
    }

    /// Lists the hidden steps from a position.
    fn steps(&self, from: Position, used: &Used, until: Time, goals: &[i64], to: &mut Vec<(Position, Used)>) {
        if from.expires_from.is_some_and(|expires| expires <= until) {
            to.push((Position { absences: from.absences, ..Position::default() }, used.clone()));
        }
        let free = self.unknown.iter().filter_map(|(request, calls)| {
            let called = calls.partition_point(|called| *called <= until);
            let free = called.saturating_sub(used.get(request).copied().unwrap_or(0));
            if free > 0 { Some((*request, free)) } else { None }
        });
        let free: Vec<_> = free.collect();
        // Increments in a row are only worth trying on the way to a number that somebody has seen.
        let (mut down, mut up) = (0, 0);
        for &(request, count) in &free {
            if let Request::Add(by) = request {
                *(if by < 0 { &mut down } else { &mut up }) += i128::from(by) * count as i128;
            }
        }
        let is_near = |number: i64| {
            goals.iter().any(|goal| (down..=up).contains(&(i128::from(*goal) - i128::from(number))))
        };
        let may_add = from.version.is_some()
            || from.value.is_none_or(|value| matches!(value, Value::Number(number) if is_near(number)));
        for (request, _) in
            free.into_iter().filter(|(request, _)| may_add || !matches!(request, Request::Add(_)))
        {
            if let Some(next) = apply(request, from) {
                let mut used = used.clone();
                *used.entry(request).or_default() += 1;
                to.push((next, used));
            }
        }
    }
}

/// Returns the number at which the hidden steps before a state must end, if they must end at one.
fn goal(state: &Seen<'_>) -> Option<i64> {
    match (state.made_by.map(|change| change.request), state.value) {
        (None, Some(Value::Number(number))) => Some(number),
        (Some(Request::Add(by)), Some(Value::Number(sum))) => sum.checked_sub(by),
        (change, _) => expected(&change?),
    }
}

/// Returns the number that a change wants to find.
fn expected(request: &Request) -> Option<i64> {
    match request {
        Request::Set { when: Condition::Holds(Value::Number(number)), .. }
        | Request::Delete(Condition::Holds(Value::Number(number))) => Some(*number),
        Request::Get | Request::Set { .. } | Request::Add(_) | Request::Delete(_) => None,
    }
}

/// Returns the hidden state after a change; `None` if it changes nothing in this position.
fn apply(request: Request, position: Position) -> Option<Position> {
    let holds = |when| match when {
        Condition::Always => true,
        Condition::Absent => position.value.is_none(),
        Condition::Version(version) => position.value.is_some() && position.version == Some(version),
        Condition::Holds(value) => position.value == Some(value),
    };
    let (value, expires_from) = match (request, position.value) {
        (Request::Set { value, when, expires_from }, _) if holds(when) => {
            let kept = if matches!(when, Condition::Holds(_)) { position.expires_from } else { None };
            (Some(value), expires_from.or(kept))
        }
        (Request::Add(by), None) => (Some(Value::Number(by)), None),
        (Request::Add(by), Some(Value::Number(number))) => {
            (Some(Value::Number(number.checked_add(by)?)), position.expires_from)
        }
        (Request::Delete(when), Some(_)) if holds(when) => (None, None),
        (Request::Get | Request::Set { .. } | Request::Add(_) | Request::Delete(_), _) => return None,
    };
    Some(Position { value, expires_from, version: None, absences: position.absences })
}

/// Notes a way to a position. Returns whether the position is new, or has more unknown changes left than before.
fn merge(positions: &mut Positions, position: Position, used: &Used) -> bool {
    match positions.entry(position) {
        Entry::Vacant(place) => {
            place.insert(used.clone());
            true
        }
        Entry::Occupied(mut known) => {
            let mut is_better = false;
            known.get_mut().retain(|request, count| {
                let other = used.get(request).copied().unwrap_or(0);
                is_better |= other < *count;
                *count = other.min(*count);
                *count > 0
            });
            is_better
        }
    }
}
