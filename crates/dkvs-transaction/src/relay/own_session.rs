//! What an origin keeps of its session between two links, and what becomes of the transactions that it has relayed
//! without an answer. Those wait in its queue, or among its blocked commands, and are marked by their numbers.

use std::time::Duration;

use dkvs_proto::message::relay::SessionId;

use super::Sessions;
use super::frames::decode_answer;
use super::sessions::find_receipt;
use crate::Transactions;
use crate::failure::{Failure, FailureKind};
use crate::jobs::Risk;
use crate::queue::Queue;
use crate::queued::QueuedTransaction;
use crate::step::undecided::Undecided;

const NO_RECEIPTS: Failure = Failure::of(
    FailureKind::Unknown,
    "UNKNOWN the command may have taken effect: its database has changed its writer, and no longer has its reply",
);

/// An origin's session for one bundle.
#[derive(Default)]
pub(crate) struct OwnSession {
    /// `None` until the first link.
    pub(super) id: Option<SessionId>,
    pub(super) last_link: u64,
    pub(super) last_number: u64,
}

impl OwnSession {
    /// Ends the session of a front end that has become the writer. It answers its relayed transactions from their
    /// receipts, and leaves the others to be run.
    pub(crate) fn settle(&mut self, queue: &mut Queue<'_>, sessions: &Sessions, transactions: &Transactions) {
        queue.gather_relayed();
        let Some(receipts) = self.id.and_then(|id| sessions.close(id)) else {
            return self.abandon(queue);
        };
        for mut queued in std::mem::take(&mut queue.waiting) {
            match queued.relayed_as.take().and_then(|number| find_receipt(&receipts, number, queued.pipeline))
            {
                Some(answer) => transactions.answer_relayed(queued, &answer, true),
                None => queue.waiting.push_back(queued),
            }
        }
        *self = Self::default();
    }

    /// Ends a session whose receipts are out of reach. Only its reads can be repeated.
    pub(crate) fn abandon(&mut self, queue: &mut Queue<'_>) {
        queue.gather_relayed();
        let with_writes = Vec::from_iter(
            queue.waiting.iter().filter(|it| risk(it) != Risk::Nothing).filter_map(|it| it.pipeline),
        );
        queue.fail_where(|queued| {
            let is_beside_write =
                queued.relayed_as.is_some() && queued.pipeline.is_some_and(|id| with_writes.contains(&id));
            (risk(queued) != Risk::Nothing || is_beside_write).then_some(NO_RECEIPTS)
        });
        queue.waiting.iter_mut().for_each(|queued| queued.relayed_as = None);
        *self = Self::default();
    }
}

impl Transactions {
    /// Gives a transaction the answer of its writer.
    pub(super) fn answer_relayed(&self, queued: QueuedTransaction, answer: &[u8], is_from_receipt: bool) {
        let transaction = &queued.transaction;
        if let Some(tracked) =
            transaction.tracked.as_deref().filter(|tracked| is_from_receipt && tracked.is_cached())
        {
            self.hooks.lose_reads(tracked);
        }
        let outcome = decode_answer(transaction, answer);
        queued.answer(outcome, &self.backpressure.replies);
    }
}

impl Queue<'_> {
    /// Whether a transaction may have run at an earlier writer. Blocked commands are assumed to.
    pub(crate) fn has_relayed(&self) -> bool {
        self.waiting.iter().any(|queued| queued.relayed_as.is_some()) || !self.writer.waiters.is_empty()
    }

    /// Moves the blocked commands to the queue, and the relayed transactions to its front, in the order of their
    /// numbers.
    pub(super) fn gather_relayed(&mut self) {
        let blocked = self.writer.waiters.take_all();
        self.put_back(blocked);
        self.waiting.make_contiguous().sort_by_key(|queued| {
            // A failed commit may have served some, which keep their places too.
            let place = queued.patience.as_ref().filter(|it| it.has_blocked()).map(|it| it.place);
            (queued.relayed_as.unwrap_or(u64::MAX), place.is_none(), place)
        });
    }

    /// Fails those of the first `count` transactions that should not wait out an outage of this `age`. The relayed ones
    /// wait as for an [undecided](Undecided) commit.
    pub(crate) fn fail_in_outage(&mut self, count: usize, failure: &Failure, age: Duration) {
        let text = format!(
            "UNKNOWN the write may take effect, as the database's writer has not answered: {}",
            failure.text()
        );
        let undecided = Undecided {
            unknown: Failure::new(FailureKind::Unknown, text),
            harmless: failure.clone(),
            can_be_learned: true,
            age,
            write_wait_max: self.name.keyspace().outage().write_wait_max(),
        };
        let failures = undecided
            .failures(&Vec::from_iter(self.waiting.iter().take(count).map(|queued| (queued, risk(queued)))));
        let behind = self.waiting.split_off(failures.len());
        for (queued, failure) in std::mem::take(&mut self.waiting).into_iter().zip(failures) {
            match failure {
                Some(failure) => queued.fail(failure),
                None => self.waiting.push_back(queued),
            }
        }
        self.waiting.extend(behind);
    }
}

fn risk(queued: &QueuedTransaction) -> Risk {
    if queued.relayed_as.is_some() { queued.transaction.worst_risk() } else { Risk::Nothing }
}
