//! Until when a request may be begun.
//!
//! A caller that hears nothing from one server asks another. The first must then not begin the request any
//! more: a put that is begun late would replace newer values. No message can stop a server that cannot be
//! reached, but time can: each request says when it expires (a lease, Gray and Cheriton 1989), and the caller
//! goes elsewhere only after that. A server that was paused, or whose datagrams were held back, finds the
//! request expired. Requests without a caller are not worth the work anyway.
//!
//! ```text
//!   server's clock   ... 1000 ────────────── 1180 ──────── 1250 ──────> expired: not begun
//!                          │ "it is 1000"       ^ "until 1250"
//!   caller               heard at 0 ──────── sends at 180, goes elsewhere at 250, not before
//! ```
//! The moment is told on the server's clock, so no two clocks have to agree; they have to run at the same
//! speed, within one part in 1,024. The caller learns the server's clock in a handshake. By the time it
//! hears of it, the clock has gone on: its estimate is never ahead, and the request expires too early
//! rather than too late.
//!
//! It leaves out a machine whose monotonic clock stands still while it sleeps. A virtual machine that
//! is frozen and thawed without being told may begin a request late.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

/// Clocks run differently by at most one part in this many. NTP slews by at most one in 2,000, each of the
/// two.
const DRIFT: u32 = 1_024;

/// An expiry farther ahead than this is no reading of this clock, but of the one before the last start.
const AHEAD_MAX: Duration = Duration::from_secs(3_600);

/// The farthest expiry that is sent. A caller that waits longer extends it with its repetitions.
const SENT_AHEAD_MAX: Duration = Duration::from_secs(1_800);

const _: () = assert!(SENT_AHEAD_MAX.as_secs() < AHEAD_MAX.as_secs(), "a server believes what callers send");

/// Stands for "never" in a frame.
pub(crate) const NEVER: u64 = 0;

/// A server's clock for expiries: microseconds since a moment drawn at random at each start, so that readings
/// from before a start are known as such.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpiryClock {
    start: Instant,
    reading_at_start: u64,
}

impl ExpiryClock {
    pub(crate) fn new(random: u64) -> Self {
        Self { start: Instant::now(), reading_at_start: (random >> 2).max(NEVER + 1) }
    }

    pub(crate) fn reading(&self, now: Instant) -> u64 {
        self.reading_at_start.saturating_add(micros(now - self.start))
    }

    /// The meaning of the expiry of a request that has come now.
    pub(crate) fn lease(&self, expires: u64, now: Instant) -> Lease {
        Lease { clock: Some(*self), until: Until::Fixed(self.until(expires, now)) }
    }

    /// The same, for a request whose repetitions extend it.
    pub(crate) fn extensible_lease(&self, expires: u64, now: Instant) -> Lease {
        let until = Arc::new(AtomicU64::new(self.until(expires, now)));
        Lease { clock: Some(*self), until: Until::Extensible(until) }
    }

    /// An expiry by this clock; `u64::MAX` for never. A number that is no reading of this clock has passed.
    fn until(&self, expires: u64, now: Instant) -> u64 {
        match expires {
            NEVER => u64::MAX,
            reading if reading <= self.reading(now).saturating_add(micros(AHEAD_MAX)) => reading,
            _ => 0,
        }
    }

    fn instant(&self, reading: u64) -> Instant {
        self.start + Duration::from_micros(reading.saturating_sub(self.reading_at_start))
    }
}

/// Until when one request may be begun. Clones share it; repetitions of the request may extend it.
#[derive(Clone, Debug)]
pub struct Lease {
    clock: Option<ExpiryClock>,
    until: Until,
}

/// The latest expiry heard; 0 for one that has passed, `u64::MAX` for never.
#[derive(Clone, Debug)]
enum Until {
    Fixed(u64),
    Extensible(Arc<AtomicU64>),
}

impl Until {
    fn get(&self) -> u64 {
        match self {
            Self::Fixed(until) => *until,
            Self::Extensible(until) => until.load(Ordering::Relaxed),
        }
    }
}

impl Lease {
    /// The validity of a request that does not expire.
    #[must_use]
    pub fn unlimited() -> Self {
        Self { clock: None, until: Until::Fixed(u64::MAX) }
    }

    /// The validity of a request that expires after `duration`.
    #[must_use]
    pub fn lasting(duration: Duration) -> Self {
        let (clock, now) = (ExpiryClock::new(0), Instant::now());
        clock.lease(clock.reading(now).saturating_add(micros(duration)), now)
    }

