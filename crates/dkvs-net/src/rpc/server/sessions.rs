//! At-most-once execution: deduplicates puts, and remembers their answers.
//!
//! A session and a request id identify a request in all its transmissions. A request in progress is not started again.
//! A put's answer is kept until the caller acknowledges it (its datagrams carry `oldest`, the lowest id that it still
//! waits for), or until no duplicate can arrive (the keys of a *channel*, from one handshake, expire after a minute).
//! This is RIFL (Lee et al. 2015, *Implementing Linearizability at Large Scale and Low Latency*) without durability: a
//! restarted server forgets everything, and refuses requests sent before the restart.
//!
//! Only requests that are not idempotent need a session entry: puts, publishes, and the first transmission of a
//! register's change. This file calls them all *puts*. Entries are bounded, and a caller can invent sessions for free.
//! So at the limit, the host with the most sessions loses its least recently used ones. A retransmission of one of
//! their puts would be executed again; [`Sessions::may_repeat`] reports that risk.

use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::Bytes;
use dkvs_metrics::Gauge;
use dkvs_proto::frame::Kind;
use tokio::time::Instant;

use crate::rpc::lease::Lease;
use crate::seal::channels::CHANNEL_LIFE;

/// Answers remembered for one session. Further puts of that session are dropped until it acknowledges some.
const ANSWERS_PER_SESSION_MAX: usize = 32_768;

/// Answers remembered for all sessions.
const ANSWERS_MAX: usize = 8 * ANSWERS_PER_SESSION_MAX;

/// An eviction removes an eighth of one host's idle sessions, to amortize its scan.
const SHARE_FORGOTTEN: usize = 8;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Execute the request, then call [`Sessions::ended`].
    Execute,
    /// The request's lease has expired.
    Expired,
    /// The request is being executed.
    Working,
    /// The request was executed, and this was its answer.
    Answered(Kind, Bytes),
    /// A late duplicate: the caller has acknowledged the answer.
    Over,
    /// There is no capacity to remember the request.
    Full,
}

/// One caller's puts.
struct Session {
    machine: IpAddr,
    oldest: u64,
    underway: usize,
    answers: BTreeMap<u64, (Kind, Bytes)>,
    last_seen: Instant,
}

struct Underway {
    lease: Lease,
    is_at_most_once: bool,
}

pub(crate) struct Sessions {
    /// The requests in progress, by session and id. The request budgets bound their number.
    underway: BTreeMap<(u64, u64), Underway>,
    sessions: BTreeMap<u64, Session>,
    sessions_max: usize,
    /// Remembered answers plus puts in progress, over all sessions.
    answers: usize,
    swept: Instant,
    /// When each session was evicted. If there are too many to list, the key `None` stands for all sessions.
    evicted: BTreeMap<Option<u64>, Instant>,
    pub(crate) sessions_gauge: Gauge,
    pub(crate) answers_gauge: Gauge,
    /// A gauge whose peak is the most answers that any one session has held.
    pub(crate) answers_of_one_gauge: Gauge,
}

impl Session {
    fn len(&self) -> usize {
        self.answers.len() + self.underway
    }
}

/// Identifies a request, so that a retransmission can be distinguished from a new request.
#[derive(Clone, Copy)]
pub(crate) struct RequestName {
    pub(crate) machine: IpAddr,
    pub(crate) session: u64,
    pub(crate) id: u64,
}

impl Sessions {
    pub(crate) fn new(sessions_max: usize) -> Self {
        Self {
            underway: BTreeMap::new(),
            sessions: BTreeMap::new(),
            sessions_max,
            answers: 0,
            swept: Instant::now(),
            evicted: BTreeMap::new(),
            sessions_gauge: Gauge::new(sessions_max),
            answers_gauge: Gauge::new(ANSWERS_MAX),
            answers_of_one_gauge: Gauge::new(ANSWERS_PER_SESSION_MAX),
        }
    }

