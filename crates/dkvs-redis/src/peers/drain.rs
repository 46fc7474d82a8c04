//! Draining: a front end sends its clients away while another server would serve them better.
//!
//! ```text
//!   a reason lasts ──2 s──> PING and Sentinel questions fail ──1 s──> all connections close, once
//! ```
//! The checks fail first, so that a client that reconnects is sent elsewhere. Commands on keys are never refused for
//! this: a client that knows no other server comes back, and keeps whatever still works.
//!
//! A server cannot tell whether it is cut off, or most other machines are down. It assumes the first, unless their
//! ports refuse connections. Only its own datacenter counts: one that is cut off as a whole keeps its clients.

use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dkvs::HealthState;
use tokio::time::Instant;

use super::outbox::{Peer, Reach};
use crate::failure::Failure;
use crate::lock;

/// How often the front end looks for a reason.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// A reason that may pass must last so long. After a pause of this process, all others seem silent for a moment.
const HOLD: Duration = Duration::from_secs(2);

/// Time for proxies to notice, and for clients that were just told this address to connect.
const NOTICE: Duration = Duration::from_secs(1);

/// Why clients are better off elsewhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// Most servers may be running, but do not answer.
    CutOff,
    /// Its server is no part of the cluster.
    Outside(HealthState),
    /// Its server is unfit, and another front end is not.
    Unfit(HealthState),
}

/// What a command does while its front end drains.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WhileDraining {
    Runs,
    Fails,
    /// It fails if no messages pass between this server and the others.
    FailsIfAlone,
    /// Each client library takes some error or nil for final. All ask the next sentinel after a closed connection.
    Closes,
}

#[derive(Default)]
pub(crate) struct Drain {
    /// Spares commands the lock.
    is_on: AtomicBool,
    state: Mutex<DrainState>,
}

#[derive(Clone, Copy, Default)]
enum DrainState {
    #[default]
    Starting,
    Serving,
    Doubting {
        since: Instant,
    },
    Draining {
        reason: Reason,
        close_at: Option<Instant>,
    },
}

/// Whether a front end should get no clients while its server is in this state.
pub(crate) fn is_unfit(health: HealthState) -> bool {
    !health.is_ready() || health == HealthState::Db0Differs
}

impl Reason {
    /// Judges a front end by its server's `health`, the other servers, and the number of servers in its own process.
    pub(crate) fn of(health: HealthState, peers: &[Peer], local: usize) -> Option<Self> {
        let near = || peers.iter().filter(|peer| !peer.is_far);
        let silent = near().filter(|peer| peer.reach == Reach::Silent).count();
        // On an empty disk, the front end still follows the cluster and gets its messages.
        if health.is_excluded() && health != HealthState::EmptyDisk {
            Some(Self::Outside(health))
        } else if 2 * silent > near().count() + local {
            Some(Self::CutOff)
        } else {
            (is_unfit(health) && peers.iter().any(Peer::takes_clients)).then_some(Self::Unfit(health))
        }
    }

    /// The error for a command, unless it runs all the same.
    pub(crate) fn refusal(self, command: WhileDraining) -> Option<Failure> {
        let is_alone = matches!(self, Self::CutOff | Self::Outside(_));
        let fails = command == WhileDraining::Fails || command == WhileDraining::FailsIfAlone && is_alone;
        fails.then(|| Failure::new(format!("MASTERDOWN this server {self}: use another one")))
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
        if let DrainState::Draining { reason, .. } = *lock(&self.state) { Some(reason) } else { None }
    }

    /// Takes the latest finding. Returns whether all connections must close now.
    pub(crate) fn follow(&self, found: Option<Reason>, now: Instant) -> bool {
        let before = self.reason();
        let must_close = lock(&self.state).advance(found, now);
        self.is_on.store(matches!(*lock(&self.state), DrainState::Draining { .. }), Ordering::Relaxed);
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
        let begin = |reason| Self::Draining { reason, close_at: Some(now + NOTICE) };
        *self = match (*self, found) {
            (_, None) => Self::Serving,
            (Self::Draining { close_at, .. }, Some(reason)) => Self::Draining { reason, close_at },
            // Nobody was told to come here.
            (Self::Starting, Some(reason @ Reason::Outside(_))) => Self::Draining { reason, close_at: None },
            (Self::Serving | Self::Doubting { .. }, Some(reason @ Reason::Outside(_))) => begin(reason),
            (Self::Doubting { since }, Some(reason)) if now >= since + HOLD => begin(reason),
            (Self::Doubting { since }, Some(_)) => Self::Doubting { since },
            (Self::Starting | Self::Serving, Some(_)) => Self::Doubting { since: now },
        };
        let Self::Draining { close_at, .. } = self else { return false };
        close_at.take_if(|close_at| now >= *close_at).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address::Address;

    fn peers(reaches: &[Reach]) -> Vec<Peer> {
        let address = Some(Address { host: "other".into(), port: 1 });
        reaches.iter().map(|&reach| Peer { reach, address: address.clone(), is_far: false }).collect()
    }

    #[test]
    fn clients_are_sent_away_only_if_another_server_may_be_better() {
        use HealthState::{ClockOff, DiskFull, Left, Ok};
        use Reach::{Fit, Silent, Stopped, Unfit};
        let table: [(_, &[_], _); 9] = [
            (Ok, &[Silent, Silent], Some(Reason::CutOff)),
            (Ok, &[Stopped, Stopped], None),
            (Ok, &[Silent, Stopped], None),
            (Ok, &[Silent, Silent, Fit], None),
            (DiskFull, &[Stopped, Fit], Some(Reason::Unfit(DiskFull))),
            (DiskFull, &[Stopped, Unfit], None),
            (DiskFull, &[], None),
            (ClockOff, &[Fit, Fit], None),
            (Left, &[], Some(Reason::Outside(Left))),
        ];
        for (health, reaches, reason) in table {
            assert_eq!(Reason::of(health, &peers(reaches), 1), reason, "{health:?} with {reaches:?}");
        }
    }

    #[test]
    fn only_the_own_datacenter_counts_for_being_cut_off() {
        let reason = |near, far| {
            let far = peers(&[far; 6]).into_iter().map(|peer| Peer { is_far: true, ..peer });
            Reason::of(HealthState::Ok, &Vec::from_iter(peers(&[near; 2]).into_iter().chain(far)), 1)
        };
        assert_eq!(reason(Reach::Fit, Reach::Silent), None);
        assert_eq!(reason(Reach::Silent, Reach::Fit), Some(Reason::CutOff));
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
