//! Limits the operations that a client has at the servers.
//!
//! Requests that a server cannot take yet wait in its socket. There they look lost, so the client repeats them, and
//! they expire just before their turn. With enough of them, the server finishes almost nothing. So further operations
//! wait here, where they cost the servers nothing, and where it is certain that they had no effect.
//!
//! ```text
//!   operation ──> line ──> window ──> servers
//!                  │         ^           │
//!             "overloaded"   └─ "busy" ──┘
//! ```
//! The window shrinks with each answer that says "busy", and grows with each operation that ends. So many clients share
//! a cluster without knowing of each other, much as in DCTCP (Alizadeh et al. 2010).
//!
//! The line takes any burst. But once an operation has waited in vain, the line refuses at once the operations that
//! would wait too long, until one finds a free place.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dkvs_metrics::{Gauge, Level};
use dkvs_net::{Answered, CallError, others_first};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::error::{Error, QuorumKind, QuorumReport, no_server};

/// An operation waits for this part of its time at most. The servers need the rest.
const WAIT_SHARE: u32 = 2;

/// An overloaded client refuses an operation that would wait for more than this part of its time. With a much
/// shorter wait, a deep pipeline that repeats refused operations would get refusals for ever after one pause.
const OVERLOADED_WAIT_SHARE: u32 = 3;

/// Time between two looks for operations that have waited too long.
const TICK: Duration = Duration::from_millis(20);

/// The smallest window. One slow operation does not hold up all others.
const SIZE_MIN: f64 = 2.0;

/// A busy answer takes this much from the window. If all answers are busy, one round trip halves it.
const SHRINKING: f64 = 0.5;

/// An operation adds at least this much. So one busy server among many does not slow the client down.
const GROWTH_MIN: f64 = 1.0 / 32.0;

/// After this time without a busy answer, the window has its full size again.
const BUSY_MEMORY: Duration = Duration::from_secs(1);

/// Places for operations of one kind.
pub(crate) struct Window {
    state: Mutex<State>,
    /// Keeps the time of waiting operations, because their own threads may have no timers.
    pub(crate) runtime: Handle,
    taken: Gauge,
    /// The queue has a limit in time, and none in length.
    waiting: Gauge,
}

/// The right to be at the servers, until it is dropped.
pub(crate) struct WindowPermit {
    window: Option<Arc<Window>>,
    is_only: bool,
}

struct State {
    size: f64,
    size_max: f64,
    taken: u32,
    busy_at: Option<Instant>,
    queue: VecDeque<Waiting>,
    /// The time in which the line has lately moved by one operation.
    pace: Duration,
    /// Whether an operation has waited in vain since one found a free place.
    is_overloaded: bool,
    /// Whether a task looks for operations that have waited too long.
    is_watched: bool,
}