    /// Whether a duplicate may be mistaken for a new request, because its session was evicted.
    pub(crate) fn may_repeat(&self, session: u64) -> bool {
        self.evicted.contains_key(&Some(session)) || self.evicted.contains_key(&None)
    }

    /// Notes a message from `session`, which acknowledges all answers below `oldest`.
    pub(crate) fn seen(&mut self, session: u64, oldest: u64, now: Instant) {
        if let Some(session) = self.sessions.get_mut(&session) {
            session.last_seen = now;
            if oldest > session.oldest {
                session.oldest = oldest;
                while let Some(first) = session.answers.first_entry().filter(|first| *first.key() < oldest) {
                    first.remove();
                    self.answers -= 1;
                }
                self.answers_gauge.set(self.answers);
            }
        }
    }

    /// Decides on a request. `lease` is the lease made from `expires`. A retransmission of a request in progress
    /// extends that request's lease.
    pub(crate) fn admit(
        &mut self,
        RequestName { machine, session, id }: RequestName,
        expires: u64,
        lease: &Lease,
        is_at_most_once: bool,
        now: Instant,
    ) -> Admission {
        self.sweep(now);
        if let Some(begun) = self.underway.get(&(session, id)) {
            begun.lease.extend(expires, now);
            return Admission::Working;
        }
        if let Some(known) = self.sessions.get(&session) {
            if let Some((kind, body)) = known.answers.get(&id) {
                return Admission::Answered(*kind, body.clone());
            }
            if id < known.oldest {
                return Admission::Over;
            }
        }
        if !lease.holds_at(now) {
            return Admission::Expired;
        }
        if is_at_most_once && !self.reserve(machine, session, now) {
            return Admission::Full;
        }
        self.underway.insert((session, id), Underway { lease: lease.clone(), is_at_most_once });
        Admission::Execute
    }

    /// Extends the lease of a request in progress. Returns whether there is one.
    pub(crate) fn extend(&self, session: u64, id: u64, expires: u64, now: Instant) -> bool {
        let Some(begun) = self.underway.get(&(session, id)) else { return false };
        begun.lease.extend(expires, now);
        true
    }

    /// Reserves an entry for a put's answer. Returns false if there is none.
    fn reserve(&mut self, machine: IpAddr, name: u64, now: Instant) -> bool {
        if self.answers >= ANSWERS_MAX {
            self.answers_gauge.was_full();
            self.forget_some();
        }
        if self.sessions.len() >= self.sessions_max && !self.sessions.contains_key(&name) {
            self.sessions_gauge.was_full();
            self.forget_some();
        }
        let is_known = self.sessions.contains_key(&name);
        if self.answers >= ANSWERS_MAX || !is_known && self.sessions.len() >= self.sessions_max {
            return false;
        }
        let session = self.sessions.entry(name).or_insert_with(|| Session {
            machine,
            oldest: 0,
            underway: 0,
            answers: BTreeMap::new(),
            last_seen: now,
        });
        if session.len() >= ANSWERS_PER_SESSION_MAX {
            self.answers_of_one_gauge.was_full();
            return false;
        }
        session.underway += 1;
        self.answers += 1;
        self.answers_gauge.set(self.answers);
        self.answers_of_one_gauge.set(session.len());
        self.sessions_gauge.set(self.sessions.len());
        true
    }

    /// Evicts the least recently used sessions of the host with the most idle sessions.
    fn forget_some(&mut self) {
        let mut silent_by_machine: BTreeMap<IpAddr, Vec<(Instant, u64)>> = BTreeMap::new();
        for (&name, session) in self.sessions.iter().filter(|(_, session)| session.underway == 0) {
            silent_by_machine.entry(session.machine).or_default().push((session.last_seen, name));
        }
        let Some(mut silent) = silent_by_machine.into_values().max_by_key(Vec::len) else { return };

        silent.sort_unstable();
        silent.truncate(silent.len().div_ceil(SHARE_FORGOTTEN));
        for (_, name) in silent {
            // Once the list is full, `None` marks every session as possibly evicted.
            let listed = if self.evicted.len() < self.sessions_max { Some(name) } else { None };
            self.evicted.insert(listed, Instant::now());
            self.answers -= self.sessions.remove(&name).map_or(0, |session| session.len());
        }
    }

