//! The admission queue: puts and coordinated gets wait here while the server finishes earlier work.
//!
//! Such a request is cheap to receive, but makes work for this server and others. If a server started them all at once,
//! its socket buffer would fill. The messages that complete running requests would queue behind new requests, and
//! everything would time out. So each tick starts a bounded number, and fewer while datagrams are waiting.
//!
//! A burst or a pause of the process leaves a brief backlog. Only a standing queue is overload (CoDel: Nichols and
//! Jacobson 2012, *Controlling Queue Delay*). The server is then *busy*, and applies backpressure: it sends `Busy` with
//! each answer, and its callers slow down.

use std::collections::VecDeque;
use std::time::Duration;

use dkvs_metrics::Gauge;
use tokio::time::Instant;

/// Requests started per tick: about a millisecond of work.
const TICK_LEN: usize = 128;

/// Requests started in a tick that did not drain the socket. It is not 0, so a flood of reads cannot starve writes.
const TICK_LEN_BEHIND: usize = 16;

/// The queue's capacity: short enough that the server reaches the last request before its client fails over.
const LEN_MAX: usize = 2_048;

/// A server is busy if every tick has left a backlog for this long.
const BUSY_AFTER: Duration = Duration::from_millis(20);

pub(crate) struct AdmissionQueue<R> {
    waiting: VecDeque<R>,
    /// Requests that this tick may still start.
    allowed: usize,
    behind_since: Option<Instant>,
    is_busy: bool,
    pub(crate) gauge: Gauge,
}

impl<R> AdmissionQueue<R> {
    pub(crate) fn new() -> Self {
        let gauge = Gauge::new(LEN_MAX);
        Self { waiting: VecDeque::new(), allowed: 0, behind_since: None, is_busy: false, gauge }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether one more request fits. Counts a refusal in the gauge.
    pub(crate) fn has_capacity(&self) -> bool {
        if self.is_full() {
            self.gauge.was_full();
        }
        !self.is_full()
    }

    fn is_full(&self) -> bool {
        self.waiting.len() >= LEN_MAX
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.is_busy || self.is_full()
    }

    pub(crate) fn push(&mut self, request: R) {
        self.waiting.push_back(request);
        self.gauge.set(self.waiting.len());
    }

    /// Sets this tick's quota. `is_emptied` says whether the tick has read all datagrams that waited in the socket.
    pub(crate) fn tick(&mut self, now: Instant, is_emptied: bool) {
        self.allowed = if is_emptied { TICK_LEN } else { TICK_LEN_BEHIND };
        let is_behind = !is_emptied || self.waiting.len() > self.allowed;
        if is_behind {
            self.behind_since.get_or_insert(now);
        } else {
            self.behind_since = None;
        }
        self.is_busy = self.behind_since.is_some_and(|since| now - since >= BUSY_AFTER);
    }

    /// The next request, while this tick's quota lasts.
    pub(crate) fn next(&mut self) -> Option<R> {
        self.allowed = self.allowed.checked_sub(1)?;
        let next = self.waiting.pop_front()?;
        self.gauge.set(self.waiting.len());
        Some(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tick_begins_the_first_requests_and_fewer_while_datagrams_wait() {
        let mut queue = AdmissionQueue::new();
        (0..200).for_each(|request| queue.push(request));
        for (is_emptied, begun) in [(false, 0..16), (true, 16..144), (true, 144..200)] {
            queue.tick(Instant::now(), is_emptied);
            assert!(std::iter::from_fn(|| queue.next()).eq(begun));
        }
    }

    #[test]
    fn a_server_is_busy_only_while_work_is_left_behind_for_long() {
        let (mut queue, start) = (AdmissionQueue::new(), Instant::now());
        // The time, new requests, whether the socket is empty, and whether the server is busy.
        let ticks = [
            (0, 0, false, false),
            (19, 0, false, false),
            (20, 0, false, true),
            (21, 0, true, false),
            (500, 300, true, false),
            (520, 0, true, true),
            (521, 0, true, false),
        ];
        for (ms, requests, is_emptied, is_busy) in ticks {
            (0..requests).for_each(|request| queue.push(request));
            queue.tick(start + Duration::from_millis(ms), is_emptied);
            while queue.next().is_some() {}
            assert_eq!(queue.is_busy(), is_busy, "at {ms} ms");
        }
    }
}
