//! Paces background calls to many servers, according to how long their answers take.
//!
//! In an overloaded cluster, timeouts cause probes, and probes cause timeouts. Pacing breaks that circle: on average,
//! less than one call to a live server is in flight, however slow servers are. Dead servers give no sample, and so
//! delay nothing.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

/// Round trips between the starts of two calls.
const ROUND_TRIPS: u32 = 2;

const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Admits callers one at a time, in the order of their arrival, with a pause before each.
#[derive(Debug, Default)]
pub struct Pacer {
    /// A decaying maximum of the sampled round trips.
    round_trip: Mutex<Duration>,
    queue: tokio::sync::Mutex<()>,
}

impl Pacer {
    /// Records the round trip of a cheap call.
    pub fn sample(&self, round_trip: Duration) {
        let mut known = self.round_trip.lock();
        *known = round_trip.max(*known / 2);
    }

    /// Waits until the next call may begin.
    pub async fn wait(&self) {
        let _first = self.queue.lock().await;
        let pause = (*self.round_trip.lock() * ROUND_TRIPS).min(PAUSE_MAX);
        sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_slow_answer_spaces_calls_until_quick_ones_follow() {
        let pacer = Pacer::default();
        let ten_calls = async || {
            let start = Instant::now();
            join_all((0..10).map(|_| pacer.wait())).await;
            start.elapsed().as_millis()
        };
        pacer.sample(Duration::from_millis(200));
        assert_eq!(ten_calls().await, 4_000);
        (0..10).for_each(|_| pacer.sample(Duration::from_millis(1)));
        assert_eq!(ten_calls().await, 20);
    }
}
