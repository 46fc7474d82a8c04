//! A transaction *reserves* its register, so that other writers cannot starve it. Later commands wait until the
//! transaction ends or its time limit passes. Its final commit or release skips the queue. Safety does not depend on
//! the reservation, only on the condition of that commit.
//!
//! A long step renews its reservation for as long as it runs, which may be minutes. A command that waited that long
//! would make its client try another proposer, which does not know of the reservation. So changes are sent back at
//! once, and their clients retry. Reads continue, since the register does not change meanwhile.

use std::time::Duration;

use dkvs_core::causal::record::OpId;
use dkvs_proto::message::register::Outcome;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The longest reservation, or the longest time between two renewals.
const HOLD_MAX: Duration = Duration::from_secs(2);

/// The longest wait of a command behind a long step.
const WAIT_MAX: Duration = Duration::from_millis(50);

/// A transaction's request for a reservation.
#[derive(Clone, Copy)]
pub(super) struct Hold {
    pub(super) op: OpId,
    time: Duration,
    is_long: bool,
}

pub(super) struct Reservation {
    pub(super) hold: Hold,
    until: Instant,
    /// The reply to the reservation request, kept for retransmissions and renewals.
    outcome: Outcome,
    /// Dropping it wakes the register's task.
    _end: oneshot::Sender<()>,
}

/// Completes when a transaction has ended its reservation.
pub(super) type Released = oneshot::Receiver<()>;

/// How long the register's task waits for a release, and what it does if none comes.
pub(super) enum Wait {
    /// The reservation ends.
    ThenEnd(Instant),
    /// The task answers the commands that have arrived, and waits again.
    ThenServe(Instant),
}

impl Hold {
    pub(super) fn short(op: OpId, hold_ms: u16) -> Self {
        Self { op, time: Duration::from_millis(hold_ms.into()).min(HOLD_MAX), is_long: false }
    }

    pub(super) fn long(op: OpId, hold_ms: u16) -> Self {
        Self { is_long: true, ..Self::short(op, hold_ms) }
    }
}

impl Reservation {
    /// Begins a reservation. `outcome` is the answer that its transaction gets.
    pub(super) fn new(hold: Hold, outcome: Outcome) -> (Self, Released) {
        let (_end, released) = oneshot::channel();
        (Self { hold, until: Instant::now() + hold.time, outcome, _end }, released)
    }

    /// How the register's task waits next. `None` once the time is up.
    pub(super) fn next_wait(&self, now: Instant) -> Option<Wait> {
        if now >= self.until {
            return None;
        }
        Some(if self.hold.is_long {
            Wait::ThenServe((now + WAIT_MAX).min(self.until))
        } else {
            Wait::ThenEnd(self.until)
        })
    }

    /// Returns the reply to a repeated reservation request. For a long step, this also renews the reservation.
    pub(super) fn repeat(&mut self) -> Outcome {
        if self.hold.is_long {
            self.until = Instant::now() + self.hold.time;
        }
        self.outcome.clone()
    }
}
