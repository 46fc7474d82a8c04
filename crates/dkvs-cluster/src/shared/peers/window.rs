//! A congestion window for the records that a server sends or fetches in the background.
//!
//! TCP shares a slow link fairly, but buffers any backlog. Messages then wait in that backlog until they expire, and
//! the link carries nothing else. So the window limits the bytes in flight to what the path has recently moved in a
//! short time:
//!
//! ```text
//!   an answer within the target time   the window grows by the message's length, and so doubles in a round trip
//!   a later answer                     it shrinks by half of that length, and so halves
//!   no answer                          it halves at once
//! ```
//! Two messages may always be in flight, whatever their length, so that the link is not idle for a round trip. Messages
//! are sent one at a time only on a path where one takes many seconds, because two would both miss their leases.

use std::cell::Cell;
use std::time::Duration;

use tokio::sync::{Mutex, Notify};

/// Bounds of the window, in bytes. The largest fills a link of 100 ms with 160 MB a second.
const LIMIT_MIN: usize = 64 << 10;
const LIMIT_FIRST: usize = 128 << 10;
const LIMIT_MAX: usize = 16 << 20;

/// Messages are sent one at a time after one has taken this long.
const VERY_SLOW: Duration = Duration::from_secs(20);

/// The number of full messages that fit in a window.
const MESSAGES_PER_WINDOW: usize = 4;

/// The most bytes of records in a message, so that it can use the TCP connection that all calls to a peer share.
const MESSAGE_LEN_MAX: usize = 256 << 10;

/// The assumed length of a record until some have been seen.
const RECORD_LEN_FIRST: usize = 2 << 10;

/// The target time of a message is this queueing delay plus two round trips.
const QUEUE_TIME: Duration = Duration::from_millis(500);

pub(crate) struct Window {
    limit: Cell<usize>,
    bytes: Cell<usize>,
    messages: Cell<usize>,
    /// Admits messages in order of arrival.
    queue: Mutex<()>,
    freed: Notify,
    /// A decaying maximum of the times of recent messages.
    slowest: Cell<Duration>,
    /// Whether the last message has missed the target time.
    is_slow: Cell<bool>,
    /// The average length of the records in the last batch.
    record_len: Cell<usize>,
}

/// A message's share of a window, until dropped.
pub(super) struct Share<'a> {
    window: &'a Window,
    len: usize,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            limit: Cell::new(LIMIT_FIRST),
            bytes: Cell::new(0),
            messages: Cell::new(0),
            queue: Mutex::new(()),
            freed: Notify::new(),
            slowest: Cell::default(),
            is_slow: Cell::new(false),
            record_len: Cell::new(RECORD_LEN_FIRST),
        }
    }
}

impl Window {
    /// Waits until a message of `len` bytes fits.
    pub(super) async fn enter(&self, len: usize) -> Share<'_> {
        let _first = self.queue.lock().await;
        let messages_min = || if self.slowest.get() < VERY_SLOW { 2 } else { 1 };
        while self.messages.get() >= messages_min() && self.bytes.get() + len > self.limit.get() {
            self.freed.notified().await;
        }
        self.take(len)
    }

    /// Takes a share at once, ahead of the messages that wait.
    pub(super) fn take(&self, len: usize) -> Share<'_> {
        self.bytes.set(self.bytes.get() + len);
        self.messages.set(self.messages.get() + 1);
        Share { window: self, len }
    }

    /// Whether the path is slow, and has far more under way than it should.
    pub(crate) fn is_congested(&self) -> bool {
        self.is_slow.get() && self.bytes.get() > 2 * self.limit.get()
    }

    pub(super) fn slowest(&self) -> Duration {
        self.slowest.get()
    }

    /// How many bytes of records a message should have.
    pub(crate) fn message_len(&self) -> usize {
        (self.limit.get() / MESSAGES_PER_WINDOW).min(MESSAGE_LEN_MAX)
    }

    /// How many records a message should have, if their lengths are not known yet.
    pub(crate) fn records_per_message(&self) -> usize {
        (self.message_len() / self.record_len.get()).max(1)
    }

    /// The estimated total length of this many records.
    pub(crate) fn len_of(&self, records: usize) -> usize {
        records * self.record_len.get()
    }

    pub(crate) fn saw_records(&self, records: usize, len: usize) {
        if let Some(average) = len.checked_div(records) {
            self.record_len.set(average.max(1));
        }
    }

    fn resize(&self, limit: usize) {
        self.limit.set(limit.clamp(LIMIT_MIN, LIMIT_MAX));
    }
}

impl Share<'_> {
    /// Adapts the window to a message that was answered after `took`, by a server with the round-trip time `distance`.
    pub(super) fn answered(self, took: Duration, distance: Duration) {
        let window = self.window;
        let limit = window.limit.get();
        window.slowest.set(took.max(window.slowest.get() * 3 / 4));
        window.is_slow.set(took > QUEUE_TIME + 2 * distance);
        if window.is_slow.get() {
            window.resize(limit.saturating_sub(self.len / 2));
        } else if 2 * window.bytes.get() >= limit {
            // A window that is hardly used says nothing about the path.
            window.resize(limit + self.len);
        }
    }

    /// Halves the window after a message was abandoned after `took`, although its server is up. The next message gets
    /// more time.
    pub(super) fn stalled(self, took: Duration) {
        let window = self.window;
        window.slowest.set(took.max(window.slowest.get()));
        window.is_slow.set(true);
        window.resize(window.limit.get() / 2);
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        let window = self.window;
        window.bytes.set(window.bytes.get() - self.len);
        window.messages.set(window.messages.get() - 1);
        window.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt, stream};
    use tokio::time::{Instant, sleep_until};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn it_keeps_a_link_of_any_speed_busy_and_its_queue_short() {
        let (len, distance) = (16 << 10, Duration::from_millis(250));
        for bytes_per_s in [100_000, 1_000_000, 10_000_000] {
            let (window, start) = (Window::default(), Instant::now());
            let (busy_until, longest) = (Cell::new(start), Cell::new(Duration::ZERO));
            let send = async |_| {
                let (share, began) = (window.enter(len).await, Instant::now());
                let time = Duration::from_secs_f64(len as f64 / bytes_per_s as f64);
                busy_until.set(busy_until.get().max(began) + time);
                sleep_until(busy_until.get() + distance).await;
                longest.set(longest.get().max(began.elapsed()));
                share.answered(began.elapsed(), distance);
            };
            let messages = 30 * bytes_per_s / len;
            stream::iter(0..messages).for_each_concurrent(2_000, &send).await;
            assert!(start.elapsed().as_secs() < 33, "{:?} at {bytes_per_s}", start.elapsed());
            assert!(longest.get().as_secs() < 3, "{longest:?} at {bytes_per_s}");
        }
    }

    #[test]
    fn two_messages_of_any_length_may_be_under_way() {
        let window = Window::default();
        let mut shares = [(); 3].map(|()| window.enter(LIMIT_MAX).now_or_never());
        assert_eq!(shares.each_ref().map(Option::is_some), [true, true, false]);
        shares[0] = None;
        assert!(window.enter(LIMIT_MAX).now_or_never().is_some());
    }
}
