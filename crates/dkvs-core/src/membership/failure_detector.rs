//! A local failure detector, fed by the outcomes of RPCs (DeCandia et al. 2007, §4.8.3).
//!
//! Any answer shows that a peer is up. Timeouts make it suspect, and then down:
//!
//! ```text
//!                one timeout            two more in a row
//!     up ────────────────────> suspect ──────────────────> down
//!      ^                          │                          │
//!      └──────── any answer ──────┴──────────────────────────┘
//! ```
//! An *excluded* server runs but does not serve, for instance on the wrong disk. It is down until it serves again.
//!
//! Concurrent timeouts count once: a call counts only if it began after the last answer or counted timeout.
//!
//! Times are durations since an origin that the caller chooses.
//!
//! # Invariants
//! - Liveness only reorders peers, and defers work for those that are down. It never changes the owners of a key, and
//!   an answer from a peer that seemed down still counts.
//! - A server always sees itself as up.
//!
//! Only its own calls change what a server believes, so two servers may disagree, as in a one-way partition.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ring::servers::ServerIndex;

/// Consecutive timeouts after which a peer is down.
const DOWN_CALLS: u32 = 3;

/// How long a peer is shown as unreachable by TCP after a failed connect.
const NO_STREAM_SHOWN: Duration = Duration::from_secs(60);

/// For this long after the start, a peer that has never answered is not reported as down: it may be starting too.
const START_MAX: Duration = Duration::from_secs(10);

/// A peer's state in the failure detector.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Liveness {
    /// The peer answers.
    Up,
    /// The peer's latest calls timed out, but too few of them to declare it down.
    Suspect,
    /// Several calls in a row timed out, or the peer is excluded.
    Down,
}

/// The evidence for a peer's liveness. Its text is printed after the peer's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// No call to the peer has ended yet.
    NotAsked,
    /// The peer answered the last call.
    Answered,
    /// This many consecutive calls timed out.
    TimedOut(u32),
    /// No connection to this TCP port can be opened.
    NoStream(u16),
    /// The peer runs, but is excluded from the cluster.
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

/// The outcome of a call, as evidence of the peer's liveness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallEnd {
    /// The server answered, if only with an error.
    Answered,
    /// The server answered by datagram, but no connection to this TCP port could be opened.
    NoStream {
        /// Where the server should listen.
        port: u16,
    },
    /// The server answered a request that excluded servers answer too. So it runs, but may not be serving.
    Runs,
    /// The server is excluded from the cluster.
    Excluded,
    /// The server did not answer.
    Unanswered,
    /// The call ended for a local reason.
    SaysNothing,
}

/// A change of liveness, for the caller to act on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum News {
    /// The server answers again.
    Up {
        /// How long the server was unreachable, if it was reported as down.
        away: Option<Duration>,
    },
    /// The server is down.
    Down(Reason),
}

/// What this server believes about one peer. It is unrelated to a membership view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct View {
    /// Whether the peer is up, suspect or down.
    pub liveness: Liveness,
    /// The evidence for `liveness`.
    pub reason: Reason,
    /// When `liveness` last changed.
    pub since: Duration,
    /// When the peer last answered, or the start time if it never has.
    pub heard: Duration,
    /// When the last answer or counted timeout occurred.
    learned: Duration,
    /// Time and port of the last TCP connect that failed while the peer answered by UDP.
    no_stream: Option<(Duration, u16)>,
    /// The time of the peer's last answer before it was reported as down. `None` once it is up again.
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

    /// The view for operators. A peer that answers pings but not TCP cannot get large values, so it is shown as down.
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
        self.heard = now;
        self.learned = now;
        self.transition(Liveness::Up, Reason::Answered, now);
    }

    fn timed_out(&mut self, now: Duration) {
        let times = match self.reason {
            Reason::TimedOut(times) => times.saturating_add(1),
            Reason::Excluded => DOWN_CALLS,
            Reason::NotAsked | Reason::Answered | Reason::NoStream(_) => 1,
        };
        // A peer that times out has probably stopped, so the earlier failed connect was no sign of a firewall.
        self.learned = now;
        self.no_stream = None;
        let liveness = if times < DOWN_CALLS { Liveness::Suspect } else { Liveness::Down };
        self.transition(liveness, Reason::TimedOut(times), now);
    }

    fn transition(&mut self, liveness: Liveness, reason: Reason, now: Duration) {
        if self.liveness != liveness {
            self.since = now;
        }
        self.liveness = liveness;
        self.reason = reason;
    }
}

/// This server's view of every server on the ring.
#[derive(Clone, Debug)]
pub struct FailureDetector {
    /// Indexed by `ServerIndex`.
    views: Vec<View>,
    /// An unanswered call counts as a timeout only if it waited at least this long.
    wait_min: Duration,
    start: Duration,
}

impl FailureDetector {
    /// A detector for `servers` servers. An unanswered call counts only if it waited for at least `wait_min`.
    #[must_use]
    pub fn new(servers: usize, wait_min: Duration, now: Duration) -> Self {
        Self { views: vec![View::new(now); servers], wait_min, start: now }
    }

    /// Carries the views over to a new ring. `before` gives each server's old index, or `None` for a new server.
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

    /// Sorts `servers` stably: up, then suspect, then down.
    #[must_use]
    pub fn by_liveness(&self, servers: &[ServerIndex]) -> Vec<ServerIndex> {
        let mut ordered = servers.to_vec();
        ordered.sort_by_key(|&server| self.view(server).liveness);
        ordered
    }

    /// Records the outcome of a call to `server` that ran from `began` to `now`.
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
                // `heard` stays unchanged to keep the next ping due, because only a ping shows whether the peer serves.
                let heard = view.heard;
                view.answered(now);
                view.heard = heard;
            }
            CallEnd::Answered => view.answered(now),
            CallEnd::Excluded => view.transition(Liveness::Down, Reason::Excluded, now),
            CallEnd::NoStream { port } => {
                view.no_stream = Some((now, port));
                view.answered(now);
            }
            CallEnd::Unanswered if now >= began + self.wait_min && began >= view.learned => {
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
