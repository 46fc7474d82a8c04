//! Estimates when the answer to a message with several changes is overdue, so that the client [polls](super::early) for
//! their outcomes.

use std::time::Duration;

use parking_lot::Mutex;

/// Bounds of the pause before a poll. It begins at twice the usual time of a message, and doubles.
const PAUSE_MIN: Duration = Duration::from_millis(2);
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(250);

/// The moving average spans about this many messages.
const SAMPLES: u32 = 8;

/// The moving average of the time that a message without a slow change takes.
#[derive(Default)]
pub(super) struct UsualTime(Mutex<Duration>);

impl UsualTime {
    pub(super) fn first_pause(&self) -> Duration {
        (*self.0.lock() * 2).clamp(PAUSE_MIN, PAUSE_MAX)
    }

    pub(super) fn saw(&self, time: Duration) {
        // The sample is capped, because all changes of the message may have been slow.
        let time = time.min(self.first_pause() * 2);
        let mut usual = self.0.lock();
        *usual = (*usual * (SAMPLES - 1) + time) / SAMPLES;
    }
}
