//! Exponential backoff, which limits the rate of retries.

use std::time::Duration;

/// A pause that doubles with each failure, up to a limit.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    pause: Duration,
}

impl Backoff {
    /// Begins with a pause of `min`.
    #[must_use]
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, pause: min }
    }

    /// How long to wait before the next attempt.
    #[must_use]
    pub fn pause(&self) -> Duration {
        self.pause
    }

    /// Doubles the pause, up to the limit. Call this after a failure.
    pub fn grow(&mut self) {
        self.pause = self.pause.saturating_mul(2).min(self.max);
    }

    /// Returns to the shortest pause. Call this after a success.
    pub fn reset(&mut self) {
        self.pause = self.min;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_its_limit_and_begins_anew_after_a_success() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        for seconds in [1, 2, 4, 5, 5] {
            assert_eq!(backoff.pause().as_secs(), seconds);
            backoff.grow();
        }
        backoff.reset();
        assert_eq!(backoff.pause().as_secs(), 1);
    }
}
