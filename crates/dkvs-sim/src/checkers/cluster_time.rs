//! Bounds for the time that registers use: a server's own clock, or the median of several.
//!
//! Servers remember each other's clocks, so each error counts for the rest of the run. A clock that is far off is
//! *wild*. As long as only one server has such a clock, it is outvoted: it may make values last longer, but not
//! shorter.
//!
//! A clock that stands still has no error here, because its server gets no newer request.

use std::ops::RangeInclusive;

use dkvs_core::causal::hlc::WallMs;

use super::clocks::{RIGHT, STEP_MAX};
use crate::history::{ClockState, History, Micros};

/// After a failover, a value lasts this much longer.
pub const GRACE_MS: u64 = 500;

/// A server knows another one's clock to within the round trip of its question, which takes at most this long.
const DOUBT_MS: u64 = 500;

/// A smaller error may pass for the doubt about clocks that are nearly right.
const WILD_MS: u64 = 1_500;

/// Returns the times that a command can have seen between two moments.
#[must_use]
pub fn seen(history: &History, from: Micros, to: Micros) -> RangeInclusive<WallMs> {
    let least = *errors_ms(&heeded(history, to)).start();
    let greatest = *errors_ms(&states(history, to)).end();
    let earliest = RIGHT.wall_ms(from.saturating_sub(STEP_MAX)).saturating_add_signed(least);
    earliest..=RIGHT.wall_ms(to + STEP_MAX).saturating_add_signed(greatest) + doubt_ms(history, to)
}

/// Returns a time that had passed for all servers between two moments.
#[must_use]
pub fn passed(history: &History, from: Micros, to: Micros) -> WallMs {
    let least = *errors_ms(&states(history, to)).start();
    RIGHT.wall_ms(from.saturating_sub(STEP_MAX)).saturating_add_signed(least) - doubt_ms(history, to)
}

/// Returns by how much the clocks up to a moment can have shortened a time to live.
///
/// The grace after a failover covers clocks that differ. Nothing covers a small jump.
#[must_use]
pub fn shortening_ms(history: &History, until: Micros) -> u64 {
    let clocks = heeded(history, until);
    let errors = errors_ms(&clocks);
    let spread_ms = errors.end().abs_diff(*errors.start());
    let has_jumped = clocks.iter().any(|states| {
        let first = states.iter().rfind(|state| state.from == 0).map_or(0, |state| state.skew_ms);
        states.iter().any(|state| state.skew_ms != first)
    });
    STEP_MAX / 1_000 + if has_jumped { spread_ms } else { spread_ms.saturating_sub(GRACE_MS) }
}

/// Whether some clock was so far ahead that versions may still be ahead of the time when the servers have settled.
#[must_use]
pub fn was_far_ahead(history: &History) -> bool {
    history.clocks.values().flatten().any(|state| state.skew_ms > WILD_MS.cast_signed())
}

/// Whether some clock was far ahead or behind.
#[must_use]
pub fn was_far_off(history: &History) -> bool {
    history.clocks.values().flatten().any(|state| state.skew_ms.unsigned_abs() > WILD_MS)
}

/// While all clocks are right, each server uses its own.
fn doubt_ms(history: &History, until: Micros) -> u64 {
    if states(history, until).iter().all(Vec::is_empty) { 0 } else { DOUBT_MS }
}

/// The states of each clock up to a moment.
fn states(history: &History, until: Micros) -> Vec<Vec<ClockState>> {
    let has_begun = |state: &ClockState| state.from <= until + STEP_MAX;
    history.clocks.values().map(|states| states.iter().copied().filter(has_begun).collect()).collect()
}

/// The same, without those that are outvoted.
fn heeded(history: &History, until: Micros) -> Vec<Vec<ClockState>> {
    let is_wild = |state: &ClockState| state.skew_ms.unsigned_abs() > WILD_MS;
    let mut clocks = states(history, until);
    if clocks.iter().filter(|states| states.iter().any(is_wild)).count() == 1 {
        clocks.iter_mut().for_each(|states| states.retain(|state| !is_wild(state)));
    }
    clocks
}

/// The least and the greatest error, with that of a right clock.
fn errors_ms(clocks: &[Vec<ClockState>]) -> RangeInclusive<i64> {
    let errors = clocks.iter().flatten().map(|state| state.skew_ms);
    errors.clone().fold(0, i64::min)..=errors.fold(0, i64::max)
}
