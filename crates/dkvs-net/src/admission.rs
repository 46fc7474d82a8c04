//! Puts and coordinated gets wait here while the server has earlier work.
//!
//! Such a request is quick to receive, but makes work for this server and others. If a server began all of them at
//! once, its socket would fill up. The messages that finish begun requests would wait there behind new requests, and
//! nothing would end in time. So a turn begins only so many requests, and fewer while datagrams wait.
//!
//! A burst leaves work behind for a moment, and so does a pause of the process. Only work that never runs out is
//! overload (Nichols and Jacobson 2012, *Controlling Queue Delay*). Then the server is *busy*. It says so with each
//! answer, and its callers slow down.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use dkvs_metrics::Gauge;

/// Requests that one turn begins: about a millisecond of work.
const TICK_LEN: usize = 128;

/// The same in a turn that has left datagrams in the socket. It is not 0, so a flood of reads cannot stop all writes.
const TICK_LEN_BEHIND: usize = 16;

/// Requests that may wait. A server gets to the last one before its client turns to another server.
const LEN_MAX: usize = 2_048;

/// A server is busy if all turns have left work behind for this long.
const BUSY_AFTER: Duration = Duration::from_millis(20);

/// Requests that have arrived and are not begun.
pub(crate) struct AdmissionQueue<R> {
    waiting: VecDeque<R>,
    /// Requests that this turn may still begin.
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

    /// Whether one more request may wait. Counts it otherwise.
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

    /// A turn has taken its datagrams: all of them, or some.
    pub(crate) fn tick(&mut self, now: Instant, is_emptied: bool) {
        self.allowed = if is_emptied { TICK_LEN } else { TICK_LEN_BEHIND };
        let is_behind = !is_emptied || self.waiting.len() > self.allowed;
        self.behind_since = is_behind.then(|| self.behind_since.unwrap_or(now));
        self.is_busy = self.behind_since.is_some_and(|since| now - since >= BUSY_AFTER);
    }

    /// The next request that this turn begins.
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
