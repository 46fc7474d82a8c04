//! The cluster's time: the median of several wall clocks, so that one wrong clock decides nothing.
//!
//! A proposer sets and ends expiries, and makes versions from the time. So each server asks a few others, its
//! *witnesses*, for their clocks now and then, and lets their answers run on with its own monotonic clock:
//!
//! ```text
//!   own clock   witnesses         time
//!   12:00       12:00  12:00      12:00 by its own clock
//!   14:00       12:00  12:00      12:00 by theirs
//!   12:00       14:00  12:00      12:00 by its own clock
//!   14:00       12:00             no majority: expiries count from 14:00, and end by 12:00
//! ```
//! An answer bounds a clock to within the call's round trip. As in TrueTime (Corbett et al. 2012), the result is a
//! range too: expiries count from its end, and values expire by its start. So doubt makes a lock end late, not early.
//!
//! Not covered: half of these clocks or more are wrong, or the monotonic clock stands still.

use std::time::Duration;

use smallvec::SmallVec;

use crate::causal::hlc::WallMs;

/// Five clocks outvote two wrong ones.
pub const WITNESSES_MAX: usize = 4;

/// A server uses its own clock while that is this close to the median.
pub const TOLERANCE_MS: u64 = 100;

/// An answer drifts, so it goes once another one is this much newer.
const AGE_MAX: Duration = Duration::from_secs(100);

/// The time on one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Time {
    /// The time that commands see, and from which expiries count.
    pub now: WallMs,
    /// The time by which values expire. It is not after `now`.
    pub earliest: WallMs,
    /// How far the own clock is ahead of the median at least. Negative if it is behind.
    pub error_ms: i64,
}

impl Time {
    /// Whether this is the server's own clock, which is steadier than a median.
    #[must_use]
    pub fn is_own(&self) -> bool {
        self.error_ms.unsigned_abs() <= TOLERANCE_MS
    }
}

/// What one server knows about the clocks of its witnesses, whom `W` names. Durations are readings of its monotonic
/// clock.
#[derive(Clone, Debug)]
pub struct Clocks<W> {
    /// Oldest first.
    answers: Vec<ClockSample<W>>,
}

#[derive(Clone, Debug)]
struct ClockSample<W> {
    witness: W,
    heard: Duration,
    /// What its clock showed when the monotonic one showed 0.
    origin: Bounds,
}

#[derive(Clone, Copy, Debug)]
struct Bounds {
    low: i64,
    high: i64,
}

impl<W> Default for Clocks<W> {
    fn default() -> Self {
        Self { answers: Vec::new() }
    }
}

impl<W: PartialEq> Clocks<W> {
    /// A witness has told its clock, in a call from `sent` to `heard`.
    pub fn hear(&mut self, witness: W, wall_ms: WallMs, sent: Duration, heard: Duration) {
        // All three clocks are rounded down to milliseconds.
        let low = signed(wall_ms).saturating_sub(ms(heard) + 1);
        let high = signed(wall_ms).saturating_sub(ms(sent) - 1);
        let mut origin = Bounds { low, high };
        if let Some(at) = self.answers.iter().position(|answer| answer.witness == witness) {
            // A slow call must not spoil the bounds of a quick one.
            let before = self.answers.remove(at).origin;
            let both = Bounds { low: low.max(before.low), high: high.min(before.high) };
            if both.low <= both.high {
                origin = both;
            }
        }
        self.answers.retain(|answer| heard.saturating_sub(answer.heard) <= AGE_MAX);
        if self.answers.len() == WITNESSES_MAX {
            self.answers.remove(0);
        }
        self.answers.push(ClockSample { witness, heard, origin });
    }

    /// Forgets the witnesses that do not `stay`.
    pub fn retain(&mut self, stays: impl Fn(&W) -> bool) {
        self.answers.retain(|answer| stays(&answer.witness));
    }

    /// Whether no witness has answered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.answers.is_empty()
    }

    /// The time, if the own clocks show `wall_ms` and `monotonic`.
    #[must_use]
    pub fn time(&self, wall_ms: WallMs, monotonic: Duration) -> Time {
        let own = signed(wall_ms);
        // If every witness may show the own time, so may their median.
        if self.bounds(monotonic).all(|bounds| (bounds.low..=bounds.high).contains(&own)) {
            return Time { now: wall_ms, earliest: wall_ms, error_ms: 0 };
        }
        let (low_first, low_last) = medians(own, self.bounds(monotonic).map(|bounds| bounds.low));
        let (high_first, high_last) = medians(own, self.bounds(monotonic).map(|bounds| bounds.high));
        let ahead_ms = own.saturating_sub(high_first).max(0);
        let behind_ms = low_last.saturating_sub(own).max(0);
        let error_ms = if ahead_ms >= behind_ms { ahead_ms } else { -behind_ms };
        let time = Time { now: wall_ms, earliest: wall_ms, error_ms };
        if time.is_own() {
            time
        } else {
            Time { now: unsigned(high_last), earliest: unsigned(low_first), error_ms }
        }
    }

    /// Whether every witness is known to be close to the own clock.
    #[must_use]
    pub fn all_agree(&self, wall_ms: WallMs, monotonic: Duration) -> bool {
        let is_close = |bound: i64| bound.abs_diff(signed(wall_ms)) <= TOLERANCE_MS;
        self.bounds(monotonic).all(|bounds| is_close(bounds.low) && is_close(bounds.high))
    }

    /// What each witness's clock shows at this moment.
    fn bounds(&self, monotonic: Duration) -> impl Iterator<Item = Bounds> {
        let elapsed_ms = ms(monotonic);
        self.answers.iter().map(move |ClockSample { origin, .. }| Bounds {
            low: origin.low.saturating_add(elapsed_ms),
            high: origin.high.saturating_add(elapsed_ms),
        })
    }
}

/// The two times in the middle. They are the same if their number is odd.
fn medians(own: i64, others: impl Iterator<Item = i64>) -> (i64, i64) {
    let mut times: SmallVec<[i64; WITNESSES_MAX + 1]> = others.chain([own]).collect();
    times.sort_unstable();
    (times[(times.len() - 1) / 2], times[times.len() / 2])
}

fn ms(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX - 1)
}

fn signed(time: WallMs) -> i64 {
    i64::try_from(time).unwrap_or(i64::MAX)
}

fn unsigned(time: i64) -> WallMs {
    time.max(0).unsigned_abs()
}
