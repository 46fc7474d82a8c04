//! Client-side backpressure: a congestion window that limits the operations in flight.
//!
//! Requests that a server cannot take yet wait in its socket buffer. They look lost, so the client retransmits them,
//! and they time out just before they are served. Under enough load, goodput collapses. So excess operations queue
//! here, where they cost the servers nothing and certainly have no effect.
//!
//! ```text
//!   operation ──> queue ──> window ──> servers
//!                   │          ^           │
//!              "overloaded"    └─ "busy" ──┘
//! ```
//! The window shrinks with each "busy" answer and grows with each completed operation. Independent clients thus share a
//! cluster without coordination, much as in DCTCP (Alizadeh et al. 2010).
//!
//! The queue absorbs any burst. Once an operation has timed out in it, the queue sheds load: it immediately refuses
//! operations that would wait too long, until one finds a free slot on arrival.
//!
//! A client that [waits for progress](crate::routing::progress) sheds nothing while operations succeed. Its
//! callers bound the queue.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dkvs_metrics::{Gauge, Level};
use dkvs_net::{Answered, CallError, others_first};
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::error::{Error, ErrorKind, QuorumKind, QuorumReport, no_server};

/// An operation queues for at most `1 / WAIT_SHARE` of its timeout. The servers need the rest.
const WAIT_SHARE: u32 = 2;

/// An overloaded client refuses an operation that would queue for over `1 / OVERLOADED_WAIT_SHARE` of its timeout. With
/// a much shorter limit, a deep pipeline that retries refused operations would never recover from one pause.
const OVERLOADED_WAIT_SHARE: u32 = 3;

/// The interval between checks for operations that have queued too long.
const TICK: Duration = Duration::from_millis(20);

/// The smallest window: one slow operation must not block all others.
const SIZE_MIN: f64 = 2.0;

/// The decrease per busy answer. If all answers are busy, the window halves in one round trip.
const SHRINKING: f64 = 0.5;

/// The minimum increase per operation, so that one busy server among many does not slow the client down.
const GROWTH_MIN: f64 = 1.0 / 32.0;

/// After this long without a busy answer, the window returns to its full size.
const BUSY_MEMORY: Duration = Duration::from_secs(1);

/// The window and the queue for one kind of operation: reads or writes.
pub struct Window {
    state: Mutex<WindowState>,
    /// Runs the queue's timer, because the callers' threads may have no timers.
    pub(crate) runtime: Handle,
    taken: Gauge,
    /// The queue is bounded by waiting time, not by length.
    waiting: Gauge,
}

/// A slot in the window, released on drop.
pub struct WindowPermit {
    window: Option<Arc<Window>>,
    is_only: bool,
    /// When the operation's timeout begins.
    pub start: Instant,
    has_failed: bool,
}

struct WindowState {
    size: f64,
    size_max: f64,
    taken: u32,
    busy_at: Option<Instant>,
    queue: VecDeque<QueuedOperation>,
    /// The recent waiting time per position in the queue.
    pace: Duration,
    /// Whether an operation has timed out in the queue since one last found a free slot on arrival.
    is_overloaded: bool,
    /// Whether the task that expires queued operations is running.
    is_watched: bool,
    waits_for_progress: bool,
    /// Since when all operations have failed because servers were unavailable or overloaded.
    failing_since: Option<Instant>,
}

/// A queued operation. Dropping it refuses the operation.
struct QueuedOperation {
    since: Instant,
    until: Instant,
    /// Its position in the queue on arrival, counted from 1.
    number: u32,
    admit: oneshot::Sender<WindowPermit>,
}

enum Entered {
    Window(WindowPermit),
    Queue(oneshot::Receiver<WindowPermit>),
    Refused,
}

impl Window {
    pub(crate) fn new(size: usize) -> Result<Arc<Self>, Error> {
        if size == 0 {
            return Err(Error::Usage("operations_max is 0; it must be at least 1".into()));
        }
        let taken = Gauge::new(size);
        let waiting = Gauge::new(usize::MAX);
        let size = f64::from(u32::try_from(size).unwrap_or(u32::MAX));
        let state = WindowState {
            size,
            size_max: size,
            taken: 0,
            busy_at: None,
            queue: VecDeque::new(),
            pace: Duration::ZERO,
            is_overloaded: false,
            is_watched: false,
            waits_for_progress: false,
            failing_since: None,
        };
        Ok(Arc::new(Self { state: Mutex::new(state), runtime: Handle::current(), taken, waiting }))
    }

    pub(crate) fn wait_for_progress(&self) {
        self.state.lock().waits_for_progress = true;
    }

