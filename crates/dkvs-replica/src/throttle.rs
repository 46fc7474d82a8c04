//! Spreads background work over time, so that requests find room between.

use std::cell::Cell;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until};

/// Work that takes no longer than this shows that the servers have time, and the next piece follows at once.
const QUICK: Duration = Duration::from_millis(2);

/// After slower work comes a pause that is so many times as long. So background work slows down when the
/// servers are busy with clients. The pause has a limit, because part of the measured time was spent waiting.
const REST: u32 = 15;
const REST_MAX: Duration = Duration::from_millis(100);

/// While clients ask for something, the pause after a piece of work is so many times as long as the piece. It has a
/// limit, because a piece on a busy server mostly waits, and the work must still come to an end.
const PAUSE: u32 = 16;
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// For this long after a request, more are expected. Without pauses, the next one would surely meet a piece of work.
const CLIENTS_STAY: Duration = Duration::from_millis(200);

/// Keys in one piece of work.
pub const PIECE_LEN: usize = 64;

/// Has the large background tasks of a server take turns, in small pieces. Clients' requests are served between the
/// pieces.
#[derive(Debug)]
pub struct Pieces {
    turn: Mutex<()>,
    /// When the next piece may begin, if there are clients.
    free_at: Cell<Instant>,
    /// When the last request of a client came.
    asked: Cell<Option<Instant>>,
}

impl Default for Pieces {
    fn default() -> Self {
        Self { turn: Mutex::new(()), free_at: Cell::new(Instant::now()), asked: Cell::new(None) }
    }
}

impl Pieces {
    /// A client waits for this server.
    pub fn client_asked(&self) {
        self.asked.set(Some(Instant::now()));
    }

    /// Whether clients have asked for something lately.
    pub(crate) fn has_clients(&self) -> bool {
        self.asked.get().is_some_and(|asked| asked.elapsed() < CLIENTS_STAY)
    }

    /// Does a piece of work when it is its turn.
    pub async fn next<A>(&self, work: impl Future<Output = A>) -> A {
        let _turn = self.turn.lock().await;
        yield_now().await;
        if self.has_clients() {
            sleep_until(self.free_at.get()).await;
        }
        let began = Instant::now();
        let done = work.await;
        self.free_at.set(Instant::now() + (began.elapsed() * PAUSE).min(PAUSE_MAX));
        done
    }
}

/// A limit on the bytes that are read or moved in a second.
#[derive(Debug)]
pub struct Pace {
    bytes_per_s_max: u64,
    free_at: Cell<Instant>,
}

impl Pace {
    /// A limit of so many bytes; 0 for none.
    pub fn new(bytes_per_s_max: u64) -> Self {
        Self { bytes_per_s_max, free_at: Cell::new(Instant::now()) }
    }

    /// The time for this number of bytes.
    pub fn takes(&self, bytes: u64) -> Duration {
        match self.bytes_per_s_max {
            0 => Duration::ZERO,
            rate => Duration::try_from_secs_f64(bytes as f64 / rate as f64).unwrap_or(Duration::MAX),
        }
    }

    /// Waits until the time of all earlier bytes has passed, and counts these.
    pub async fn spend(&self, bytes: usize) {
        if self.bytes_per_s_max == 0 {
            return;
        }
        let now = Instant::now();
        let begins = self.free_at.get().max(now);
        self.free_at.set(begins + self.takes(bytes as u64));
        // Each sleep takes a millisecond at least.
        if begins > now {
            sleep_until(begins).await;
        }
    }
}

/// Pauses after work that began at this time, if the servers are busy.
pub async fn rest(began: Instant) {
    let took = began.elapsed();
    if took > QUICK {
        sleep((took * REST).min(REST_MAX)).await;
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
    async fn pieces_follow_one_another_at_once_unless_a_client_asks_for_something() {
        let (pieces, under_way) = (Pieces::default(), Cell::new(0));
        let piece = async || {
            let work = async {
                under_way.set(under_way.get() + 1);
                sleep(Duration::from_millis(2)).await;
                assert_eq!(under_way.replace(0), 1, "one at a time");
            };
            pieces.next(work).await;
        };
        for (clients, ms) in [(false, 6), (true, 6 + 3 * 20), (false, 6)] {
            sleep(CLIENTS_STAY).await;
            piece().await;
            let start = Instant::now();
            if clients {
                pieces.client_asked();
            }
            for _ in 0..3 {
                piece().await;
            }
            assert_eq!(start.elapsed(), Duration::from_millis(ms));
        }
        tokio::join!(piece(), piece());
    }
}
