//! Sends a sealed batch to the owners, and answers its members once that has *landed*: its commit is decided, or a
//! barrier has confirmed the snapshot of a batch without changes. Meanwhile a writer fills the next batch.

use std::sync::atomic::Ordering;

use dkvs_commands::Slot;
use dkvs_commands::transaction::{Changes, Note};
use dkvs_core::keyspace::RegisterName;
use dkvs_driver::Error;
use dkvs_driver::error::ErrorKind;
use dkvs_driver::register::{PageReader, RegisterSnapshot};
use dkvs_proto::page::Descriptor;
use futures::future::join;
use tokio_util::sync::CancellationToken;

use super::Step;
use super::repeat::Ended;
use super::undecided::{Sent, await_outcome};
use crate::Transactions;
use crate::batch::{Batch, Member, Sealed};
use crate::hooks::Notes;
use crate::queue::Queue;
use crate::queued::{Caller, StepSize};
use crate::writer::state::Tip;
use crate::writer::term::Term;

impl Step<'_> {
    /// Stores the result of an attempt, if the snapshot is still current.
    pub(super) async fn commit(
        &mut self,
        queue: &mut Queue<'_>,
        mut batch: Batch,
        mut sealed: Sealed,
    ) -> Ended {
        let transactions = self.transactions;
        queue.writer.has_crowd = batch.members.len() > 1;
        let chunks_owed = sealed.chunks_owed.max(transactions.evictions_owed(&queue.name, &batch, &sealed));
        let mut next = transactions.next_batch(queue, &batch, &sealed).filter(|_| chunks_owed == 0);
        let new_pages = if next.is_some() { sealed.changes.new_pages().to_vec() } else { Vec::new() };
        let register = transactions.cluster.register_named(&queue.name, None);
        let db = queue.name.db;
        let landed = CancellationToken::new();
        let flight = async {
            let _landed = landed.drop_guard_ref();
            let sent = self.send(&batch, &mut sealed).await;
            if let Ok(Some(_)) = sent {
                transactions.land(db, &mut batch, &sealed).await;
            }
            sent
        };
        let filling = async {
            let reader = || {
                let mut reader = PageReader::new(register, None);
                reader.add_new_pages(&new_pages);
                reader
            };
            if let Some(next) = &mut next {
                transactions.fill_early(queue, next, reader, &landed).await;
            }
        };
        let (sent, ()) = join(flight, filling).await;
        queue.writer.next = next.filter(|next| !next.members.is_empty());
        let Ok(Some(version)) = sent else {
            // Boxed, so that this rare path does not enlarge every register's task.
            return Box::pin(self.recover(queue, batch, sealed, sent)).await;
        };
        queue.contention.note_step(batch.rules.snapshot.version, version, self.transaction.is_contended());
        if batch.rules.snapshot.is_bundle {
            queue.writer.tip =
                Some(Tip { value: sealed.slot.value, version, expiring_count: sealed.expiring_count });
        }
        Ended::Decided { chunks_owed }
    }

    async fn send(&mut self, batch: &Batch, sealed: &mut Sealed) -> Sent {
        // A purge that has found nothing tells no client anything, so it needs no barrier.
        if !sealed.slot.is_changed && (batch.members.is_empty() || batch.is_purge()) {
            self.transaction.abandon().await;
            return Ok(Some(batch.rules.snapshot.version));
        }
        let sent = self.transaction.end(sealed.slot.clone(), std::mem::take(&mut sealed.changes)).await;
        // The refusal of a full disk also shows that the owners answer.
        if let Some(term) =
            batch.rules.term.as_ref().filter(|_| matches!(sent, Ok(Some(_))) || is_for_full_disk(&sent))
        {
            term.sessions.confirm();
        }
        sent
    }

    /// Ends an attempt that has not landed at once.
    async fn recover(
        &mut self,
        queue: &mut Queue<'_>,
        mut batch: Batch,
        sealed: Sealed,
        mut sent: Sent,
    ) -> Ended {
        let db = queue.name.db;
        queue.writer.note_failure();
        queue.undo_next();
        if sealed.has_only_read && is_for_full_disk(&sent) {
            return self.answer_without_commit(queue, batch, &sealed).await;
        }
        if matches!(sent, Err(Error::Unknown(_))) {
            // The origins learn the outcome from the next writer, which may be better placed.
            queue.writer.term.iter().for_each(|term| term.sessions.end());
            self.transactions.resign(queue).await;
            match await_outcome(&mut self.transaction, sent, queue, &mut batch).await {
                Some(learned) => sent = learned,
                None => {
                    self.transactions.hooks.lose_events(db, &sealed.notes);
                    return Ended::Abandoned;
                }
            }
        }
        if let Ok(Some(_)) = sent {
            self.transactions.land(db, &mut batch, &sealed).await;
            return Ended::Decided { chunks_owed: 0 };
        }
        let count = queue.undo(batch);
        match sent {
            Ok(_) => Ended::Outdated { count },
            // The commit was too large, or a full disk accepts only some kinds of writes.
            Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::DiskFull) => {
                Ended::Refused { count, failure: error.into() }
            }
            Err(error) => Ended::Unavailable { count, failure: error.into() },
        }
    }

    /// Answers a batch that has only read, after a full disk has refused to delete the expired keys that it found.
    async fn answer_without_commit(
        &mut self,
        queue: &mut Queue<'_>,
        mut batch: Batch,
        sealed: &Sealed,
    ) -> Ended {
        if sealed.has_fresh_expiry {
            return Ended::ExpiryIsFresh { count: queue.undo(batch) };
        }
        if batch.rules.term.is_some() {
            let RegisterSnapshot { slot: Slot { value, .. }, version, .. } = &batch.rules.snapshot;
            let snapshot = self.transaction.assume(value.clone(), *version);
            match self.transaction.end(snapshot.slot, Changes::default()).await {
                Ok(Some(_)) => {}
                Ok(None) => return Ended::Outdated { count: queue.undo(batch) },
                Err(error) => return Ended::Unavailable { count: queue.undo(batch), failure: error.into() },
            }
        }
        self.transactions.track(queue.name.db, &batch, &sealed.notes).await;
        self.transactions.answer_members(&mut batch);
        Ended::Decided { chunks_owed: 0 }
    }
}

