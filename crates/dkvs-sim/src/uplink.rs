//! A narrow link with a queue, through which a host sends everything.
//!
//! A datagram waits in the queue, and is lost if that is full. TCP loses nothing: it sends only while the queue is less
//! than half full.

use std::time::Duration;

use crate::history::Micros;

/// The longest wait in the queue.
const QUEUE_MAX: Micros = 200_000;

/// TCP sends pieces of this length.
const SEGMENT_LEN: usize = 1_400;

#[derive(Debug)]
pub(crate) struct Uplink {
    bytes_per_s: u32,
    /// When the queue is empty.
    idle_at: Micros,
}

impl Uplink {
    pub(crate) fn new(bytes_per_s: u32) -> Self {
        Self { bytes_per_s, idle_at: 0 }
    }

    /// How long a datagram takes to pass. `None` if it is lost.
    pub(crate) fn queue_datagram(&mut self, now: Micros, len: usize) -> Option<Duration> {
        (self.idle_at <= now + QUEUE_MAX).then(|| {
            self.enqueue(now, len);
            Duration::from_micros(self.idle_at - now)
        })
    }

    /// How many of `len` bytes a connection may send now.
    pub(crate) fn admit_segment(&mut self, now: Micros, len: usize) -> usize {
        let admitted = if self.idle_at <= now + QUEUE_MAX / 2 { len.min(SEGMENT_LEN) } else { 0 };
        self.enqueue(now, admitted);
        admitted
    }

    fn enqueue(&mut self, now: Micros, len: usize) {
        self.idle_at = self.idle_at.max(now) + len as u64 * 1_000_000 / u64::from(self.bytes_per_s);
    }
}
