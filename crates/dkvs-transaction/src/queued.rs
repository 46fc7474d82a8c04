//! A transaction in a queue, with the way back to its client.

use std::sync::Arc;

use dkvs_driver::absence::{Absences, Clearance};
use dkvs_metrics::Budget;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::failure::{Failure, FailureKind};
use crate::jobs::{Outcome, Results, Transaction};
use crate::patience::{Level, Patience};
use crate::relay::Link;
use crate::reply_budget::{self, Charged};

/// The answer to a command that has not run, because its client has gone or may have.
pub(crate) const NOT_RUN: Failure = Failure::of(FailureKind::Unavailable, "TRYAGAIN nothing was done");

/// A transaction that waits in the queue of its register.
pub(crate) struct QueuedTransaction {
    pub(crate) transaction: Arc<Transaction>,
    pub(crate) caller: Caller,
    /// The id of the client's connection, if that may have other transactions in the queue.
    pub(crate) pipeline: Option<u64>,
    pub(crate) size: StepSize,
    /// When a client of this front end has sent it. `None` if it has no such client.
    pub(crate) arrived: Option<Instant>,
    /// Set if it may block, or was relayed to this front end.
    pub(crate) patience: Option<Arc<Patience>>,
    /// Its number in this front end's session, once it has been relayed to a writer. It may have run there.
    pub(crate) relayed_as: Option<u64>,
}

/// Who gets a transaction's result.
pub(crate) enum Caller {
    /// A task of this front end.
    Local(oneshot::Sender<Answer>),
    /// Another front end, which knows the transaction by this number.
    Origin(Arc<Link>, u64),
    /// Nobody does, because the front end runs it for its own sake.
    Nobody,
    /// The caller has got an error while the transaction's commit was undecided.
    GivenUp,
}

pub(crate) type Answer = Result<Charged<Results>, Failure>;

/// How a transaction runs. It begins as `Shared`, and the [decision table](crate::step::repeat) may move it to a later
/// variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepSize {
    /// In a batch with others.
    Shared,
    /// In a batch of its own, so that it gets only its own error.
    Alone,
    /// As a [long step](crate::long_step).
    Long,
}

impl QueuedTransaction {
    /// A transaction without a client of this front end.
    pub(crate) fn new(transaction: Transaction, caller: Caller) -> Self {
        // A purge has its batch to itself, so that its failure is no client's.
        let size = if transaction.is_purge() { StepSize::Alone } else { StepSize::Shared };
        Self {
            transaction: Arc::new(transaction),
            caller,
            pipeline: None,
            size,
            arrived: None,
            patience: None,
            relayed_as: None,
        }
    }

    /// A copy for a thread that may never return it. Only the original can answer a task of this front end.
    pub(crate) fn stand_in(&self) -> Self {
        let caller = match &self.caller {
            Caller::Origin(link, number) => Caller::Origin(link.clone(), *number),
            Caller::Local(_) | Caller::Nobody | Caller::GivenUp => Caller::Nobody,
        };
        Self { transaction: self.transaction.clone(), caller, patience: self.patience.clone(), ..*self }
    }

    /// Whether nobody waits for the transaction any more. Its commit must not begin then, because its client may have
    /// resent it.
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.is_unheard() || self.level() == Level::Gone
    }

    /// Whether no answer can reach its caller. The caller of a pop outlives its client, to put the elements back.
    pub(crate) fn is_unheard(&self) -> bool {
        match &self.caller {
            Caller::Local(caller) => caller.is_closed(),
            Caller::Origin(link, _) => link.has_ended(),
            Caller::Nobody => false,
            Caller::GivenUp => true,
        }
    }

    pub(crate) fn level(&self) -> Level {
        self.patience.as_ref().map_or(Level::Runs, |patience| patience.level())
    }

    pub(crate) fn has_blocked(&self) -> bool {
        self.patience.as_ref().is_some_and(|patience| patience.has_blocked())
    }

    /// Whether it has blocked, and its client still waits.
    pub(crate) fn waits_in_line(&self) -> bool {
        self.has_blocked() && self.level() == Level::Blocks
    }

    /// Whether it may still be committed or relayed. After an [absence](dkvs_driver::absence) of this server, its
    /// client may have resent it elsewhere. The connection of a command that has blocked checks its client by itself,
    /// before it delivers anything.
    pub(crate) fn clearance(&self, absences: &Absences) -> Clearance {
        match self.arrived {
            Some(arrived) if self.transaction.may_write() && !self.has_blocked() => {
                absences.clearance(arrived)
            }
            Some(_) | None => Clearance::Granted,
        }
    }

    /// Gives the transaction its outcome. If it has written, use [`Link::answer`] for an origin instead.
    pub(crate) fn answer(self, outcome: Outcome, replies: &Budget) {
        let charged =
            outcome.map(|applied| (applied.results, reply_budget::charge(replies, applied.replies_len)));
        self.send(charged);
    }

    pub(crate) fn fail(self, failure: Failure) {
        self.send(Err(failure));
    }

    /// Fails the transaction, which may stay in its batch. It must not run again.
    pub(crate) fn give_up(&mut self, failure: Failure) {
        if let Caller::Local(caller) = std::mem::replace(&mut self.caller, Caller::GivenUp) {
            drop(caller.send(Err(failure)));
        }
    }

    fn send(self, answer: Answer) {
        match self.caller {
            // A connection may have ended meanwhile.
            Caller::Local(caller) => drop(caller.send(answer)),
            Caller::Origin(link, number) => {
                let results = answer.as_ref().map(|(results, _)| results);
                link.answer_read(number, self.pipeline, &self.transaction, results);
            }
            Caller::Nobody | Caller::GivenUp => {}
        }
    }
}