    /// Ends a request. A retransmission of a put gets `answer`, or is executed again if there is none.
    pub(crate) fn ended(&mut self, name: u64, id: u64, answer: Option<(Kind, Bytes)>) {
        let was_at_most_once =
            self.underway.remove(&(name, id)).is_some_and(|underway| underway.is_at_most_once);
        if !was_at_most_once {
            return;
        }
        let Some(session) = self.sessions.get_mut(&name) else { return };
        let before = session.len();
        session.underway -= 1;
        // The caller waits for no answer below `oldest`.
        if let Some(answer) = answer
            && id >= session.oldest
        {
            session.answers.insert(id, answer);
        }
        self.answers = self.answers - before + session.len();
        // A session that has acknowledged answers stays, because its `oldest` identifies late duplicates.
        if session.len() == 0 && session.oldest == 0 {
            self.sessions.remove(&name);
        }
        self.answers_gauge.set(self.answers);
        self.sessions_gauge.set(self.sessions.len());
    }

    /// Periodically drops sessions whose channels have all expired.
    fn sweep(&mut self, now: Instant) {
        if now - self.swept < CHANNEL_LIFE / 8 {
            return;
        }
        self.swept = now;
        self.evicted.retain(|_, evicted| now - *evicted < CHANNEL_LIFE);
        self.sessions.retain(|_, session| now - session.last_seen < CHANNEL_LIFE || session.underway > 0);
        self.answers = self.sessions.values().map(Session::len).sum();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::rpc::lease::ExpiryClock;

    fn machine(last: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, last])
    }

    fn admit(sessions: &mut Sessions, session: u64, id: u64) -> Admission {
        admit_from(sessions, 1, session, id)
    }

    fn request(from: u8, session: u64, id: u64) -> RequestName {
        RequestName { machine: machine(from), session, id }
    }

    fn admit_from(sessions: &mut Sessions, from: u8, session: u64, id: u64) -> Admission {
        sessions.admit(request(from, session, id), 0, &Lease::unlimited(), true, Instant::now())
    }

    fn answer() -> (Kind, Bytes) {
        (Kind::ClientAnswer, Bytes::from_static(b"done"))
    }

    fn answered() -> Admission {
        Admission::Answered(answer().0, answer().1)
    }

    fn execute(sessions: &mut Sessions, from: u8, session: u64) {
        assert_eq!(admit_from(sessions, from, session, 0), Admission::Execute);
        sessions.ended(session, 0, Some(answer()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_put_is_executed_once_and_its_answer_repeated() {
        let mut sessions = Sessions::new(4);
        assert_eq!(admit(&mut sessions, 1, 7), Admission::Execute);
        assert_eq!(admit(&mut sessions, 1, 7), Admission::Working);
        sessions.ended(1, 7, Some(answer()));
        assert_eq!(admit(&mut sessions, 1, 7), answered());
        assert_eq!(
            admit(&mut sessions, 2, 7),
            Admission::Execute,
            "another session's request 7 is another request"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_the_caller_has_had_is_dropped_and_its_request_not_executed_again() {
        let mut sessions = Sessions::new(4);
        admit(&mut sessions, 1, 7);
        sessions.ended(1, 7, Some(answer()));
        sessions.seen(1, 8, Instant::now());
        assert_eq!(admit(&mut sessions, 1, 7), Admission::Over);
        assert_eq!(admit(&mut sessions, 1, 8), Admission::Execute);
        sessions.seen(1, 3, Instant::now());
        assert_eq!(admit(&mut sessions, 1, 7), Admission::Over, "an older datagram does not move it back");
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_being_executed_survives_the_callers_loss_of_interest() {
        let mut sessions = Sessions::new(4);
        admit(&mut sessions, 1, 7);
        sessions.seen(1, 9, Instant::now());
        assert_eq!(admit(&mut sessions, 1, 7), Admission::Working);
        sessions.ended(1, 7, Some(answer()));
        assert_eq!(admit(&mut sessions, 1, 7), Admission::Over);
    }

    #[tokio::test(start_paused = true)]
    async fn answers_are_kept_for_as_long_as_a_channel_lives() {
        let mut sessions = Sessions::new(4);
        execute(&mut sessions, 1, 1);
        execute(&mut sessions, 1, 2);
        tokio::time::advance(CHANNEL_LIFE / 2).await;
        sessions.seen(1, 0, Instant::now());
        tokio::time::advance(CHANNEL_LIFE / 2).await;
        assert_eq!(admit(&mut sessions, 2, 0), Admission::Execute, "session 2 is gone");
        assert_eq!(admit(&mut sessions, 1, 0), answered(), "session 1 is not");
    }

    #[tokio::test(start_paused = true)]
    async fn in_a_full_table_the_machine_with_most_sessions_loses_the_one_silent_longest() {
        let mut sessions = Sessions::new(4);
        execute(&mut sessions, 1, 1);
        for stranger in 10..13 {
            execute(&mut sessions, 2, stranger);
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        execute(&mut sessions, 3, 3);
        assert_eq!(admit_from(&mut sessions, 1, 1, 0), answered());
        assert_eq!(admit_from(&mut sessions, 2, 12, 0), answered());
        assert!(!sessions.sessions.contains_key(&10));
        assert_eq!(sessions.sessions.len(), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_that_are_no_puts_need_no_place_in_the_table() {
        let mut sessions = Sessions::new(1);
        assert_eq!(admit(&mut sessions, 1, 0), Admission::Execute);
        assert_eq!(admit(&mut sessions, 2, 0), Admission::Full, "the one session has a put under way");
        let get = request(1, 3, 0);
        let mut admit_get = || sessions.admit(get, 0, &Lease::unlimited(), false, Instant::now());
        assert_eq!([admit_get(), admit_get()], [Admission::Execute, Admission::Working]);
    }

    #[tokio::test(start_paused = true)]
    async fn callers_that_left_nothing_to_remember_take_no_capacity() {
        let mut sessions = Sessions::new(2);
        for session in 0..100 {
            assert_eq!(admit(&mut sessions, session, 0), Admission::Execute);
            sessions.ended(session, 0, None);
        }
        assert!(sessions.sessions.is_empty() && sessions.answers == 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_request_is_not_begun_and_a_repetition_extends_one_that_was() {
        let mut sessions = Sessions::new(4);
        let clock = ExpiryClock::new(1 << 40);
        let (begun, millisecond) = (Instant::now(), Duration::from_millis(1));
        let soon = clock.reading(begun + millisecond);
        let lease = clock.extensible_lease(soon, begun);
        let mut admit = |id, expires, now| {
            let lease = if now == begun { lease.clone() } else { clock.lease(expires, now) };
            sessions.admit(request(1, 1, id), expires, &lease, true, now)
        };
        assert_eq!(admit(7, soon, begun), Admission::Execute);
        let late = begun + 2 * millisecond;
        assert!(!lease.holds_at(late));
        assert_eq!(admit(8, soon, late), Admission::Expired);
        assert_eq!(admit(7, clock.reading(late + millisecond), late), Admission::Working);
        assert!(lease.holds_at(late));
        sessions.ended(1, 7, Some(answer()));
        let again = sessions.admit(request(1, 1, 7), soon, &clock.lease(soon, late), true, late);
        assert_eq!(again, answered(), "an answer does not expire");
    }
}
