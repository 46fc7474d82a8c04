//! Leases: the time until which a server may start a request.
//!
//! A caller that gets no reply from one server fails over to another. The first must then never start the request,
//! because a late put would replace newer values. No message can stop an unreachable server, but a timeout can. Each
//! request carries an expiry (Gray and Cheriton 1989), and the caller fails over only after it. A server that was
//! paused, or whose datagrams were delayed, finds the request expired. This also sheds work that nobody waits for.
//!
//! ```text
//!   server's clock   ... 1000 ────────────── 1180 ──────── 1250 ──────> expired: never started
//!                          │ "it is 1000"       ^ "until 1250"
//!   caller               heard at 0 ──────── sends at 180, fails over at 250, not before
//! ```
//! The expiry is stated on the server's clock, so clocks need not be synchronized. Their rates must agree within one
//! part in 1,024. The caller learns the server's clock in the handshake. That reading is already old on arrival, so the
//! caller's estimate is never ahead, and a lease expires early rather than late.
//!
//! The monotonic clock must not stop. A suspended machine, or a VM paused without its knowledge, may start a request
//! late.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

/// Clock rates differ by at most one part in this many. NTP slews each of the two clocks by at most one in 2,000.
const DRIFT: u32 = 1_024;

/// An expiry further ahead than this must come from the clock of a previous process.
const AHEAD_MAX: Duration = Duration::from_secs(3_600);

/// The furthest expiry that is sent. A caller that waits longer extends it by retransmitting.
const SENT_AHEAD_MAX: Duration = Duration::from_secs(1_800);

const _: () = assert!(SENT_AHEAD_MAX.as_secs() < AHEAD_MAX.as_secs(), "a server believes what callers send");

/// The expiry in a message that means "never".
pub(crate) const NEVER: u64 = 0;

/// A server's lease clock, in microseconds. Each process starts it at a random offset, so that expiries meant for a
/// previous process are recognized.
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

    /// Converts `until` to a frame's expiry, for a caller in this process.
    pub(crate) fn expiry(&self, until: Instant, now: Instant) -> u64 {
        self.reading(until.min(now + SENT_AHEAD_MAX))
    }

    /// The lease of a request that arrives now.
    pub(crate) fn lease(&self, expires: u64, now: Instant) -> Lease {
        Lease { clock: Some(*self), until: Until::Fixed(self.until(expires, now)) }
    }

    /// Like [`Self::lease`], for a request whose retransmissions extend the lease.
    pub(crate) fn extensible_lease(&self, expires: u64, now: Instant) -> Lease {
        let until = Arc::new(AtomicU64::new(self.until(expires, now)));
        Lease { clock: Some(*self), until: Until::Extensible(until) }
    }

    /// Validates an expiry. Returns `u64::MAX` for never, and 0 (expired) for a reading of another clock.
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

/// The time until which one request may start. Clones share it, and retransmissions may extend it.
#[derive(Clone, Debug)]
pub struct Lease {
    clock: Option<ExpiryClock>,
    until: Until,
}

/// The latest expiry received; 0 for one that has passed, `u64::MAX` for never.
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
    /// A lease that never expires.
    #[must_use]
    pub fn unlimited() -> Self {
        Self { clock: None, until: Until::Fixed(u64::MAX) }
    }

    /// A lease that expires after `duration`.
    #[must_use]
    pub fn lasting(duration: Duration) -> Self {
        let clock = ExpiryClock::new(0);
        let now = Instant::now();
        clock.lease(clock.reading(now).saturating_add(micros(duration)), now)
    }

    /// Whether the request may still start.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.holds_at(Instant::now())
    }

    pub(crate) fn holds_at(&self, now: Instant) -> bool {
        self.clock.is_none_or(|clock| clock.reading(now) <= self.until.get())
    }

    /// When the lease expires, unless it is extended; `None` for never.
    #[must_use]
    pub fn until(&self) -> Option<Instant> {
        let until = self.until.get();
        if until == u64::MAX {
            return None;
        }
        self.clock.map(|clock| clock.instant(until))
    }

    /// Applies the expiry of a retransmission. A lease never gets shorter.
    pub(crate) fn extend(&self, expires: u64, now: Instant) {
        if let (Some(clock), Until::Extensible(until)) = (self.clock, &self.until) {
            until.fetch_max(clock.until(expires, now), Ordering::Relaxed);
        }
    }
}

/// A caller's estimate of a server's clock: a reading, and the later moment at which it arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KnownClock {
    reading: u64,
    heard: Instant,
}

impl KnownClock {
    pub(crate) fn told(reading: u64, heard: Instant) -> Self {
        Self { reading, heard }
    }

    /// A lower bound on the server's clock at `instant`.
    pub(crate) fn lower_bound_at(&self, instant: Instant) -> u64 {
        let elapsed = instant.saturating_duration_since(self.heard);
        self.reading.saturating_add(micros(elapsed - elapsed / DRIFT))
    }

    /// The tighter of two estimates. Both are lower bounds, so it is the higher one.
    pub(crate) fn better(self, other: Self, now: Instant) -> Self {
        if other.lower_bound_at(now) > self.lower_bound_at(now) { other } else { self }
    }
}

/// Converts `until` to a frame's expiry, on the receiver's clock.
pub(crate) fn expires(clock: KnownClock, until: Instant, now: Instant) -> u64 {
    clock.lower_bound_at(until.min(now + SENT_AHEAD_MAX)).max(NEVER + 1)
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
        let reckoned = Duration::from_micros(known.lower_bound_at(Instant::now() + minute));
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