/// An operation in the line. Dropping it refuses the operation.
struct Waiting {
    since: Instant,
    until: Instant,
    /// The length of the line when it came, with itself.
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
        let (taken, waiting) = (Gauge::new(size), Gauge::new(usize::MAX));
        let size = f64::from(u32::try_from(size).unwrap_or(u32::MAX));
        let state = State {
            size,
            size_max: size,
            taken: 0,
            busy_at: None,
            queue: VecDeque::new(),
            pace: Duration::ZERO,
            is_overloaded: false,
            is_watched: false,
        };
        Ok(Arc::new(Self { state: Mutex::new(state), runtime: Handle::current(), taken, waiting }))
    }

    /// The operations that are at the servers, and those in the queue.
    pub(crate) fn levels(&self, [taken, waiting]: [&'static str; 2]) -> [Level; 2] {
        self.measure(&self.state());
        [self.taken.level(taken), self.waiting.level(waiting)]
    }

    fn measure(&self, state: &State) {
        self.taken.set(state.taken as usize);
        self.waiting.set(state.queue.len());
    }

    /// Takes a place for an operation that begins now.
    pub(crate) async fn enter(
        self: &Arc<Self>,
        now: Instant,
        timeout: Duration,
    ) -> Result<WindowPermit, Error> {
        let place = match self.try_enter(now, timeout) {
            Entered::Window(place) => Some(place),
            Entered::Queue(admitted) => admitted.await.ok(),
            Entered::Refused => {
                // A caller that tries again in a loop must not keep the answers from its thread.
                others_first().await;
                None
            }
        };
        let not_sent = || QuorumReport { kind: QuorumKind::NotSent, ..no_server(Vec::new(), now) };
        place.ok_or_else(|| Error::Unavailable(not_sent()))
    }

    /// Shrinks the window if a server has too much to do.
    pub(crate) fn heard(&self, answered: &Result<Answered, CallError>) {
        if let Ok(Answered { is_busy: true, .. }) | Err(CallError::Overloaded { is_busy: true, .. }) =
            answered
        {
            self.state().shrink(Instant::now());
        }
    }

    fn try_enter(self: &Arc<Self>, now: Instant, timeout: Duration) -> Entered {
        let mut state = self.state();
        state.forget_busy(now);
        if state.queue.is_empty() && state.has_capacity() {
            state.taken += 1;
            state.is_overloaded = false;
            self.measure(&state);
            return Entered::Window(WindowPermit { window: Some(self.clone()), is_only: state.taken == 1 });
        }
        let ahead = u32::try_from(state.queue.len()).unwrap_or(u32::MAX);
        if state.is_overloaded && state.pace.saturating_mul(ahead) > timeout / OVERLOADED_WAIT_SHARE {
            return Entered::Refused;
        }
        let (admit, admitted) = oneshot::channel();
        let (until, number) = (now + timeout / WAIT_SHARE, ahead.saturating_add(1));
        state.queue.push_back(Waiting { since: now, until, number, admit });
        self.taken.was_full();
        self.measure(&state);
        if !std::mem::replace(&mut state.is_watched, true) {
            self.runtime.spawn(self.clone().watch());
        }
        Entered::Queue(admitted)
    }

    /// Gives a place back, and lets the next operations in.
    fn leave(self: &Arc<Self>) {
        let mut state = self.state();
        state.taken -= 1;
        state.grow();
        self.admit(state);
    }

    /// Lets operations in while there is room.
    fn admit<'a>(self: &'a Arc<Self>, mut state: MutexGuard<'a, State>) {
        while let Some(next) = state.next() {
            // The woken operation may need the lock.
            drop(state);
            let unwanted = next.admit.send(WindowPermit { window: Some(self.clone()), is_only: false }).err();
            state = self.state();
            // The caller has given up. Dropping its place would nest a call for each such operation.
            if let Some(mut place) = unwanted {
                place.window = None;
                state.taken -= 1;
            }
        }
    }

    /// Refuses the operations that have waited too long, until the line is empty.
    async fn watch(self: Arc<Self>) {
        loop {
            sleep(TICK).await;
            let mut state = self.state();
            let late = state.take_late(Instant::now());
            let is_watched = !state.queue.is_empty();
            state.is_watched = is_watched;
            // All places of a small window may wait for a server that has died.
            state.forget_busy(Instant::now());
            self.admit(state);
            drop(late);
            if !is_watched {
                return;
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WindowPermit {
    /// Whether no other operation of its kind was under way when it was given.
    pub(crate) fn is_only(&self) -> bool {
        self.is_only
    }
}

impl Drop for WindowPermit {
    fn drop(&mut self) {
        self.window.iter().for_each(Window::leave);
    }
}

impl State {
    fn has_capacity(&self) -> bool {
        f64::from(self.taken) + 1.0 <= self.size
    }

    /// Places that are not taken go first: removing them alone would not relieve a server.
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

    /// A small window grows by one place in a round trip, so that clients get similar parts of a cluster.
    fn growth(&self) -> f64 {
        self.size.recip().max(GROWTH_MIN)
    }

    /// Gives a place to the first operation in the line, if there is room.
    fn next(&mut self) -> Option<Waiting> {
        let next = if self.has_capacity() { self.queue.pop_front()? } else { return None };
        self.taken += 1;
        self.pace = next.since.elapsed() / next.number;
        Some(next)
    }

    fn take_late(&mut self, now: Instant) -> VecDeque<Waiting> {
        let is_late = |waiting: &Waiting| waiting.until <= now;
        let mut late = VecDeque::new();
        if self.queue.iter().any(is_late) {
            (late, self.queue) = self.queue.drain(..).partition(is_late);
            self.is_overloaded = true;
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
            Entered::Window(place) => Some(place),
            Entered::Queue(_) | Entered::Refused => None,
        };
        std::iter::from_fn(next).collect()
    }

    /// Keeps the window full for so many operations. Every `nth` answer is busy. Returns the size afterwards.
    fn size_after(window: &Arc<Window>, operations: usize, nth: usize) -> usize {
        let mut places = Vec::new();
        for number in 1..=operations {
            places.extend(take_all(window));
            if number % nth == 0 {
                window.state().shrink(Instant::now());
            }
            places.pop();
        }
        drop(places);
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
        // 500 operations a second fit.
        let window = Window::new(5).unwrap();
        let operation = |ms| {
            let window = window.clone();
            tokio::spawn(async move {
                sleep(Duration::from_millis(ms)).await;
                let start = Instant::now();
                let (place, waited) = (window.enter(start, TIMEOUT).await, start.elapsed());
                sleep(Duration::from_millis(10)).await;
                (place.is_ok(), waited)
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
        window.state().shrink(Instant::now());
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
