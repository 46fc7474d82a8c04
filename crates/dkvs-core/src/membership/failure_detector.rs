//! Which servers answer, as far as this server can tell (DeCandia et al. 2007, §4.8.3).
//!
//! Each call to another server teaches something when it ends. An answer of any kind shows that the server is
//! up. Calls that wait in vain make it suspect, and then down:
//!
//! ```text
//!              a call in vain          two more in a row
//!     up ────────────────────> suspect ──────────────────> down
//!      ^                          │                          │
//!      └──────── any answer ──────┴──────────────────────────┘
//! ```
//! A server that runs but serves nobody, for instance on the wrong disk, is down until it serves again.
//!
//! Many calls may wait for one server at the same time, and then all end in vain. They count once: a call
//! counts only if it began after the last thing that was learned about the server.
//!
//! Times are durations since a moment that the caller chooses, the same for all calls.
//!
//! # Invariants
//! - These views change only the order in which servers are asked, and delay work for servers that are down.
//!   They never change the owners of a key, and an answer of a server that seemed down still counts.
//! - The view of this server itself stays as it was at the start: up.
//!
//! Servers do not exchange their views. When the network between two servers is cut in one direction only,
//! the two disagree.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ring::servers::ServerIndex;

/// Calls in vain, one after the other, after which a server counts as down.
const DOWN_CALLS: u32 = 3;

/// How long a server is shown as unreachable by TCP after a connection to it could not be opened.
const NO_STREAM_SHOWN: Duration = Duration::from_secs(60);

/// For this long after the start, it is no news that a server is down which has never answered: it may be
/// starting too.
const START_MAX: Duration = Duration::from_secs(10);

/// Whether a server answers, as far as another one can tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Liveness {
    /// It answers.
    Up,
    /// It did not answer lately.
    Suspect,
    /// It has not answered for a while.
    Down,
}

/// Why a server counts as up or not. The text follows the server's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// No call to it has ended yet.
    NotAsked,
    /// It answered the last call.
    Answered,
    /// So many calls in a row waited in vain.
    TimedOut(u32),
    /// No connection to this TCP port can be opened.
    NoStream(u16),
    /// It runs, and serves nobody.
    Excluded,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotAsked => f.write_str("not asked yet"),
            Self::Answered => f.write_str("answers"),
            Self::TimedOut(1) => f.write_str("did not answer in time"),
            Self::TimedOut(times) => write!(f, "did not answer {times} times in a row"),
            Self::Excluded => f.write_str("runs, but serves nobody: see its log"),
            Self::NoStream(port) => {
                write!(f, "answers by UDP but not by TCP port {port}: is a firewall in between?")
            }
        }
    }
}

/// How a call to a server has ended, as far as it tells something about the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallEnd {
    /// The server answered, even if the answer was of no use.
    Answered,
    /// The server answered by datagram, but no connection to this TCP port could be opened.
    NoStream {
        /// Where the server should listen.
        port: u16,
    },
    /// The server answered a question that it also answers if it serves nobody.
    Runs,
    /// The server serves nobody.
    Excluded,
    /// The server did not answer.
    Unanswered,
    /// The call ended for reasons of this server's own.
    SaysNothing,
}

/// A change that other parts of this server want to hear of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum News {
    /// The server answers again.
    Up {
        /// How long it did not answer, if its absence was news.
        away: Option<Duration>,
    },
    /// The server is down.
    Down(Reason),
}

/// This server's view of another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct View {
    /// Whether it answers.
    pub liveness: Liveness,
    /// Why this server thinks so.
    pub reason: Reason,
    /// Since when it has had this liveness.
    pub since: Duration,
    /// When it answered last. The time of the start, if it never did.
    pub heard: Duration,
    /// When something was last learned about it.
    learned: Duration,
    /// When a connection to it could not be opened although it answered by datagram, and to which port.
    no_stream: Option<(Duration, u16)>,
    /// When it had answered last before its absence became news. `None` unless it is away now, and that was
    /// news.
    away_since: Option<Duration>,
}

impl View {
    fn new(now: Duration) -> Self {
        Self {
            liveness: Liveness::Up,
            reason: Reason::NotAsked,
            since: now,
            heard: now,
            learned: now,
            no_stream: None,
            away_since: None,
        }
    }