    /// The levels of operations in flight and in the queue.
    pub(crate) fn levels(&self, [taken, waiting]: [&'static str; 2]) -> [Level; 2] {
        self.measure(&self.state.lock());
        [self.taken.level(taken), self.waiting.level(waiting)]
    }

    fn measure(&self, state: &WindowState) {
        self.taken.set(state.taken as usize);
        self.waiting.set(state.queue.len());
    }

    /// Acquires a slot for an operation that starts at `now`.
    pub async fn enter(self: &Arc<Self>, now: Instant, timeout: Duration) -> Result<WindowPermit, Error> {
        let permit = match self.try_enter(now, timeout) {
            Entered::Window(permit) => Some(permit),
            Entered::Queue(admitted) => admitted.await.ok(),
            Entered::Refused => {
                // Yield, so that a caller that retries in a loop does not starve its thread's other tasks.
                others_first().await;
                None
            }
        };
        let not_sent = || QuorumReport { kind: QuorumKind::NotSent, ..no_server(Vec::new(), now) };
        permit.ok_or_else(|| Error::Unavailable(not_sent()))
    }

    /// Shrinks the window if the server was busy.
    pub(crate) fn heard(&self, answered: &Result<Answered, CallError>) {
        if let Ok(Answered { is_busy: true, .. }) | Err(CallError::Overloaded { is_busy: true, .. }) =
            answered
        {
            self.shrink();
        }
    }

    pub(crate) fn shrink(&self) {
        self.state.lock().shrink(Instant::now());
    }

    fn permit(self: &Arc<Self>, start: Instant, is_only: bool) -> WindowPermit {
        WindowPermit { window: Some(self.clone()), is_only, start, has_failed: false }
    }

    fn try_enter(self: &Arc<Self>, now: Instant, timeout: Duration) -> Entered {
        let mut state = self.state.lock();
        state.forget_busy(now);
        if state.queue.is_empty() && state.has_capacity() {
            state.taken += 1;
            state.is_overloaded = false;
            self.measure(&state);
            return Entered::Window(self.permit(now, state.taken == 1));
        }
        let ahead = u32::try_from(state.queue.len()).unwrap_or(u32::MAX);
        if state.is_overloaded && state.pace.saturating_mul(ahead) > timeout / OVERLOADED_WAIT_SHARE {
            return Entered::Refused;
        }
        let (admit, admitted) = oneshot::channel();
        let until = now + timeout / WAIT_SHARE;
        let number = ahead.saturating_add(1);
        state.queue.push_back(QueuedOperation { since: now, until, number, admit });
        self.taken.was_full();
        self.measure(&state);
        if !std::mem::replace(&mut state.is_watched, true) {
            self.runtime.spawn(self.clone().watch());
        }
        Entered::Queue(admitted)
    }

    /// Releases a slot and admits queued operations.
    fn leave(self: &Arc<Self>, has_failed: bool) {
        let mut state = self.state.lock();
        if has_failed {
            state.failing_since.get_or_insert_with(Instant::now);
        } else {
            state.failing_since = None;
        }
        state.taken -= 1;
        state.grow();
        self.admit(state);
    }

    /// Admits queued operations while the window has capacity.
    fn admit<'a>(self: &'a Arc<Self>, mut state: MutexGuard<'a, WindowState>) {
        while let Some(next) = state.next() {
            let start = if state.waits_for_progress { Instant::now() } else { next.since };
            // The woken operation may need the lock.
            drop(state);
            let unwanted = next.admit.send(self.permit(start, false)).err();
            state = self.state.lock();
            // The caller has given up. The slot is released here, because dropping the permit as it is would call
            // `admit` again, and so recurse once for each such operation.
            if let Some(mut permit) = unwanted {
                permit.window = None;
                state.taken -= 1;
            }
        }
    }

    /// Refuses the operations that have queued too long, until the queue is empty.
    async fn watch(self: Arc<Self>) {
        loop {
            sleep(TICK).await;
            let mut state = self.state.lock();
            let late = state.take_late(Instant::now());
            let is_watched = !state.queue.is_empty();
            state.is_watched = is_watched;
            // The window may return to its full size here too. Otherwise it could stay small while all its slots wait
            // for a dead server.
            state.forget_busy(Instant::now());
            self.admit(state);
            drop(late);
            if !is_watched {
                return;
            }
        }
    }
}

impl WindowPermit {
    /// Whether no other operation of its kind was in flight when the permit was granted.
    pub fn is_only(&self) -> bool {
        self.is_only
    }

    /// Notes whether the operation has failed because of an outage or overload. A register that a long step has
    /// reserved is neither.
    pub fn failed(&mut self, error: &Error) {
        let is_held = matches!(error, Error::Unavailable(report) if report.is_held());
        self.has_failed = !is_held
            && matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Unknown | ErrorKind::Overloaded);
    }
}

impl Drop for WindowPermit {
    fn drop(&mut self) {
        if let Some(window) = &self.window {
            window.leave(self.has_failed);
        }
    }
}

impl WindowState {
    fn has_capacity(&self) -> bool {
        f64::from(self.taken) + 1.0 <= self.size
    }

    /// Shrinks the window. It shrinks from the slots in use, because removing unused ones does not relieve the server.
    /// It also cancels the growth that this operation's end will cause.
    fn shrink(&mut self, now: Instant) {
        let smaller = self.size.min(f64::from(self.taken) + 1.0) - SHRINKING - self.growth();
        self.size = smaller.max(SIZE_MIN).min(self.size_max);
        self.busy_at = Some(now);
    }

