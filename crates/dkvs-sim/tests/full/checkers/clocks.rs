//! The bounds of the servers' wall clocks.

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_sim::checkers::clocks::{earliest, latest};
use dkvs_sim::history::{ClockState, History, Micros};

/// The bounds allow for a step of simulated time.
const SLACK_MS: WallMs = 20;

const RIGHT: ClockState = ClockState { from: 0, skew_ms: 0, stands_at_ms: None };

#[test]
fn the_bounds_hold_for_every_clock_at_every_time_between() {
    let mut history = History::default();
    let right = |ms: u64| RIGHT.wall_ms(ms * 1_000);
    let bounds =
        |history: &History| (earliest(history, 5_000_000, 6_000_000), latest(history, 5_000_000, 6_000_000));
    assert_eq!(bounds(&history), (right(5_000) - SLACK_MS, right(6_000) + SLACK_MS));
    let state =
        |from_ms: u64, skew_ms, stands_at_ms| ClockState { from: from_ms * 1_000, skew_ms, stands_at_ms };
    let ahead = ServerIndex::new(0);
    history.clocks.insert(ahead, vec![state(1_000, 90_000, None), state(2_000, 0, None)]);
    assert_eq!(bounds(&history), (right(5_000) - SLACK_MS, right(6_000) + SLACK_MS), "over by then");
    history.clocks.insert(ahead, vec![state(1_000, 90_000, None), state(5_500, -90_000, None)]);
    let (low, high) = bounds(&history);
    assert_eq!((low, high), (right(5_500) - SLACK_MS - 90_000, right(5_500) + SLACK_MS + 90_000));
    history.clocks.insert(ServerIndex::new(1), vec![state(4_000, -100_000, Some(4_000))]);
    assert_eq!(bounds(&history), (right(4_000) - 100_000, high), "it stood still");
    assert_eq!(latest(&history, 0, 5_000_000), right(5_000) + SLACK_MS + 90_000);
    assert!(latest(&history, 0, Micros::MAX) > right(1_000_000));
}