    /// The view that people are shown. A server that cannot be reached by TCP gets no long values, so people
    /// are told that it is down, although it answers pings.
    #[must_use]
    pub fn shown(self, now: Duration) -> Self {
        match self.no_stream {
            Some((since, port)) if self.liveness == Liveness::Up && now < since + NO_STREAM_SHOWN => {
                Self { liveness: Liveness::Down, reason: Reason::NoStream(port), since, ..self }
            }
            _ => self,
        }
    }

    fn answered(&mut self, now: Duration) {
        (self.heard, self.learned) = (now, now);
        self.turn(Liveness::Up, Reason::Answered, now);
    }

    fn timed_out(&mut self, now: Duration) {
        let times = match self.reason {
            Reason::TimedOut(times) => times.saturating_add(1),
            Reason::Excluded => DOWN_CALLS,
            Reason::NotAsked | Reason::Answered | Reason::NoStream(_) => 1,
        };
        // A server that has ended had no TCP port a moment before. That was no firewall.
        (self.learned, self.no_stream) = (now, None);
        let liveness = if times < DOWN_CALLS { Liveness::Suspect } else { Liveness::Down };
        self.turn(liveness, Reason::TimedOut(times), now);
    }

    fn turn(&mut self, liveness: Liveness, reason: Reason, now: Duration) {
        if self.liveness != liveness {
            self.since = now;
        }
        (self.liveness, self.reason) = (liveness, reason);
    }
}

/// The views of all servers of the ring.
#[derive(Clone, Debug)]
pub struct FailureDetector {
    /// In the order of the ring's servers.
    views: Vec<View>,
    /// The shortest time after which a missing answer says something.
    patience: Duration,
    start: Duration,
}

impl FailureDetector {
    /// For a ring of so many servers. A call that ends without an answer says nothing if it took less than
    /// `patience`.
    #[must_use]
    pub fn new(servers: usize, patience: Duration, now: Duration) -> Self {
        Self { views: vec![View::new(now); servers], patience, start: now }
    }

    /// The same views after the ring has changed. `before` has the place that each server of the new ring had
    /// in the old one; `None` for a new server.
    #[must_use]
    pub fn moved(&self, before: impl IntoIterator<Item = Option<ServerIndex>>, now: Duration) -> Self {
        let view = |before: Option<ServerIndex>| before.map_or(View::new(now), |before| self.view(before));
        Self { views: before.into_iter().map(view).collect(), ..self.clone() }
    }

    /// This server's view of `server`.
    #[must_use]
    pub fn view(&self, server: ServerIndex) -> View {
        self.views[server.as_usize()]
    }

    /// Whether `server` answers.
    #[must_use]
    pub fn is_up(&self, server: ServerIndex) -> bool {
        self.view(server).liveness == Liveness::Up
    }

    /// The same servers: first those that are up, then the suspects, and last those that are down. Otherwise
    /// they keep their order.
    #[must_use]
    pub fn by_liveness(&self, servers: &[ServerIndex]) -> Vec<ServerIndex> {
        let mut ordered = servers.to_vec();
        ordered.sort_by_key(|&server| self.view(server).liveness);
        ordered
    }

    /// Learns from a call to `server` that began at `began` and has ended now.
    pub fn learn(
        &mut self,
        server: ServerIndex,
        began: Duration,
        end: CallEnd,
        now: Duration,
    ) -> Option<News> {
        let view = &mut self.views[server.as_usize()];
        let before = view.liveness;
        match end {
            CallEnd::Runs if view.reason == Reason::Excluded => {}
            CallEnd::Runs => {
                // The next ping stays due, and tells whether it serves.
                let heard = view.heard;
                view.answered(now);
                view.heard = heard;
            }
            CallEnd::Answered => view.answered(now),
            CallEnd::Excluded => view.turn(Liveness::Down, Reason::Excluded, now),
            CallEnd::NoStream { port } => {
                view.no_stream = Some((now, port));
                view.answered(now);
            }
            CallEnd::Unanswered if now >= began + self.patience && began >= view.learned => {
                view.timed_out(now);
            }
            CallEnd::Unanswered | CallEnd::SaysNothing => {}
        }
        match view.liveness {
            Liveness::Up if before != Liveness::Up => {
                Some(News::Up { away: view.away_since.take().map(|since| now.saturating_sub(since)) })
            }
            Liveness::Down if view.away_since.is_none() => {
                let may_be_starting = view.heard == self.start && now < self.start + START_MAX;
                if may_be_starting {
                    return None;
                }
                view.away_since = Some(view.heard);
                Some(News::Down(view.reason))
            }
            Liveness::Up | Liveness::Suspect | Liveness::Down => None,
        }
    }
}