impl Transactions {
    /// The batch that follows `batch` at a writer, and runs on its result.
    fn next_batch(&self, queue: &Queue<'_>, batch: &Batch, sealed: &Sealed) -> Option<Box<Batch>> {
        if !queue.writer.expects_landing()
            || batch.rules.size != StepSize::Shared
            || queue.contention.is_contended
        {
            return None;
        }
        let slot = Slot::new(sealed.slot.value.clone(), sealed.slot.now);
        let mut rules =
            self.rules(queue, RegisterSnapshot { slot, ..batch.rules.snapshot }, StepSize::Shared);
        rules.expiring_count = sealed.expiring_count;
        // Its watches and its cached keys must see the writes that are still in flight.
        rules.term = batch.rules.term.as_ref().map(Term::successor);
        rules.has_tracked_keys |=
            batch.members.iter().any(|member| member.queued.transaction.tracked.is_some());
        Some(Box::new(Batch::new(rules)))
    }

    /// Tells everybody what a batch has done: first the clients that cache, then the subscribers, then its members.
    async fn land(&self, db: u8, batch: &mut Batch, sealed: &Sealed) {
        self.expired_keys.fetch_add(sealed.expired_count, Ordering::Relaxed);
        if let Some(term) = &batch.rules.term {
            term.absent_keys.note_landing();
            term.sessions.forget(&sealed.forgotten);
        }
        if !sealed.notes.is_empty() {
            self.track(db, batch, &sealed.notes).await;
            let term_version = batch.rules.term.as_ref().map(|term| term.version);
            self.hooks.publish_events(db, term_version, &sealed.notes).await;
        }
        self.answer_members(batch);
    }

    async fn track(&self, db: u8, batch: &Batch, notes: &[Note]) {
        if !batch.rules.has_tracked_keys {
            return;
        }
        if let Some(term) = &batch.rules.term {
            term.sessions.tell(notes, &batch.members);
        }
        let find = |index: u64| {
            batch.members.get(usize::try_from(index).ok()?)?.queued.transaction.tracked.as_deref()
        };
        self.hooks.track(db, Notes { all: notes, find: &find }).await;
    }

    fn answer_members(&self, batch: &mut Batch) {
        let mut local_count = 0;
        for member in batch.members.drain(..) {
            if let Caller::Origin(link, number) = &member.queued.caller {
                link.answer(*number, member.queued.pipeline, member.has_written(), member.answer.clone());
            } else {
                let Member { queued, outcome, .. } = member;
                local_count += u64::from(queued.arrived.is_some());
                queued.answer(outcome, &self.backpressure.replies);
            }
        }
        if let Some(term) = &batch.rules.term {
            term.sessions.count_local(local_count);
        }
    }

    /// How many chunks a cache must evict after this batch.
    fn evictions_owed(&self, name: &RegisterName, batch: &Batch, sealed: &Sealed) -> usize {
        let after =
            sealed.slot.value.as_ref().filter(|_| batch.rules.cache_len.is_some()).and_then(Descriptor::of);
        let before = || batch.rules.snapshot.slot.value.as_ref().and_then(Descriptor::of);
        after.map_or(0, |after| self.note_growth(name, before(), after))
    }
}

fn is_for_full_disk(sent: &Sent) -> bool {
    matches!(sent, Err(Error::Unavailable(report) | Error::Unknown(report)) if report.has_full_disk())
}
