//! Finds how much background work the clients' latency allows, by multiplicative increase and decrease.
//!
//! No fixed share suits every machine, because a chunk of work costs more than its own time. Its commits, flushes and
//! compactions follow later, and compete with requests for the disk and the cores. Only the requests show that. The
//! *slowdown* is the pause after a chunk, as a multiple of the chunk's duration.
//!
//! ```text
//!   TERM        MEANING
//!   usual       the latency that 199 of 200 requests keep, learned while background work cannot be to blame
//!   late        a request that takes more than twice as long; under a light load, four times
//!   slowdown    doubles if more than one request in 200 is late, and otherwise shrinks
//!   allowance   lets requests take longer for a while, if even a crawl does not help
//! ```

use std::time::Duration;

use tokio::time::Instant;

/// One request in this many may exceed the usual latency, or twice the usual latency while background work runs.
const REQUESTS_PER_OUTLIER: u32 = 200;

/// The usual latency until a server has learned its own.
const USUAL_FIRST: Duration = Duration::from_millis(5);

/// An outlier raises the usual latency by this factor. The requests between two outliers together undo that.
const USUAL_FACTOR: f64 = 1.1;

/// A request is late if it takes this many times the usual latency. Under a light load a single late request doubles
/// the slowdown, so the limit is higher there.
const LATE_FACTOR: f64 = 2.0;
const LIGHT_LATE_FACTOR: f64 = 4.0;

/// A request that is faster than this is never late, because timers and schedulers are no more precise.
const LATE_MIN: Duration = Duration::from_millis(2);

/// The slowdown changes at most once per period, because one stall makes many requests late.
const PERIOD: Duration = Duration::from_millis(200);

/// Latency is attributed to background work for this long after its last chunk.
const AFTERMATH: Duration = Duration::from_secs(1);

const SLOWDOWN_MIN: f64 = 0.5;
const SLOWDOWN_MAX: f64 = 128.0;

/// A *crawl* is a slowdown of at least `CRAWL`. If requests are still late after crawling this long, the disk or the
/// load has changed.
const CRAWL_MAX: Duration = Duration::from_secs(5);
const CRAWL: f64 = SLOWDOWN_MAX / 4.0;

/// After `CRAWL_MAX`, each late period raises the allowance by the first factor. A hundred good periods undo that.
const ALLOWANCE_UP: f64 = 1.1;
const ALLOWANCE_DOWN: f64 = 0.999;

#[derive(Debug)]
pub(super) struct ClientLatency {
    usual_s: f64,
    slowdown: f64,
    allowance: f64,
    worked_at: Option<Instant>,
    /// The time since which the slowdown has been at least [`CRAWL`].
    crawls_since: Option<Instant>,
    period: Period,
}

#[derive(Debug)]
struct Period {
    end: Instant,
    requests: u32,
    late: u32,
    /// Whether the period before had too few requests to allow a single outlier.
    is_light: bool,
}

impl Period {
    fn begin(now: Instant, requests_before: u32) -> Self {
        Self { end: now + PERIOD, requests: 0, late: 0, is_light: requests_before < REQUESTS_PER_OUTLIER }
    }
}

