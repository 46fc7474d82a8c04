//! The retransmission timeout, from measured round trips (RFC 6298).
//!
//! With a fixed timeout, callers repeat each request to a server that is far away or short of CPU, and then suspect a
//! restart. Their retransmissions and handshakes slow it further.
//!
//! A round trip ends with the server's first reaction, so it includes the work for a quick request.

use std::time::Duration;

use tokio::time::Instant;

/// How long a measurement is used. Older ones say nothing about the present load.
const MEMORY: Duration = Duration::from_secs(5);

/// What is known about the round trips to one server, or to all.
#[derive(Debug, Default)]
pub(super) struct RoundTrips {
    /// The smoothed round trip, and its mean deviation.
    estimate: Option<(Duration, Duration)>,
    /// The timeout, and when it was set.
    timeout: Option<(Duration, Instant)>,
}

/// What the first reply to a request shows about the round trip.
#[derive(Clone, Copy, Debug)]
pub(super) enum Sample {
    /// The request was sent once, and the reply took this long.
    Took(Duration),
    /// The request was retransmitted, so the reply may belong to any transmission (Karn's algorithm). The timeout had
    /// backed off to this.
    BackedOff(Duration),
}

impl RoundTrips {
    pub(super) fn learn(&mut self, sample: Sample, now: Instant) {
        let timeout = match sample {
            Sample::BackedOff(timeout) => timeout,
            Sample::Took(took) => {
                // Without a recent sample the estimate starts anew.
                let known = if self.timeout(now).is_some() { self.estimate } else { None };
                let (smoothed, deviation) = known.map_or((took, took / 2), |(smoothed, deviation)| {
                    ((smoothed * 7 + took) / 8, (deviation * 3 + smoothed.abs_diff(took)) / 4)
                });
                self.estimate = Some((smoothed, deviation));
                // A steady path has hardly any deviation, but the next request may need the disk.
                smoothed + (deviation * 4).max(smoothed / 2)
            }
        };
        self.timeout = Some((timeout, now));
    }

    /// The retransmission timeout; `None` without a recent sample.
    pub(super) fn timeout(&self, now: Instant) -> Option<Duration> {
        self.timeout.filter(|(_, set)| now - *set < MEMORY).map(|(timeout, _)| timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_steady_path_is_given_half_as_much_again_as_it_takes() {
        let (mut round_trips, now) = (RoundTrips::default(), Instant::now());
        round_trips.learn(Sample::Took(MS * 120), now);
        assert_eq!(round_trips.timeout(now), Some(MS * 360));
        (0..20).for_each(|_| round_trips.learn(Sample::Took(MS * 120), now));
        assert_eq!(round_trips.timeout(now), Some(MS * 180));
    }

    #[test]
    fn a_timeout_that_has_backed_off_holds_until_a_request_is_answered_at_its_first_try() {
        let (mut round_trips, now) = (RoundTrips::default(), Instant::now());
        round_trips.learn(Sample::Took(MS * 2), now);
        round_trips.learn(Sample::BackedOff(MS * 100), now);
        assert_eq!(round_trips.timeout(now), Some(MS * 100));
        round_trips.learn(Sample::Took(MS * 2), now);
        assert_eq!(round_trips.timeout(now), Some(MS * 5));
    }

    #[test]
    fn an_overload_is_forgotten() {
        let (mut round_trips, then) = (RoundTrips::default(), Instant::now());
        round_trips.learn(Sample::Took(MS * 900), then);
        let now = then + MEMORY;
        assert_eq!(round_trips.timeout(now), None);
        round_trips.learn(Sample::Took(MS), now);
        assert_eq!(round_trips.timeout(now), Some(MS * 3));
    }
}
