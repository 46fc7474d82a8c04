//! Commits what a batch has changed, and tells the front end about it before any client gets a reply.

use std::sync::atomic::Ordering;

use dkvs_driver::Error;
use dkvs_driver::error::ErrorKind;
use dkvs_proto::page::Descriptor;

use super::Step;
use super::repeat::Ended;
use super::undecided::{Sent, await_outcome};
use crate::Transactions;
use crate::batch::{Batch, Ran};
use crate::hooks::{CommitStatus, Notes, Roots};
use crate::queue::Queue;

impl Step<'_> {
    /// Stores the result of an attempt, if the snapshot is still current.
    pub(super) async fn commit(&mut self, queue: &mut Queue<'_>, batch: &Batch, ran: Ran) -> Ended {
        queue.ahead = self.run_ahead(queue, batch, &ran).await;
        let mut outcomes = ran.outcomes;
        let cache = ran.slot.value.as_ref().filter(|_| batch.cache_len.is_some()).and_then(Descriptor::of);
        let db = queue.name.db;
        let before = Descriptor::root_of(batch.snapshot.slot.value.as_ref());
        let after = Descriptor::root_of(ran.slot.value.as_ref()).filter(|_| batch.has_tracked_keys);
        let roots = after.map(|after| Roots { before, after });
        let notes = Notes { all: &ran.notes, roots, transactions: &batch.transactions };
        self.transactions.hooks.before_commit(db, notes);
        let sent = self.transaction.end(ran.slot, ran.changes).await;
        if !matches!(sent, Ok(Some(_))) {
            self.transactions.hooks.after_failed_commit(db, notes);
        }
        if ran.has_only_read && is_for_full_disk(&sent) {
            // Only a commit would prove that the snapshot was still current for the latecomers, so they must run again.
            outcomes.truncate(batch.older_len);
            self.transactions.announce(db, notes, CommitStatus::OnlyReads).await;
            return Ended::ExpiredKeysStay { outcomes, is_expiry_fresh: ran.has_fresh_expiry };
        }
        if matches!(sent, Err(Error::Unknown(_))) {
            self.transactions.announce(db, notes, CommitStatus::Unknown).await;
        }
        let decided = await_outcome(&mut self.transaction, sent, queue, &mut outcomes).await;
        let count = outcomes.len();
        match decided {
            None => Ended::Abandoned,
            Some(Ok(None)) => Ended::Outdated { count },
            // The commit was too large, or a full disk accepts only some kinds of writes.
            Some(Err(error)) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::DiskFull) => {
                Ended::Refused { count, failure: error.into() }
            }
            Some(Err(error)) => Ended::Unavailable { count, failure: error.into() },
            Some(Ok(Some(_version))) => {
                self.transactions.announce(db, notes, CommitStatus::Decided).await;
                if batch.purges {
                    let transactions = &batch.transactions[..count];
                    self.transactions.routes.note_step(db, transactions, self.transaction.is_contended());
                }
                self.transactions.expired_keys.fetch_add(ran.expired_count, Ordering::Relaxed);
                // The forecast lets the next step guess its snapshot instead of reading it. But a guess has no server
                // time, and the next batch probably needs the time if this one did, unless it has run already.
                let forecast = self.transaction.take_forecast();
                let forecast = if ran.has_used_time && queue.ahead.is_none() {
                    forecast.without_guess()
                } else {
                    forecast
                };
                self.transactions.forecasts.lock().put(&queue.name, forecast);
                let evictions_owed = cache.map_or(0, |after| {
                    let before = batch.snapshot.slot.value.as_ref().and_then(Descriptor::of);
                    self.transactions.note_growth(&queue.name, before, after)
                });
                Ended::Decided { outcomes, chunks_owed: ran.chunks_owed.max(evictions_owed) }
            }
        }
    }
}

impl Transactions {
    async fn announce(&self, db: u8, notes: Notes<'_>, status: CommitStatus) {
        if !notes.all.is_empty() {
            self.hooks.announce(db, notes, status).await;
        }
    }
}

fn is_for_full_disk(sent: &Sent) -> bool {
    matches!(sent, Err(Error::Unavailable(report) | Error::Unknown(report)) if report.has_full_disk())
}