    /// Whether the request may still be begun.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.holds_at(Instant::now())
    }

    pub(crate) fn holds_at(&self, now: Instant) -> bool {
        self.clock.is_none_or(|clock| clock.reading(now) <= self.until.get())
    }

    /// When it expires, unless extended; `None` for never.
    #[must_use]
    pub fn until(&self) -> Option<Instant> {
        let until = self.until.get();
        self.clock.filter(|_| until != u64::MAX).map(|clock| clock.instant(until))
    }

    /// A repetition has come now, and says how long the request may be begun.
    pub(crate) fn extend(&self, expires: u64, now: Instant) {
        if let (Some(clock), Until::Extensible(until)) = (self.clock, &self.until) {
            until.fetch_max(clock.until(expires, now), Ordering::Relaxed);
        }
    }
}

/// A server's clock, as its caller knows it: a reading, and when the caller heard it. The reading is older.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KnownClock {
    reading: u64,
    heard: Instant,
}

impl KnownClock {
    pub(crate) fn told(reading: u64, heard: Instant) -> Self {
        Self { reading, heard }
    }

    /// The clock's reading at `instant`, or less.
    pub(crate) fn at_most(&self, instant: Instant) -> u64 {
        let elapsed = instant.saturating_duration_since(self.heard);
        self.reading.saturating_add(micros(elapsed - elapsed / DRIFT))
    }

    /// The better of two readings of one clock: as neither is ahead, the later one.
    pub(crate) fn better(self, other: Self, now: Instant) -> Self {
        if other.at_most(now) > self.at_most(now) { other } else { self }
    }
}

/// An expiry in a frame, on the receiver's clock.
pub(crate) fn expires(clock: KnownClock, until: Instant, now: Instant) -> u64 {
    clock.at_most(until.min(now + SENT_AHEAD_MAX)).max(NEVER + 1)
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn a_request_expires_on_the_servers_clock_not_after_the_caller_gave_it_up() {
        let server = ExpiryClock::new(7 << 40);
        let told = server.reading(Instant::now());
        let known = KnownClock::told(told, Instant::now() + 20 * MS);
        let now = Instant::now() + 120 * MS;
        let gives_up = now + 250 * MS;
        let lease = server.lease(expires(known, gives_up, now), now);
        assert!(lease.holds_at(now));
        assert!(lease.until().is_some_and(|until| until <= gives_up && until >= gives_up - 25 * MS));
        assert!(!lease.holds_at(gives_up));
    }

    #[tokio::test(start_paused = true)]
    async fn a_repetition_extends_it_and_never_shortens_it() {
        let (server, start) = (ExpiryClock::new(7 << 40), Instant::now());
        let in_ms = |ms: u32| server.reading(start + ms * MS);
        let lease = server.extensible_lease(in_ms(2), start);
        let shared = lease.clone();
        lease.extend(in_ms(1), start);
        assert!(shared.holds_at(start + 2 * MS) && !shared.holds_at(start + 3 * MS));
        lease.extend(in_ms(4), start + 3 * MS);
        assert!(shared.holds_at(start + 4 * MS) && !shared.holds_at(start + 5 * MS));
        lease.extend(NEVER, start + 5 * MS);
        assert!(shared.holds_at(start + 5 * MS) && shared.until().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn readings_from_before_a_restart_are_void() {
        for (before, after) in [(1 << 60, 1 << 50), (1 << 50, 1 << 60)] {
            let now = Instant::now();
            let until = ExpiryClock::new(before).reading(now + 250 * MS);
            assert!(!ExpiryClock::new(after).lease(until, now).holds_at(now), "{before} then {after}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn clocks_of_different_speed_make_it_expire_early() {
        let known = KnownClock::told(0, Instant::now());
        let minute = Duration::from_secs(60);
        let reckoned = Duration::from_micros(known.at_most(Instant::now() + minute));
        assert!(reckoned <= minute.mul_f64(0.999_1) && reckoned >= minute.mul_f64(0.999));
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_reading_does_not_make_a_clock_worse() {
        let fresh = KnownClock::told(1_000, Instant::now());
        tokio::time::advance(50 * MS).await;
        let now = Instant::now();
        let delayed = KnownClock::told(2_000, now);
        assert_eq!(fresh.better(delayed, now).reading, 1_000);
        assert_eq!(delayed.better(fresh, now).reading, 1_000);
    }
}
