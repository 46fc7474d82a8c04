//! The times at which operations start.
//!
//! Without a rate the load is a closed loop: an operation starts when an earlier one ends. A slow cluster then gets
//! fewer operations, so the latencies hide how long other users would have waited (coordinated omission). With a rate
//! the loop is open: each operation is due at a fixed time, and its latency counts from then.

use std::time::Duration;

use crate::args::bench::BenchOp;

#[derive(Clone, Copy, Debug)]
pub(super) struct Schedule {
    ops: u64,
    duration: Option<Duration>,
    rate: Option<u64>,
}

impl Schedule {
    pub(super) fn new(op: &BenchOp) -> Self {
        Self { ops: op.ops(), duration: op.duration(), rate: op.rate }
    }

    /// Whether operation `number`, counted from 0, may start at this time after the first.
    pub(super) fn has(&self, number: u64, elapsed: Duration) -> bool {
        number < self.ops && self.duration.is_none_or(|duration| elapsed < duration)
    }

    /// The time at which an operation is due, counted from the first; `None` if there is no such operation.
    pub(super) fn due(&self, number: u64) -> Option<Duration> {
        let rate = self.rate.unwrap_or(u64::MAX);
        let nanos = u128::from(number) * 1_000_000_000 / u128::from(rate);
        let due = Duration::from_nanos(u64::try_from(nanos).ok()?);
        if self.has(number, due) { Some(due) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(ops: u64, ms: Option<u64>, rate: u64) -> Schedule {
        Schedule { ops, duration: ms.map(Duration::from_millis), rate: Some(rate) }
    }

    #[test]
    fn operations_are_due_at_the_rate_until_the_end() {
        let dues = |schedule: Schedule| {
            let dues = (0..10).map_while(|number| schedule.due(number));
            dues.map(|due| due.as_micros()).collect::<Vec<_>>()
        };
        assert_eq!(dues(schedule(4, None, 1_000)), [0, 1_000, 2_000, 3_000]);
        assert_eq!(dues(schedule(9, Some(3), 1_000)), [0, 1_000, 2_000]);
        assert_eq!(dues(schedule(u64::MAX, Some(1), 3_000)), [0, 333, 666]);
    }

    #[test]
    fn a_long_run_does_not_drift() {
        let day = Duration::from_secs(24 * 60 * 60);
        assert_eq!(schedule(u64::MAX, None, 70_000).due(70_000 * day.as_secs()), Some(day));
    }

    #[test]
    fn without_a_rate_time_or_number_end_the_operations() {
        let schedule = Schedule { ops: 5, duration: Some(Duration::from_secs(1)), rate: None };
        assert!(schedule.has(4, Duration::from_millis(999)));
        assert!(!schedule.has(5, Duration::ZERO));
        assert!(!schedule.has(0, Duration::from_secs(1)));
    }
}
