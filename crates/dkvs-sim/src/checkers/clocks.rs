//! The earliest and latest times that servers' wall clocks can have shown. They bound the moment at which a
//! value expires.
//!
//! A client does not know which server read its clock for a request, or when exactly. So the bounds hold for
//! all servers, and always include a correct clock. They are slightly too wide, because machines act within a
//! step of simulated time, and faults between steps.

use dkvs_core::causal::hlc::WallMs;

use crate::history::{ClockState, History, Micros};

/// Longer than any step.
pub(super) const STEP_MAX: Micros = 20_000;

/// A server that goes by other clocks knows them only to within a round trip, and takes no slower sample.
const SAMPLE_ERROR_MS: u64 = 500;

pub(super) const RIGHT: ClockState = ClockState { from: 0, skew_ms: 0, stands_at_ms: None };

/// Returns the latest time that any server's clock can have shown between two moments.
#[must_use]
pub fn latest(history: &History, from: Micros, to: Micros) -> WallMs {
    shown(history, from, to).map(|(_, latest)| latest).max().unwrap_or(WallMs::MAX)
}

/// Returns the earliest time that any server's clock can have shown between two moments.
#[must_use]
pub fn earliest(history: &History, from: Micros, to: Micros) -> WallMs {
    shown(history, from, to).map(|(earliest, _)| earliest).min().unwrap_or(0)
}

/// Returns the earliest and the latest time by which a read between two moments can have hidden expired values.
///
/// That is the server's own clock, the lower end of a median, or the earlier of two clocks, and their samples may be
/// old. So it can be as far behind as one clock has been by then, and as far ahead as two.
pub(crate) fn of_read(history: &History, from: Micros, to: Micros) -> (WallMs, WallMs) {
    let errors = || history.clocks.values().map(|states| errors_until(states, to));
    let mut behind_ms = errors().map(|(behind_ms, _)| behind_ms).max().unwrap_or(0);
    if errors().any(|errors| errors != (0, 0)) {
        behind_ms += SAMPLE_ERROR_MS;
    }
    (
        earliest(history, from, to)
            .min(RIGHT.wall_ms(from.saturating_sub(STEP_MAX)).saturating_sub(behind_ms)),
        latest(history, from, to).max(latest_of_two(history, to)),
    )
}

/// Returns the earliest and the latest time from which a write between two moments can have taken its timestamp, or
/// counted its TTL.
///
/// That is a median of clocks, or the later of two, and their samples may be old. So it can be as far behind as two
/// clocks have been by then, and as far ahead as one.
pub(crate) fn of_write(history: &History, from: Micros, to: Micros) -> (WallMs, WallMs) {
    let errors = || history.clocks.values().map(|states| errors_until(states, to));
    let behind_ms = second_largest(errors().map(|(behind_ms, _)| behind_ms));
    let mut ahead_ms = errors().map(|(_, ahead_ms)| ahead_ms).max().unwrap_or(0);
    if errors().any(|errors| errors != (0, 0)) {
        ahead_ms += SAMPLE_ERROR_MS;
    }
    (
        earliest(history, from, to)
            .min(RIGHT.wall_ms(from.saturating_sub(STEP_MAX)).saturating_sub(behind_ms)),
        latest(history, from, to).max(RIGHT.wall_ms(to.saturating_add(STEP_MAX)) + ahead_ms),
    )
}

/// Returns the latest time that two clocks can have shown until a moment. It takes two to destroy what has expired.
fn latest_of_two(history: &History, to: Micros) -> WallMs {
    let ahead_ms = second_largest(history.clocks.values().map(|states| errors_until(states, to).1));
    RIGHT.wall_ms(to.saturating_add(STEP_MAX)) + ahead_ms
}

/// The most that a clock has been behind, and ahead.
fn errors_until(states: &[ClockState], to: Micros) -> (u64, u64) {
    let to = to.saturating_add(STEP_MAX);
    let mut behind_ms = 0;
    let mut ahead_ms = 0;
    for (at, state) in states.iter().enumerate().filter(|(_, state)| state.from <= to) {
        let until = states.get(at + 1).map_or(to, |next| next.from.saturating_add(STEP_MAX).min(to));
        behind_ms = behind_ms.max(RIGHT.wall_ms(until).saturating_sub(state.wall_ms(until)));
        ahead_ms = ahead_ms.max(state.wall_ms(state.from).saturating_sub(RIGHT.wall_ms(state.from)));
    }
    (behind_ms, ahead_ms)
}

fn second_largest(errors: impl Iterator<Item = u64>) -> u64 {
    let mut errors = Vec::from_iter(errors);
    errors.sort_unstable();
    errors.into_iter().nth_back(1).unwrap_or(0)
}

/// Returns the times that each clock showed at the beginning and end of each of its states.
fn shown(history: &History, from: Micros, to: Micros) -> impl Iterator<Item = (WallMs, WallMs)> {
    let (from, to) = (from.saturating_sub(STEP_MAX), to.saturating_add(STEP_MAX));
    let of_states = history.clocks.values().flat_map(move |states| {
        states.iter().enumerate().map(move |(at, state)| {
            let until = states.get(at + 1).map_or(Micros::MAX, |next| next.from.saturating_add(STEP_MAX));
            (*state, until)
        })
    });
    let states = std::iter::once((RIGHT, Micros::MAX)).chain(of_states);
    states.filter(move |(state, until)| state.from <= to && *until >= from).map(move |(state, until)| {
        (state.wall_ms(from.max(state.from.saturating_sub(STEP_MAX))), state.wall_ms(to.min(until)))
    })
}
