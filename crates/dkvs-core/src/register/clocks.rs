//! The cluster's time: the median of several wall clocks, so that one wrong clock decides nothing.
//!
//! A proposer sets and checks expiries, and derives versions from the time. So each server periodically samples the
//! clocks of a few others, its *witnesses*, and extrapolates the samples with its own monotonic clock:
//!
//! ```text
//!   own clock   witnesses         time
//!   12:00       12:00  12:00      12:00 by its own clock
//!   14:00       12:00  12:00      12:00 by theirs
//!   12:00       14:00  12:00      12:00 by its own clock
//!   14:00       12:00             no majority: expiries count from 14:00, and end by 12:00
//! ```
//! A sample bounds a clock to within the call's round trip. As in TrueTime (Corbett et al. 2012), the result is a range
//! too: new expiries are computed from its upper end, and checked against its lower end. So uncertainty makes a lock
//! expire late, not early.
//!
//! The median does not help if at least half of these clocks are wrong, or if the monotonic clock stops.

use std::time::Duration;

use smallvec::SmallVec;

use crate::causal::hlc::WallMs;

/// The most witnesses of a server. With its own that makes five clocks, which outvote two wrong ones.
pub const WITNESSES_MAX: usize = 4;

/// A server uses its own clock while that is this close to the median.
pub const TOLERANCE_MS: u64 = 100;

/// Samples drift, so a sample is dropped when one arrives that is this much newer.
const AGE_MAX: Duration = Duration::from_secs(100);

/// The time on one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Time {
    /// The time that commands see, and from which new expiries are computed.
    pub now: WallMs,
    /// The time against which expiries are checked. It is not after `now`.
    pub earliest: WallMs,
    /// A lower bound on how far this server's clock is ahead of the median. Negative if it is behind.
    pub error_ms: i64,
}

/// Reads a server's [`Time`], on any thread.
pub type ReadTime = std::sync::Arc<dyn Fn() -> Time + Send + Sync>;

impl Time {
    /// Whether this is the server's own clock, which is steadier than a median.
    #[must_use]
    pub fn is_own(&self) -> bool {
        self.error_ms.unsigned_abs() <= TOLERANCE_MS
    }
}

/// One server's samples of its witnesses' clocks. `W` identifies a witness. Durations are readings of this server's
/// monotonic clock.
#[derive(Clone, Debug)]
pub struct Clocks<W> {
    /// Oldest first.
    answers: Vec<ClockSample<W>>,
}

#[derive(Clone, Debug)]
struct ClockSample<W> {
    witness: W,
    heard: Duration,
    /// The witness's wall time at the moment when this server's monotonic clock showed 0. A sample keeps this offset,
    /// because it stays the same as time passes.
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
    /// Records a witness's wall time, from a call that was sent at `sent` and answered at `heard`.
    pub fn hear(&mut self, witness: W, wall_ms: WallMs, sent: Duration, heard: Duration) {
        // All three clocks are rounded down to milliseconds.
        let low = signed(wall_ms).saturating_sub(ms(heard) + 1);
        let high = signed(wall_ms).saturating_sub(ms(sent) - 1);
        let mut origin = Bounds { low, high };
        if let Some(at) = self.answers.iter().position(|answer| answer.witness == witness) {
            // Intersecting with the previous sample keeps a slow call from widening the bounds of a quick one.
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

    /// Drops the samples of the witnesses that `stays` rejects.
    pub fn retain(&mut self, stays: impl Fn(&W) -> bool) {
        self.answers.retain(|answer| stays(&answer.witness));
    }

    /// Whether no witness has answered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.answers.is_empty()
    }

    /// The cluster's time, given that this server's clocks show `wall_ms` and `monotonic`.
    #[must_use]
    pub fn time(&self, wall_ms: WallMs, monotonic: Duration) -> Time {
        let own = signed(wall_ms);
        // If this server's time is within every witness's bounds, it is within those of the median too.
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

    /// Whether every witness's clock is known to be close to this server's.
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

/// The lower and the upper median. They are equal for an odd number of times.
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