impl ClientLatency {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            usual_s: USUAL_FIRST.as_secs_f64(),
            allowance: 1.0,
            slowdown: SLOWDOWN_MIN,
            worked_at: None,
            crawls_since: None,
            period: Period::begin(now, 0),
        }
    }

    /// The pause after a chunk of work, as a multiple of that chunk's duration.
    pub(super) fn slowdown(&self) -> f64 {
        self.slowdown
    }

    pub(super) fn worked(&mut self, now: Instant) {
        self.worked_at = Some(now);
    }

    pub(super) fn answered(&mut self, took: Duration, now: Instant) {
        if now >= self.period.end {
            self.end_period(now);
        }
        let took_s = took.as_secs_f64();
        self.period.requests += 1;
        let factor = if self.period.is_light { LIGHT_LATE_FACTOR } else { LATE_FACTOR };
        self.period.late += u32::from(took > LATE_MIN && took_s > factor * self.usual_s * self.allowance);
        if self.worked_at.is_none_or(|at| now > at + AFTERMATH) {
            self.learn_usual(took_s);
        }
    }

    fn learn_usual(&mut self, took_s: f64) {
        if took_s > self.usual_s {
            self.usual_s = (self.usual_s * USUAL_FACTOR).max(LATE_MIN.as_secs_f64() / 2.0);
        } else {
            self.usual_s *= 1.0 - (USUAL_FACTOR - 1.0) / f64::from(REQUESTS_PER_OUTLIER);
        }
    }

    fn end_period(&mut self, now: Instant) {
        let Period { requests, late, .. } = self.period;
        self.period = Period::begin(now, requests);
        // A period with few requests proves little, so it reduces the slowdown less.
        let evidence = (f64::from(requests) / f64::from(REQUESTS_PER_OUTLIER)).min(1.0);
        let is_late = late > requests / REQUESTS_PER_OUTLIER;
        if !is_late {
            self.allowance = (self.allowance * ALLOWANCE_DOWN).max(1.0);
        } else if self.crawls_since.is_some_and(|since| now > since + CRAWL_MAX) {
            self.allowance *= ALLOWANCE_UP;
        }
        let factor = if is_late { 2.0 } else { 0.5_f64.powf(evidence) };
        self.slowdown = (self.slowdown * factor).clamp(SLOWDOWN_MIN, SLOWDOWN_MAX);
        if self.slowdown >= CRAWL {
            self.crawls_since.get_or_insert(now);
        } else {
            self.crawls_since = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Answers a request each millisecond for 20 s, beside background work or not. Returns the median slowdown.
    fn play(
        latency: &mut ClientLatency,
        now: &mut Instant,
        is_working: bool,
        took: impl Fn(f64) -> Duration,
    ) -> f64 {
        let mut slowdowns = Vec::new();
        for _ in 0..20_000 {
            *now += MS;
            if is_working {
                latency.worked(*now);
            }
            latency.answered(took(latency.slowdown()), *now);
            slowdowns.push(latency.slowdown());
        }
        slowdowns.sort_by(f64::total_cmp);
        slowdowns[slowdowns.len() / 2]
    }

    #[test]
    fn work_slows_down_until_requests_are_as_quick_as_usual_and_no_further() {
        let mut now = Instant::now();
        let mut latency = ClientLatency::new(now);
        assert_eq!(play(&mut latency, &mut now, false, |_| 5 * MS), SLOWDOWN_MIN);
        let hurts_below_16 = |slowdown| if slowdown < 16.0 { 50 * MS } else { 6 * MS };
        let slowdown = play(&mut latency, &mut now, true, hurts_below_16);
        assert!((4.0..=32.0).contains(&slowdown), "{slowdown}");
        assert_eq!(play(&mut latency, &mut now, true, |_| 6 * MS), SLOWDOWN_MIN);
    }

    #[test]
    fn a_stall_that_outlasts_a_few_periods_does_not_become_the_usual_latency() {
        let mut now = Instant::now();
        let mut latency = ClientLatency::new(now);
        play(&mut latency, &mut now, false, |_| 5 * MS);
        for _ in 0..3_000 {
            now += MS;
            latency.worked(now);
            latency.answered(80 * MS, now);
        }
        let hurts_below_16 = |slowdown| if slowdown < 16.0 { 50 * MS } else { 6 * MS };
        assert!(play(&mut latency, &mut now, true, hurts_below_16) >= 4.0);
    }

    #[test]
    fn under_a_light_load_only_requests_that_are_much_later_slow_work_down() {
        for (took, is_slowed_down) in [(15 * MS, false), (25 * MS, true)] {
            let mut now = Instant::now();
            let mut latency = ClientLatency::new(now);
            for _ in 0..400 {
                now += 5 * MS;
                latency.worked(now);
                latency.answered(took, now);
            }
            assert_eq!(latency.slowdown() > SLOWDOWN_MIN, is_slowed_down);
        }
    }

    #[test]
    fn a_disk_that_is_always_slow_does_not_hold_up_work() {
        let mut now = Instant::now();
        let mut latency = ClientLatency::new(now);
        play(&mut latency, &mut now, true, |_| 40 * MS);
        assert_eq!(play(&mut latency, &mut now, true, |_| 40 * MS), SLOWDOWN_MIN);
    }
}
