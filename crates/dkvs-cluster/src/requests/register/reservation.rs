//! A transaction *reserves* its register, so that other writers cannot starve it. The commands behind it wait until it
//! ends, or for its time limit. Its last step skips the queue. Safety rests only on the condition of that last step.
//!
//! A *long step* renews its reservation for as long as it runs, which may be minutes. A command that waited so long
//! would make its client try another proposer, which knows no reservation. So changes are sent back, and their clients
//! ask again. Reads go on, since the register does not change meanwhile.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::record::OpId;
use dkvs_core::register::state::COMMANDS_MAX;
use dkvs_proto::message::register::Outcome;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::Registers;
use super::queue::{Job, Queue};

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

impl Hold {
    pub(super) fn short(op: OpId, hold_ms: u16) -> Self {
        Self { op, time: Duration::from_millis(hold_ms.into()).min(HOLD_MAX), is_long: false }
    }

    pub(super) fn long(op: OpId, hold_ms: u16) -> Self {
        Self { is_long: true, ..Self::short(op, hold_ms) }
    }
}

impl Reservation {
    /// Answers its transaction again. That renews the reservation of a long step.
    pub(super) fn repeat(&mut self) -> Outcome {
        if self.hold.is_long {
            self.until = Instant::now() + self.hold.time;
        }
        self.outcome.clone()
    }
}

impl Registers {
    pub(super) fn reserve(&self, name: &[u8], hold: Hold, outcome: Outcome) -> Released {
        let (_end, released) = oneshot::channel();
        if let Some(queue) = self.queues.borrow().get(name) {
            let until = Instant::now() + hold.time;
            queue.borrow_mut().holder = Some(Reservation { hold, until, outcome, _end });
        }
        released
    }

    /// Waits until the register's reservation is released, or its time is up.
    pub(super) async fn await_release(
        self: &Rc<Self>,
        name: &Bytes,
        queue: &RefCell<Queue>,
        mut released: Released,
    ) {
        let next_look = || {
            let now = Instant::now();
            let queue = queue.borrow();
            let Reservation { hold, until, .. } =
                queue.holder.as_ref().filter(|holder| now < holder.until)?;
            Some((if hold.is_long { (now + WAIT_MAX).min(*until) } else { *until }, hold.is_long))
        };
        while let Some((look, is_long)) = next_look()
            && timeout_at(look, &mut released).await.is_err()
            && is_long
        {
            // Boxed, so that this rare path does not enlarge every register's task.
            Box::pin(self.serve_beside_long_step(name, queue)).await;
        }
    }

    async fn serve_beside_long_step(self: &Rc<Self>, name: &Bytes, queue: &RefCell<Queue>) {
        let mut reads = Vec::new();
        let waiting = std::mem::take(&mut queue.borrow_mut().waiting);
        self.metrics.waiting.set(0);
        for command in waiting {
            match command.job {
                Job::Read(_) | Job::Repropose => reads.push(command),
                Job::Change(_) | Job::Reserve(..) | Job::Release(_) => {
                    self.end(command, Outcome::Elsewhere(self.owners.peers.me));
                }
            }
        }
        while !reads.is_empty() {
            let mut commands = reads.drain(..COMMANDS_MAX.min(reads.len())).collect();
            self.join_reproposal(name, &mut commands);
            self.decide(name, commands).await;
        }
    }
}
