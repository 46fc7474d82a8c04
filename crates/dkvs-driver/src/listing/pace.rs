//! Sizes the requests of a listing.
//!
//! On a slow disk, a request that timed out would time out again. So the next request asks for fewer records and waits
//! longer. Quick answers undo both changes.

use std::time::Duration;

use tokio::time::Instant;

/// The most records that a server scans for one request.
pub(crate) const RECORDS_MAX: usize = 4_096;

/// After a timeout the request shrinks to a quarter, but not below this many records.
const RECORDS_MIN: usize = 16;

/// The longest timeout of one request, as a multiple of the client's timeout.
const REQUEST_TIMEOUTS_MAX: u32 = 8;

/// The size and the timeout of a listing's requests.
pub struct Pace {
    records: usize,
    records_max: usize,
    timeout: Duration,
    timeout_min: Duration,
    /// When the last request began.
    begun: Instant,
}

impl Pace {
    /// Begins with pages of `records`, and lets them grow to `records_max`.
    pub fn new(records: usize, records_max: usize, timeout: Duration) -> Self {
        Self {
            records: records.min(records_max),
            records_max,
            timeout,
            timeout_min: timeout,
            begun: Instant::now(),
        }
    }

    /// Starts the clock of a request.
    pub(crate) fn begin(&mut self) {
        self.begun = Instant::now();
    }

    pub(crate) fn records(&self) -> u32 {
        u32::try_from(self.records).unwrap_or(u32::MAX)
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.begun + self.timeout
    }

    pub(crate) fn answered(&mut self) {
        self.speed_up(self.begun.elapsed());
    }

    /// Speeds up after a quick answer: first restores the timeout, then asks for more records.
    fn speed_up(&mut self, taken: Duration) {
        if taken > self.timeout / 3 {
            return;
        }
        if self.timeout > self.timeout_min {
            self.timeout /= 2;
        } else {
            self.records = self.records.saturating_mul(2).min(self.records_max);
        }
    }

    pub(crate) fn slow_down(&mut self) {
        self.records = (self.records / 4).max(RECORDS_MIN).min(self.records);
        self.timeout =
            self.timeout.saturating_mul(2).min(self.timeout_min.saturating_mul(REQUEST_TIMEOUTS_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 100 requests are late, if a record takes this long.
    fn late_requests(pace: &mut Pace, per_record: Duration) -> usize {
        let is_late = |_: &u32| {
            let taken = per_record * u32::try_from(pace.records).unwrap();
            let is_late = taken >= pace.timeout;
            if is_late {
                pace.slow_down();
            } else {
                pace.speed_up(taken);
            }
            is_late
        };
        (0..100).filter(is_late).count()
    }

    #[test]
    fn requests_shrink_to_what_a_disk_can_do_and_grow_again() {
        let timeout = Duration::from_secs(1);
        let mut pace = Pace::new(RECORDS_MAX, RECORDS_MAX, timeout);
        assert_eq!(late_requests(&mut pace, Duration::from_millis(5)), 2);
        assert_eq!(late_requests(&mut pace, Duration::from_micros(1)), 0);
        assert_eq!((pace.records, pace.timeout), (RECORDS_MAX, timeout));
    }
}
