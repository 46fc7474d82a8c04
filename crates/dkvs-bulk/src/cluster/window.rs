//! The *window*: the number of requests that a bulk operation may have in flight.

use std::time::Duration;

/// The maximum of requests in flight. More do not raise the throughput.
const REQUESTS_MAX: usize = 128;

/// Enough reads in flight to keep nearby servers busy. More would only queue in front of other clients' requests.
const NEAR_READS: usize = 32;

/// The window grows by one read for each such interval in the round trip to a distant cluster.
const READ_TIME: Duration = Duration::from_micros(50);

/// The initial window. The first answers show how long the values are.
const REQUESTS_FIRST: usize = 2;

/// The approximate maximum bytes of values in flight. More would queue until they time out.
pub(super) const BYTES_MAX: usize = 16 << 20;

/// Sizes the window by the length of recent values, so that long values do not fill the memory and short ones are fast.
pub(crate) struct Window {
    answers: usize,
    /// The length of the longest recent value. It decays slowly.
    len: usize,
    requests_max: usize,
}

impl Window {
    pub(crate) fn new() -> Self {
        Self { answers: 0, len: 1, requests_max: REQUESTS_MAX }
    }

    /// Records the length of a value, and widens the window by one request.
    pub(crate) fn saw(&mut self, len: usize) {
        self.answers += 1;
        // Each answer shrinks the remembered length a little, so one long value does not narrow the window forever.
        self.len = len.max(self.len - self.len / REQUESTS_MAX).max(1);
    }

    /// Records the length of a value that is about to be sent, and does not widen the window.
    pub(crate) fn saw_unanswered(&mut self, len: usize) {
        self.len = self.len.max(len);
    }

    /// Records a read's latency, which can only lower the limit. The fastest read has not queued, so it measures the
    /// network's round trip.
    pub(crate) fn saw_read(&mut self, took: Duration) {
        let on_the_wire = usize::try_from(took.as_micros() / READ_TIME.as_micros()).unwrap_or(REQUESTS_MAX);
        self.requests_max = self.requests_max.min(NEAR_READS.saturating_add(on_the_wire));
    }

    /// The longest value that a read which begins now may keep. A full window of such values has twice [`BYTES_MAX`].
    pub(crate) fn answer_len_max(&self) -> usize {
        self.len.max(BYTES_MAX / REQUESTS_MAX).saturating_mul(2)
    }

    pub(crate) fn has_capacity(&self, in_flight: usize) -> bool {
        let requests = (BYTES_MAX / self.len).min(REQUESTS_FIRST + self.answers).min(self.requests_max);
        in_flight < requests.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn capacity(window: &Window) -> usize {
        (0..).find(|&in_flight| !window.has_capacity(in_flight)).unwrap()
    }

    #[test]
    fn only_a_distant_cluster_gets_the_most_reads() {
        let mut window = Window::new();
        (0..REQUESTS_MAX).for_each(|_| window.saw(100));
        window.saw_read(Duration::from_millis(20));
        assert_eq!(capacity(&window), REQUESTS_MAX);
        window.saw_read(Duration::from_micros(200));
        window.saw_read(Duration::from_millis(20));
        assert_eq!(capacity(&window), NEAR_READS + 4);
    }

    #[test]
    fn long_values_leave_capacity_for_few_requests() {
        let mut window = Window::new();
        assert_eq!(capacity(&window), REQUESTS_FIRST);
        (0..REQUESTS_MAX).for_each(|_| window.saw(100));
        assert_eq!(capacity(&window), REQUESTS_MAX);
        window.saw(8 << 20);
        assert_eq!(capacity(&window), 2);
        window.saw(usize::MAX);
        assert_eq!(capacity(&window), 1);
        (0..100 * REQUESTS_MAX).for_each(|_| window.saw(100));
        assert_eq!(capacity(&window), REQUESTS_MAX, "the long values are forgotten");
    }
}