    fn forget_busy(&mut self, now: Instant) {
        if self.busy_at.take_if(|busy_at| now - *busy_at >= BUSY_MEMORY).is_some() {
            self.size = self.size_max;
        }
    }

    fn grow(&mut self) {
        self.size = (self.size + self.growth()).min(self.size_max);
    }

    /// A small window grows by one slot per round trip, so that clients converge on fair shares.
    fn growth(&self) -> f64 {
        self.size.recip().max(GROWTH_MIN)
    }

    /// Gives a slot to the head of the queue, if the window has capacity.
    fn next(&mut self) -> Option<QueuedOperation> {
        let next = if self.has_capacity() { self.queue.pop_front()? } else { return None };
        self.taken += 1;
        self.pace = next.since.elapsed() / next.number;
        Some(next)
    }

    fn take_late(&mut self, now: Instant) -> VecDeque<QueuedOperation> {
        // If operations wait for progress, only the time without any progress counts against their limit.
        let counted_max = match self.failing_since {
            _ if !self.waits_for_progress => Duration::MAX,
            Some(since) => now - since,
            None => return VecDeque::new(),
        };
        let is_late =
            |waiting: &QueuedOperation| waiting.until <= now && waiting.until - waiting.since <= counted_max;
        let mut late = VecDeque::new();
        if self.queue.iter().any(is_late) {
            (late, self.queue) = self.queue.drain(..).partition(is_late);
            self.is_overloaded = !self.waits_for_progress;
        }
        late
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    fn take_all(window: &Arc<Window>) -> Vec<WindowPermit> {
        let next = || match window.try_enter(Instant::now(), TIMEOUT) {
            Entered::Window(permit) => Some(permit),
            Entered::Queue(_) | Entered::Refused => None,
        };
        std::iter::from_fn(next).collect()
    }

    /// Keeps the window full for `operations` operations, with every `nth` answer busy. Returns the final size.
    fn size_after(window: &Arc<Window>, operations: usize, nth: usize) -> usize {
        let mut permits = Vec::new();
        for number in 1..=operations {
            permits.extend(take_all(window));
            if number % nth == 0 {
                window.state.lock().shrink(Instant::now());
            }
            permits.pop();
        }
        drop(permits);
        take_all(window).len()
    }

    #[tokio::test(start_paused = true)]
    async fn the_window_shrinks_while_many_answers_are_busy_and_recovers() {
        let window = Window::new(100).unwrap();
        assert_eq!(size_after(&window, 1_049, 50), 100, "one server of 50 is busy");
        assert!((48..=52).contains(&size_after(&window, 100, 1)), "a round trip halves it");
        assert_eq!(size_after(&window, 1_000, 1), 2);
        assert!((13..=16).contains(&size_after(&window, 100, usize::MAX)));
        sleep(BUSY_MEMORY).await;
        assert_eq!(take_all(&window).len(), 100);
    }

    #[tokio::test(start_paused = true)]
    async fn lasting_overload_is_refused_at_once_and_a_burst_after_it_is_not() {
        // The capacity is 500 operations a second.
        let window = Window::new(5).unwrap();
        let operation = |ms| {
            let window = window.clone();
            tokio::spawn(async move {
                sleep(Duration::from_millis(ms)).await;
                let start = Instant::now();
                let (permit, waited) = (window.enter(start, TIMEOUT).await, start.elapsed());
                sleep(Duration::from_millis(10)).await;
                (permit.is_ok(), waited)
            })
        };
        let ends = futures::future::try_join_all((0..4_000).map(operation)).await.unwrap();
        let (done, refused): (Vec<_>, Vec<_>) = ends[3_000..].iter().copied().partition(|(is_ok, _)| *is_ok);
        assert!((490..=510).contains(&done.len()), "{}", done.len());
        assert!(done.iter().all(|(_, waited)| *waited < TIMEOUT * 2 / 5), "{done:?}");
        assert!(refused.iter().all(|(_, waited)| waited.is_zero()), "{refused:?}");
        let burst = futures::future::try_join_all([0; 200].map(operation)).await.unwrap();
        assert!(burst.iter().all(|(is_ok, _)| *is_ok));
    }

    #[tokio::test(start_paused = true)]
    async fn a_small_window_opens_again_though_its_operations_hang() {
        let window = Window::new(100).unwrap();
        window.state.lock().shrink(Instant::now());
        let _hanging = take_all(&window);
        assert!(window.enter(Instant::now(), 20 * TIMEOUT).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn operations_that_were_given_up_keep_no_place() {
        let window = Window::new(1).unwrap();
        let enter = || window.try_enter(Instant::now(), TIMEOUT);
        let first = enter();
        (0..100_000).for_each(|_| drop(enter()));
        let last = enter();
        drop(first);
        assert!(take_all(&window).is_empty(), "the last one has the place");
        drop(last);
        assert_eq!(take_all(&window).len(), 1);
    }
}
