//! Draining: a front end sends its clients away while another server would serve them better.
//!
//! ```text
//!   a reason lasts ──2 s──> PING and Sentinel questions fail ──1 s──> all connections close, once
//! ```
//! The health checks fail first, so that a client that reconnects is sent elsewhere. Draining never refuses commands on
//! keys: a client that knows no other server comes back, and keeps whatever still works.
//!
//! A server cannot know whether it is cut off, or most other machines are down. It assumes that it is cut off, unless
//! their ports refuse connections. It considers only its own datacenter, so a datacenter that is cut off as a whole
//! keeps its clients.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dkvs::{HealthState, Ring, ServerName};
use dkvs_driver::absence::cut::have_most_quorums;
use dkvs_transaction::failure::{Failure, FailureKind};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::outbox::{Peer, Reach};

/// How often the front end checks for a reason to drain.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long a reason that may be transient must last before draining begins. After a pause of this process, all others
/// seem silent for a moment.
const REASON_AGE_MIN: Duration = Duration::from_secs(2);

/// The time between the first failed checks and the closing of connections. It lets proxies notice, and lets clients
/// that were just told this address connect.
const CLOSE_DELAY: Duration = Duration::from_secs(1);

/// Why clients are better off elsewhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// Servers that may be running do not answer, and they have the quorums of most keys.
    CutOff,
    /// This front end's server is not part of the cluster.
    Outside(HealthState),
    /// This front end's server is *unfit*: it is not ready. Another front end accepts clients.
    Unfit(HealthState),
}

/// What a command does while its front end drains.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WhileDraining {
    Runs,
    Fails,
    /// The command fails if no messages pass between this server and the others.
    FailsIfAlone,
    /// The connection is closed. Each client library treats some error or nil as final, but all try the next sentinel
    /// after a closed connection.
    Closes,
}

#[derive(Default)]
pub(crate) struct Drain {
    /// Lets commands skip the lock while the front end is not draining.
    is_on: AtomicBool,
    state: Mutex<DrainState>,
}

#[derive(Clone, Copy, Default)]
enum DrainState {
    #[default]
    Starting,
    Serving,
    /// A reason has appeared, but may be transient.
    Doubting {
        since: Instant,
    },
    Draining {
        reason: Reason,
        /// When all connections close. `None` once they have, or if they need not.
        close_at: Option<Instant>,
    },
}

impl Reason {
    /// Judges a front end by its server's `health`, and by the servers of the ring that are in other processes.
    pub(crate) fn of(health: HealthState, ring: &Ring, peers: &[(&ServerName, Peer)]) -> Option<Self> {
        let is_silent = |peer: &Peer| !peer.is_far && peer.reach == Reach::Silent;
        let silent = peers.iter().filter(|(_, peer)| is_silent(peer));
        let silent: Vec<_> = silent.filter_map(|(name, _)| ring.servers().position(name)).collect();
        // A server that is excluded only for its empty disk is not outside: its front end still follows the cluster and
        // gets its messages.
        if health.is_excluded() && health != HealthState::EmptyDisk {
            Some(Self::Outside(health))
        } else if have_most_quorums(ring, &silent) {
            Some(Self::CutOff)
        } else if !health.is_ready() && peers.iter().any(|(_, peer)| peer.takes_clients()) {
            // Sending clients away helps only if another server takes them.
            Some(Self::Unfit(health))
        } else {
            None
        }
    }

    /// The error for a command, unless it runs all the same.
    ///
    /// `is_first` means that the connection has at most authenticated before.
    pub(crate) fn refusal(self, command: WhileDraining, is_first: bool) -> Option<Failure> {
        let is_alone = matches!(self, Self::CutOff | Self::Outside(_));
        let fails = command == WhileDraining::Fails || command == WhileDraining::FailsIfAlone && is_alone;
        if !fails {
            return None;
        }
        // In a bundle an outage closes the connection. But a proxy's health check needs the reason, and is in database
        // 0 too.
        let is_health_check = command == WhileDraining::Fails && is_first;
        let kind = if is_health_check { FailureKind::Invalid } else { FailureKind::Unavailable };
        Some(Failure::new(kind, format!("MASTERDOWN this server {self}: use another one")))
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CutOff => f.write_str("is cut off from most servers"),
            Self::Outside(health) | Self::Unfit(health) => f.write_str(health.summary()),
        }
    }
}

impl Drain {
    /// Why the front end is draining, if it is.
    pub(crate) fn reason(&self) -> Option<Reason> {
        if !self.is_on.load(Ordering::Relaxed) {
            return None;
        }
        if let DrainState::Draining { reason, .. } = *self.state.lock() { Some(reason) } else { None }
    }

    /// Advances the state with the latest reason `found`. Returns whether all connections must close now.
    pub(crate) fn follow(&self, found: Option<Reason>, now: Instant) -> bool {
        let before = self.reason();
        let must_close = self.state.lock().advance(found, now);
        self.is_on.store(matches!(*self.state.lock(), DrainState::Draining { .. }), Ordering::Relaxed);
        match self.reason() {
            after if after == before => {}
            Some(reason) => tracing::warn!("sending Redis clients to other servers: this one {reason}"),
            None => tracing::warn!("taking Redis clients again"),
        }
        must_close
    }
}

