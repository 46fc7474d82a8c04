//! Keeps a server that comes back from running the writes of clients that have failed over.
//!
//! A server is *absent* while its process is paused, or while it is [cut off](cut) from the others. Its clients time
//! out meanwhile, close their connections, and write on through another server. What they have left behind would undo
//! those writes. Redis and HTTP requests carry no lease, so the only sign is the closed connection. TCP may deliver
//! that late: it doubles its pause with each retransmission, so the close can take as long again as the absence has.
//!
//! ```text
//!   ──── absence ────┬──── probation: as long again ────┬──── as usual
//!                    └ grace
//! ```
//!
//! | a write that | starts |
//! |---|---|
//! | has waited since before the absence | after the probation, or never if that ends more than five seconds from now |
//! | arrives on a connection from before the absence | if the connection stays open for the [`GRACE`] |
//! | waits while its client closes, during the absence or the probation | never |
//!
//! Only the server that has the client's connection applies these rules. A command that it relays is its own request,
//! which has a lease, and which it fences if the other server is absent.

pub mod cut;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dkvs_net::STALL_GRACE;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// The time in which a connection notices a close that has arrived, or that follows a retransmitted request.
pub const GRACE: Duration = STALL_GRACE;

/// How often [`Driver::check_absence`](crate::Driver::check_absence) must be called.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(125);

/// How often a write that [must wait](Clearance::Wait) asks again.
pub const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The shortest pause or silence that is an absence. It is below the half second after which clients fail over.
const ABSENCE_MIN: Duration = Duration::from_millis(400);

/// A write fails rather than wait longer, because other commands wait behind it.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// TCP's longest pause between two retransmissions.
const RETRANSMISSION_PAUSE_MAX: Duration = Duration::from_secs(120);

/// An idle server notices a cut up to this late, and so underrates its length.
const NOTICE_DELAY_MAX: Duration = Duration::from_secs(2);

/// How long a server that goes on may take to accept the connections that its kernel has queued.
const ACCEPT_DELAY_MAX: Duration = Duration::from_millis(500);

/// The absences of one process. It has none unless somebody checks for them.
#[derive(Debug)]
pub struct Absences {
    origin: Instant,
    /// Until this many microseconds after `origin`, no absence matters. It lets writes skip the lock.
    calm_until_us: AtomicU64,
    state: Mutex<State>,
    has_news: Notify,
}

/// Whether a write may start, or be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clearance {
    /// It may, unless its client has gone.
    Granted,
    /// The close of its connection may still be on its way.
    Wait,
    /// That close may take too long, so the write must fail.
    Refused,
}

/// How a process reaches the other servers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Contact {
    #[default]
    Reaches,
    CutOff,
    /// All servers are in this process, so its clients cannot fail over.
    Alone,
}

#[derive(Debug, Default)]
struct State {
    /// When the process was last known to run.
    ran_at: Option<Instant>,
    contact: Contact,
    cut_since: Option<Instant>,
    latest: Option<Absence>,
}

/// An absence, together with the earlier ones that still matter.
#[derive(Clone, Copy, Debug)]
struct Absence {
    /// A client that was last heard before this time may have failed over unnoticed.
    doubted_before: Instant,
    grace_end: Instant,
    probation_end: Instant,
    /// The latest time until which a write waits for the end of the probation.
    waits_end: Instant,
}

impl Default for Absences {
    fn default() -> Self {
        Self {
            origin: Instant::now(),
            calm_until_us: AtomicU64::new(u64::MAX),
            state: Mutex::default(),
            has_news: Notify::new(),
        }
    }
}

impl Absences {
    /// Whether there was an absence lately. Otherwise every write has its clearance.
    #[must_use]
    pub fn is_recent(&self) -> bool {
        self.recent(Instant::now()).is_some()
    }

    /// Whether the process is cut off now.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        self.state.lock().cut_since.is_some()
    }

    /// The clearance of a write that its client's server has read at `arrived`.
    #[must_use]
    pub fn clearance(&self, arrived: Instant) -> Clearance {
        let now = Instant::now();
        let Some(absence) = self.recent(now) else { return Clearance::Granted };
        let is_on_probation = arrived < absence.doubted_before && now < absence.probation_end;
        if is_on_probation && absence.probation_end > absence.waits_end {
            Clearance::Refused
        } else if is_on_probation || now < absence.grace_end {
            Clearance::Wait
        } else {
            Clearance::Granted
        }
    }

    /// Waits while such a write must. Returns whether it may start.
    pub async fn await_clearance(&self, arrived: Instant) -> bool {
        loop {
            match self.clearance(arrived) {
                Clearance::Granted => return true,
                Clearance::Wait => sleep(RETRY_PAUSE).await,
                Clearance::Refused => return false,
            }
        }
    }

    /// Whether a connection's next request may be one that its client has given up. `confirmed` is when the client
    /// last proved to be there, which is [`opened_at`] at first.
    #[must_use]
    pub fn doubts(&self, confirmed: Instant) -> bool {
        self.recent(Instant::now()).is_some_and(|absence| confirmed < absence.doubted_before)
    }

    /// Whether an absence or its probation may have kept a request waiting since `since`.
    #[must_use]
    pub fn has_delayed(&self, since: Instant) -> bool {
        let recent = self.recent(Instant::now());
        recent.is_some_and(|absence| since < absence.probation_end.min(absence.waits_end))
    }

    /// Returns once [`has_delayed`](Self::has_delayed) holds.
    pub async fn until_delayed(&self, since: Instant) {
        loop {
            let news = self.has_news.notified();
            if self.has_delayed(since) {
                return;
            }
            news.await;
        }
    }

    fn recent(&self, now: Instant) -> Option<Absence> {
        if self.micros(now) < self.calm_until_us.load(Ordering::Relaxed) {
            return None;
        }
        // After a pause this thread may run before the one that checks.
        self.update(|state| state.notice_pause(now))
    }

    fn note(&self, contact: Contact) {
        let now = Instant::now();
        self.update(|state| {
            state.notice_pause(now);
            state.note(contact, now);
        });
    }

    fn update(&self, change: impl FnOnce(&mut State)) -> Option<Absence> {
        let mut state = self.state.lock();
        let waits_end = |state: &State| state.latest.map(|absence| absence.waits_end);
        let before = waits_end(&state);
        change(&mut state);
        let calm_until = state.ran_at.filter(|_| state.latest.is_none()).map(|ran_at| ran_at + ABSENCE_MIN);
        self.calm_until_us.store(calm_until.map_or(0, |until| self.micros(until)), Ordering::Relaxed);
        if waits_end(&state) > before {
            self.has_news.notify_waiters();
        }
        state.latest
    }

    fn micros(&self, time: Instant) -> u64 {
        u64::try_from((time - self.origin).as_micros()).unwrap_or(u64::MAX)
    }
}

