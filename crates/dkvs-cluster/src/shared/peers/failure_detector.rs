//! The failure detector: this server's local opinion of which peers are up (DeCandia et al. 2007, §4.8.3).
//!
//! Ordinary traffic is the evidence: a reply shows that a peer is up, and a timeout counts against it. Only silent
//! peers are [pinged](super::pings). [`dkvs_core::membership::failure_detector`] has the rules.
//!
//! The opinion decides the order in which peers are asked, and defers work for those that are down. It never changes
//! the owners of a key, and a reply from a peer that seemed down still counts.

use std::time::Duration;

use dkvs_core::membership::failure_detector::{CallEnd, News, Reason, View};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::CallError;
use dkvs_replica::RecordKind;

use super::{Peers, neighbors};

impl Peers {
    pub(crate) fn is_up(&self, server: ServerIndex) -> bool {
        self.detector.borrow().is_up(server)
    }

    /// Whether a server is up, and no call to it has gone without a sign of life for `silence_max`.
    pub(crate) fn shows_life(&self, server: ServerIndex, silence_max: Duration) -> bool {
        let is_heard = |address| !self.endpoint.overdue(silence_max).contains(&address);
        server == self.me || self.is_up(server) && self.addresses.current(server).is_ok_and(is_heard)
    }

    /// Sorts servers so that those that are up come first.
    pub(crate) fn by_liveness(&self, servers: &[ServerIndex]) -> Vec<ServerIndex> {
        self.detector.borrow().by_liveness(servers)
    }

    pub(crate) fn view_of(&self, server: ServerIndex) -> View {
        self.detector.borrow().view(server)
    }

    /// How long a peer has had its present liveness.
    pub(crate) fn unchanged_for(&self, server: ServerIndex) -> Duration {
        self.now().saturating_sub(self.view_of(server).since)
    }

    /// Records the answer to a call that started at `began`.
    pub(crate) fn note_answer(&self, server: ServerIndex, began: Duration) {
        self.note(server, began, CallEnd::Answered);
    }

    /// Records that a peer replied with a different disk than the view names.
    pub(crate) fn note_other_disk(&self, server: ServerIndex) {
        self.note(server, self.now(), CallEnd::Excluded);
    }

    /// Records whether a member of another cluster has a peer's address. Returns whether most servers of the ring are
    /// such strangers.
    pub(crate) fn note_stranger(&self, server: ServerIndex, is_stranger: bool) -> bool {
        let mut strangers = self.strangers.borrow_mut();
        if !is_stranger {
            strangers.remove(&server);
        } else if strangers.insert(server) {
            tracing::warn!(server = %self.name(server), "a server of another cluster runs under the name of a peer");
        }
        2 * strangers.len() > self.others().count() + 1
    }

    /// Whether a peer is running but refuses all work.
    pub(crate) fn is_excluded(&self, server: ServerIndex) -> bool {
        self.detector.borrow().view(server).reason == Reason::Excluded
    }

    pub(super) fn note(&self, server: ServerIndex, began: Duration, end: CallEnd) {
        // Either the peer itself has answered or nobody has, so no member of another cluster is at its address.
        if matches!(end, CallEnd::Answered | CallEnd::Unanswered) {
            self.strangers.borrow_mut().remove(&server);
        }
        if matches!(end, CallEnd::NoStream { .. }) {
            self.work(server).has_failed_to_connect.set(true);
        }
        let was_up = self.is_up(server);
        let news = self.detector.borrow_mut().learn(server, began, end, self.now());
        match end {
            CallEnd::Answered | CallEnd::NoStream { .. } => self.pings(server).unheard_since.set(None),
            CallEnd::Unanswered | CallEnd::Excluded => self.expect_answer(server, began),
            CallEnd::Runs | CallEnd::SaysNothing => {}
        }
        // The list of suspects has changed, so it must be sent to the neighbors again.
        if self.is_up(server) != was_up {
            for neighbor in self.neighbors() {
                self.pings(neighbor).news.notify_one();
            }
        }
        match news {
            Some(News::Up { away }) => {
                self.work(server).hinted_handoff.notify_one();
                for kind in RecordKind::ALL {
                    self.work(server).anti_entropy[kind].request();
                }
                if let Some(away) = away
                    && self.is_neighbor(server)
                {
                    let server = self.name(server);
                    let away_s = away.as_secs();
                    // Same level as "is down" below, so that a log has both messages or neither.
                    tracing::warn!(%server, away_s, "another server is up again");
                }
            }
            Some(News::Down(reason)) => {
                // Servers often fail together, and the failed one can no longer report on its *neighbors*, the servers
                // that it monitored. So ping them.
                for other in neighbors::of(&self.ring, server).into_iter().filter(|&other| self.is_up(other))
                {
                    self.pings(other).ping_now.notify_one();
                }
                // Only neighbors log it, or one failure would fill the cluster's log.
                if self.is_neighbor(server) {
                    let reason = self.in_words(server, reason);
                    let server = self.name(server);
                    tracing::warn!(%server, reason, "another server is down: this one keeps the writes that it misses");
                }
            }
            None => {}
        }
    }

    /// The reason for a peer's state, phrased to follow its name.
    pub(crate) fn in_words(&self, server: ServerIndex, reason: Reason) -> String {
        match self.addresses.current(server) {
            Ok(_) if self.strangers.borrow().contains(&server) => "belongs to another cluster".into(),
            Ok(_) => reason.to_string(),
            Err(error) => format!("{reason} ({error})"),
        }
    }
}

pub(super) fn outcome(failure: Option<&CallError>) -> CallEnd {
    match failure {
        None | Some(CallError::Malformed(_) | CallError::Restarted | CallError::LongAnswer) => {
            CallEnd::Answered
        }
        Some(CallError::NoStream { port, .. }) => CallEnd::NoStream { port: *port },
        Some(
            CallError::TimedOut
            | CallError::NoAddress(_)
            | CallError::Silent(_)
            | CallError::Absent(_)
            | CallError::Broken(_)
            | CallError::Ended,
        ) => CallEnd::Unanswered,
        Some(
            CallError::Full | CallError::Overloaded { .. } | CallError::TooLong { .. } | CallError::Closed,
        ) => CallEnd::SaysNothing,
    }
}