impl DrainState {
    fn advance(&mut self, found: Option<Reason>, now: Instant) -> bool {
        let begin = |reason| Self::Draining { reason, close_at: Some(now + CLOSE_DELAY) };
        *self = match (*self, found) {
            (_, None) => Self::Serving,
            (Self::Draining { close_at, .. }, Some(reason)) => Self::Draining { reason, close_at },
            // No client has been given this address yet, so there are no connections to close.
            (Self::Starting, Some(reason @ Reason::Outside(_))) => Self::Draining { reason, close_at: None },
            (Self::Serving | Self::Doubting { .. }, Some(reason @ Reason::Outside(_))) => begin(reason),
            (Self::Doubting { since }, Some(reason)) if now >= since + REASON_AGE_MIN => begin(reason),
            (Self::Doubting { since }, Some(_)) => Self::Doubting { since },
            (Self::Starting | Self::Serving, Some(_)) => Self::Doubting { since: now },
        };
        let Self::Draining { close_at, .. } = self else { return false };
        close_at.take_if(|close_at| now >= *close_at).is_some()
    }
}

#[cfg(test)]
mod tests {
    use dkvs::servers::parse;
    use dkvs_core::ring::servers::ServerIndex;

    use super::*;
    use crate::address::Address;

    /// The reason of a server in the first zone. The others are in the remaining ones.
    fn reason(health: HealthState, zones: &[&str], reaches: &[Reach]) -> Option<Reason> {
        let lines = zones.iter().zip(1..).map(|(zone, host)| format!("10.0.0.{host} 1 256 {zone}\n"));
        let ring = Ring::new(parse(&lines.collect::<String>(), "test").unwrap());
        let address = Some(Address { host: "other".into(), port: 1 });
        let peer = |(server, &reach): (ServerIndex, &Reach)| {
            let is_far = ring.is_far(ServerIndex::new(0), server);
            (&ring.servers()[server].name, Peer { reach, address: address.clone(), is_far })
        };
        Reason::of(health, &ring, &Vec::from_iter(ring.servers().indices().skip(1).zip(reaches).map(peer)))
    }

    #[test]
    fn clients_are_sent_away_only_if_another_server_may_be_better() {
        use HealthState::{ClockOff, Left, Ok, StoreFailed};
        use Reach::{Fit, Silent, Stopped, Unfit};
        let table: [(_, &[_], _); 9] = [
            (Ok, &[Silent, Silent], Some(Reason::CutOff)),
            (Ok, &[Stopped, Stopped], None),
            (Ok, &[Silent, Stopped], None),
            (Ok, &[Silent, Silent, Fit], None),
            (StoreFailed, &[Stopped, Fit], Some(Reason::Unfit(StoreFailed))),
            (StoreFailed, &[Stopped, Unfit], None),
            (StoreFailed, &[], None),
            (ClockOff, &[Fit, Fit], None),
            (Left, &[], Some(Reason::Outside(Left))),
        ];
        for (health, reaches, expected) in table {
            let zones = vec![""; 1 + reaches.len()];
            assert_eq!(reason(health, &zones, reaches), expected, "{health:?} with {reaches:?}");
        }
    }

    #[test]
    fn only_the_own_datacenter_counts_for_being_cut_off() {
        let zones = [&["eu/"; 3][..], &["us/"; 6]].concat();
        let reason = |near, far| reason(HealthState::Ok, &zones, &[&[near; 2][..], &[far; 6]].concat());
        assert_eq!(reason(Reach::Fit, Reach::Silent), None);
        assert_eq!(reason(Reach::Silent, Reach::Fit), Some(Reason::CutOff));
    }

    #[test]
    fn a_large_machine_counts_for_its_one_copy() {
        use Reach::{Fit, Silent};
        let small =
            reason(HealthState::Ok, &["a", "b", "c", "c", "c", "c"], &[Fit, Silent, Silent, Silent, Silent]);
        let large =
            reason(HealthState::Ok, &["c", "c", "c", "c", "a", "b"], &[Fit, Fit, Fit, Silent, Silent]);
        assert_eq!((small, large), (None, Some(Reason::CutOff)));
    }

    #[test]
    fn checks_fail_before_connections_close_and_those_close_once() {
        let (drain, start) = (Drain::default(), Instant::now());
        let at = |second: u32, found| {
            let closes = drain.follow(found, start + Duration::from_secs(second.into()));
            (drain.reason().is_some(), closes)
        };
        let cut_off = Some(Reason::CutOff);
        assert_eq!([at(0, cut_off), at(1, cut_off), at(2, None)], [(false, false); 3], "a short silence");
        let long: Vec<_> = (3..9).map(|second| at(second, cut_off)).collect();
        let (serves, drains, closes) = ((false, false), (true, false), (true, true));
        assert_eq!(long, [serves, serves, drains, closes, drains, drains]);
        assert_eq!(at(9, None), serves);
    }
}