/// The earliest time at which a client may have opened a connection that is accepted now.
#[must_use]
pub fn opened_at() -> Instant {
    let now = Instant::now();
    now.checked_sub(ACCEPT_DELAY_MAX).unwrap_or(now)
}

impl State {
    fn notice_pause(&mut self, now: Instant) {
        let Some(ran_at) = self.ran_at.filter(|ran_at| now >= *ran_at + ABSENCE_MIN) else { return };
        self.ran_at = Some(now);
        if self.contact != Contact::Alone {
            self.add(Absence { grace_end: now + GRACE, ..Absence::new(now, now, now - ran_at) });
        }
    }

    fn note(&mut self, contact: Contact, now: Instant) {
        self.ran_at = Some(now);
        self.contact = contact;
        if contact == Contact::CutOff {
            // What arrives during the cut comes from clients that can also tell when they close.
            let since = *self.cut_since.get_or_insert(now.checked_sub(ABSENCE_MIN).unwrap_or(now));
            self.add(Absence::new(since, now + CHECK_INTERVAL, now - since));
        } else {
            self.cut_since = None;
            self.latest.take_if(|absence| now >= absence.probation_end + NOTICE_DELAY_MAX);
        }
    }

    fn add(&mut self, absence: Absence) {
        let earlier = self.latest.unwrap_or(absence);
        self.latest = Some(Absence {
            doubted_before: earlier.doubted_before.max(absence.doubted_before),
            grace_end: earlier.grace_end.max(absence.grace_end),
            probation_end: earlier.probation_end.max(absence.probation_end),
            waits_end: earlier.waits_end.max(absence.waits_end),
        });
    }
}

impl Absence {
    fn new(doubted_before: Instant, end: Instant, lasted: Duration) -> Self {
        Self {
            doubted_before,
            grace_end: doubted_before,
            probation_end: end + lasted.min(RETRANSMISSION_PAUSE_MAX),
            waits_end: end + WAIT_MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    async fn run(absences: &Absences, contact: Contact, time: Duration) {
        let end = Instant::now() + time;
        absences.note(contact);
        while Instant::now() < end {
            advance(CHECK_INTERVAL).await;
            absences.note(contact);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_pause_old_writes_wait_as_long_again_and_new_ones_for_the_grace() {
        let absences = Absences::default();
        let old = Instant::now();
        run(&absences, Contact::Reaches, SECOND).await;
        assert!(!absences.is_recent());

        advance(2 * SECOND).await;
        let new = Instant::now();
        assert_eq!([old, new].map(|it| absences.clearance(it)), [Clearance::Wait; 2]);
        assert!(absences.doubts(old) && absences.doubts(opened_at()) && !absences.doubts(new));
        run(&absences, Contact::Reaches, SECOND).await;
        assert_eq!([old, new].map(|it| absences.clearance(it)), [Clearance::Wait, Clearance::Granted]);
        run(&absences, Contact::Reaches, SECOND).await;
        assert_eq!(absences.clearance(old), Clearance::Granted);
        assert!(absences.has_delayed(new) && !absences.has_delayed(Instant::now()));
        run(&absences, Contact::Reaches, NOTICE_DELAY_MAX).await;
        assert!(!absences.is_recent());
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_cut_refuses_the_writes_from_before_it_but_not_those_that_have_got_through() {
        let absences = Absences::default();
        let old = Instant::now();
        run(&absences, Contact::Reaches, SECOND).await;
        let during = Instant::now();
        run(&absences, Contact::CutOff, 8 * SECOND).await;
        run(&absences, Contact::Reaches, 6 * SECOND).await;
        assert_eq!([old, during].map(|it| absences.clearance(it)), [Clearance::Refused, Clearance::Granted]);
        assert!(absences.has_delayed(during) && !absences.has_delayed(Instant::now()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_lone_process_is_never_absent() {
        let absences = Absences::default();
        let old = Instant::now();
        run(&absences, Contact::Alone, SECOND).await;
        advance(60 * SECOND).await;
        assert_eq!(absences.clearance(old), Clearance::Granted);
        assert!(!absences.doubts(old) && !absences.has_delayed(old));
    }
}
