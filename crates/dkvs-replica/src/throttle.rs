//! Throttles background work, so that clients' latency stays low.
//!
//! While clients are active, each chunk of work (a *piece*, in names) is followed by a pause. The pause grows with the
//! rate of client requests, and grows further for as long as their latency is above normal (`latency`). [`Pieces`] is
//! that throttle. [`Pace`] limits bytes per second instead, and [`rest`] pauses after slow work.

mod latency;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use self::latency::ClientLatency;

/// [`rest`] makes no pause after work this fast, which indicates idle servers.
const QUICK: Duration = Duration::from_millis(2);

/// After slower work, [`rest`] pauses this many times as long. The pause is capped, as the measured time includes
/// waiting.
const REST_FACTOR: u32 = 15;
const REST_MAX: Duration = Duration::from_millis(100);

/// The largest ratio of pause to chunk duration that the request rate alone can cause.
const PAUSE_FACTOR_MAX: u32 = 16;

/// Pauses are capped, because a chunk on a busy server mostly waits, and the work must finish.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// The resolution of timers. Shorter pauses accumulate until they reach this length.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// Clients count as active for this long after a request.
const CLIENTS_STAY: Duration = Duration::from_millis(200);

/// A pause lasts as long as its chunk, plus that duration again for every this many requests within [`CLIENTS_STAY`].
const REQUESTS_PER_PAUSE: u32 = 25;

/// Fewer requests than this within [`CLIENTS_STAY`] are a light load.
const LIGHT_LOAD: u32 = 100;

/// Work counts as slowed down once client latency makes it pause this many times as long as it runs.
const SLOWED_DOWN: f64 = 4.0;

/// Keys per chunk of background work.
pub const PIECE_LEN: usize = 64;

/// Records per chunk of a bulk transfer on an idle server. They share a read of the store and a sync.
const IDLE_PIECE_LEN: usize = 1_024;

/// Records per chunk of a bulk transfer while clients are active. Their requests may have to wait for one such chunk.
const BUSY_PIECE_LEN: usize = 256;

/// The throttle: runs large background tasks one small chunk at a time, and serves clients between the chunks.
#[derive(Debug)]
pub struct Pieces {
    queue: Mutex<()>,
    /// When the next chunk may begin, if clients are active.
    free_at: Cell<Instant>,
    /// When the last client request arrived.
    asked: Cell<Option<Instant>>,
    /// When the present period of [`CLIENTS_STAY`] began.
    period: Cell<Instant>,
    /// The number of requests in the previous period, and in the current one.
    requests: Cell<[u32; 2]>,
    latency: RefCell<ClientLatency>,
}

impl Default for Pieces {
    fn default() -> Self {
        Self {
            queue: Mutex::new(()),
            free_at: Cell::new(Instant::now()),
            asked: Cell::new(None),
            period: Cell::new(Instant::now()),
            requests: Cell::default(),
            latency: RefCell::new(ClientLatency::new(Instant::now())),
        }
    }
}

impl Pieces {
    /// Records a client's request.
    pub fn client_asked(&self) {
        let now = Instant::now();
        self.asked.set(Some(now));
        let [before, present] = self.requests.get();
        if now < self.period.get() + CLIENTS_STAY {
            return self.requests.set([before, present.saturating_add(1)]);
        }
        self.period.set(now);
        self.requests.set([present, 1]);
    }

    /// Records that a client's request has been answered `now`.
    pub fn client_answered(&self, took: Duration, now: Instant) {
        self.latency.borrow_mut().answered(took, now);
    }

    fn recent_requests(&self) -> u32 {
        let [before, present] = self.requests.get();
        before.max(present)
    }

    /// Whether clients are active.
    pub fn has_clients(&self) -> bool {
        self.asked.get().is_some_and(|asked| asked.elapsed() < CLIENTS_STAY)
    }

    /// Whether clients are active, and make few requests.
    pub fn has_light_load(&self) -> bool {
        self.has_clients() && self.recent_requests() < LIGHT_LOAD
    }

    /// Whether the latency of clients makes work pause for much longer than it runs.
    pub fn is_slowed_down(&self) -> bool {
        self.has_clients() && self.latency.borrow().slowdown() >= SLOWED_DOWN
    }

    /// How many records of a bulk transfer to store in one chunk.
    pub fn bulk_len(&self) -> usize {
        if self.has_clients() { BUSY_PIECE_LEN } else { IDLE_PIECE_LEN }
    }

    /// Runs a chunk of work after those queued before it.
    pub async fn next<A>(&self, work: impl Future<Output = A>) -> A {
        let _running = self.wait_in_queue().await;
        self.charge(work).await
    }

    /// Like [`Pieces::next`], but the chunk begins no later than `latest`, even if others are queued before it.
    pub(crate) async fn next_by<A>(&self, latest: Instant, work: impl Future<Output = A>) -> A {
        yield_now().await;
        let _running = timeout_at(latest, self.wait_in_queue()).await;
        self.charge(work).await
    }

