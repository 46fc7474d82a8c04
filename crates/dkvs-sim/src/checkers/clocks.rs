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
