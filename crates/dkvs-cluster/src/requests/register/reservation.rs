//! A transaction *reserves* its register, so that other writers cannot starve it. The commands behind it wait until it
//! ends, or for its time limit. Its last step skips the queue. Safety rests only on the condition of that last step.
//!
//! A *long step* renews its reservation for as long as it runs, which may be minutes. A command that waited so long
//! would make its client try another proposer, which knows no reservation. So changes are sent back, and their clients
//! ask again. Reads go on, since the register does not change meanwhile.

use std::time::Duration;

use dkvs_core::causal::record::OpId;
use dkvs_proto::message::register::Outcome;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The longest reservation, or the longest time between two renewals.
const HOLD_MAX: Duration = Duration::from_secs(2);

/// The longest wait of a command behind a long step.
const WAIT_MAX: Duration = Duration::from_millis(50);

/// What a transaction asks for.
#[derive(Clone, Copy)]
pub(super) struct Hold {
    pub(super) op: OpId,
    time: Duration,
    is_long: bool,
}

pub(super) struct Reservation {
    pub(super) hold: Hold,
    until: Instant,
    /// For a retransmission or a renewal.
    outcome: Outcome,
    /// Dropping it wakes the register's task.
    _end: oneshot::Sender<()>,
}

/// Completes when a transaction has ended its reservation.
pub(super) type Released = oneshot::Receiver<()>;

/// Until when the register's task waits for a release, and what it does if none comes.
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

    /// Answers its transaction again. That renews the reservation of a long step.
    pub(super) fn repeat(&mut self) -> Outcome {
        if self.hold.is_long {
            self.until = Instant::now() + self.hold.time;
        }
        self.outcome.clone()
    }
}