    async fn wait_in_queue(&self) -> MutexGuard<'_, ()> {
        let running = self.queue.lock().await;
        yield_now().await;
        if self.has_clients() && self.free_at.get() >= Instant::now() + PAUSE_MIN {
            sleep_until(self.free_at.get()).await;
        }
        running
    }

    /// Runs a chunk, and sets the pause after it.
    async fn charge<A>(&self, work: impl Future<Output = A>) -> A {
        let began = Instant::now();
        // A pause that was too short for a timer has been skipped, and is added to the next one.
        let owed = self.free_at.get().saturating_duration_since(began).min(PAUSE_MIN);
        let done = work.await;
        let factor = PAUSE_FACTOR_MAX.min(1 + self.recent_requests() / REQUESTS_PER_PAUSE);
        let pause = (began.elapsed() * factor).max(self.pause_for_latency(began));
        self.free_at.set(Instant::now() + owed + pause.min(PAUSE_MAX));
        done
    }

    /// Pauses after work that has run outside the queue since `began`. The length of the pause depends on client
    /// latency.
    pub async fn give_way(&self, began: Instant) {
        let pause = self.pause_for_latency(began).min(PAUSE_MAX);
        if self.has_clients() && pause >= PAUSE_MIN {
            sleep(pause).await;
        }
    }

    fn pause_for_latency(&self, began: Instant) -> Duration {
        let now = Instant::now();
        let mut latency = self.latency.borrow_mut();
        latency.worked(now);
        (now - began).mul_f64(latency.slowdown())
    }
}

/// A rate limiter in bytes per second.
#[derive(Debug)]
pub struct Pace {
    bytes_per_s_max: u64,
    free_at: Cell<Instant>,
}

impl Pace {
    /// Creates a limiter; 0 means unlimited.
    pub fn new(bytes_per_s_max: u64) -> Self {
        Self { bytes_per_s_max, free_at: Cell::new(Instant::now()) }
    }

    /// The time that `bytes` take at this rate.
    pub fn takes(&self, bytes: u64) -> Duration {
        match self.bytes_per_s_max {
            0 => Duration::ZERO,
            rate => Duration::try_from_secs_f64(bytes as f64 / rate as f64).unwrap_or(Duration::MAX),
        }
    }

    /// Charges `bytes`, and waits until all earlier charges are paid off.
    pub async fn spend(&self, bytes: usize) {
        if self.bytes_per_s_max == 0 {
            return;
        }
        let now = Instant::now();
        let begins = self.free_at.get().max(now);
        self.free_at.set(begins + self.takes(bytes as u64));
        // Skip needless sleeps, because each takes at least a millisecond.
        if begins > now {
            sleep_until(begins).await;
        }
    }
}

/// Pauses after work that began at this time, if the servers are busy.
pub async fn rest(began: Instant) {
    let took = began.elapsed();
    if took > QUICK {
        sleep((took * REST_FACTOR).min(REST_MAX)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn bytes_have_their_time_before_more_are_moved() {
        for (bytes_per_s_max, seconds) in [(0, 0), (1_000, 6), (6_000, 1)] {
            let (pace, start) = (Pace::new(bytes_per_s_max), Instant::now());
            for bytes in [1_000, 3_000, 2_000, 9_000] {
                pace.spend(bytes).await;
            }
            assert_eq!(start.elapsed().as_secs(), seconds, "{bytes_per_s_max} bytes a second");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_pause_between_pieces_grows_with_the_requests_of_clients() {
        let (pieces, under_way) = (Pieces::default(), Cell::new(0));
        let piece = async || {
            let work = async {
                under_way.set(under_way.get() + 1);
                sleep(Duration::from_millis(2)).await;
                assert_eq!(under_way.replace(0), 1, "one at a time");
            };
            pieces.next(work).await;
        };
        for (requests, ms) in [(0, 6), (1, 6 + 3 * 2), (100, 6 + 3 * 10), (400, 6 + 3 * 20), (0, 6)] {
            sleep(CLIENTS_STAY).await;
            (0..requests).for_each(|_| pieces.client_asked());
            piece().await;
            let start = Instant::now();
            for _ in 0..3 {
                piece().await;
            }
            assert_eq!(start.elapsed(), Duration::from_millis(ms));
        }
        tokio::join!(piece(), piece());
    }

    #[tokio::test(start_paused = true)]
    async fn pieces_slow_down_while_the_answers_to_a_few_clients_are_late() {
        let pieces = Pieces::default();
        let mut gaps = Vec::new();
        for _ in 0..200 {
            let start = Instant::now();
            pieces.client_asked();
            pieces.next(async { sleep(Duration::from_millis(1)).await }).await;
            pieces.client_answered(Duration::from_millis(50), Instant::now());
            gaps.push(start.elapsed());
            sleep(Duration::from_millis(5)).await;
        }
        assert!(gaps[1] <= Duration::from_millis(1) && gaps[199] > Duration::from_millis(10), "{gaps:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_bulk_transfer_has_long_pieces_only_without_clients() {
        let pieces = Pieces::default();
        pieces.client_asked();
        assert_eq!(pieces.bulk_len(), BUSY_PIECE_LEN);
        sleep(CLIENTS_STAY).await;
        assert_eq!(pieces.bulk_len(), IDLE_PIECE_LEN);
    }

    #[tokio::test(start_paused = true)]
    async fn a_piece_waits_in_the_queue_no_longer_than_it_may() {
        let pieces = Pieces::default();
        for (may_wait_ms, waits_ms) in [(10, 10), (500, 100)] {
            let start = Instant::now();
            let first = pieces.next(sleep(Duration::from_millis(100)));
            let second =
                pieces.next_by(start + Duration::from_millis(may_wait_ms), async { start.elapsed() });
            assert_eq!(tokio::join!(first, second).1, Duration::from_millis(waits_ms));
        }
    }
}
