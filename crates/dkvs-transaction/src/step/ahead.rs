//! Runs a bundle's next batch on a worker while the commit before it is in flight.
//!
//! The batch runs on that commit's result, which is a guess. The next step takes the batch's result only if its own
//! snapshot has the same tree, and commits it like any other. So a commit still follows only a decided one, and nothing
//! of the batch is seen unless its own commit is decided.
//!
//! Batches that run on the front end's thread never run ahead. That thread is busy with the commit, and their clients
//! gain more from sharing the next one.

use std::sync::Arc;

use dkvs_commands::Slot;
use dkvs_driver::register::RegisterSnapshot;
use dkvs_proto::page::{Descriptor, PageId};

use super::Step;
use crate::batch::{Ahead, Batch, Ran};
use crate::jobs::StepSize;
use crate::queue::Queue;

impl Step<'_> {
    /// Starts the transactions that wait behind `batch` on its result, if that is likely to be committed.
    pub(super) async fn run_ahead(&self, queue: &mut Queue<'_>, batch: &Batch, ran: &Ran) -> Option<Ahead> {
        let is_likely = batch.purges
            && ran.slot.is_changed
            && ran.slot.value.is_some()
            && !self.transaction.is_contended();
        if !is_likely || ran.chunks_owed > 0 || batch.inline_work_left().is_some() {
            return None;
        }
        queue.take_arrivals();
        let start = ran.outcomes.len();
        queue.waiting.get(start).filter(|next| next.size == StepSize::Shared)?;
        let waiting = queue.waiting.len() - start;
        // The next batch probably needs the time if this one did. A read would wait for a commit in flight.
        let (clock, timed_len) = match ran.has_used_time {
            true => (self.transaction.read_clock().await.ok()?, waiting),
            false => (self.transaction.own_clock(), 0),
        };
        let slot = Slot::new(ran.slot.value.clone(), clock.now);
        let snapshot = RegisterSnapshot { slot, clock, is_guess: true, ..batch.snapshot };
        let next = Arc::new(Batch { timed_len, ..self.batch_from(queue, start, snapshot) });
        let pages = self.transactions.limited(&next, self.transaction.pages_after(&ran.changes)?);
        let work_queue = self.transactions.work_queue.clone();
        let batch = next.clone();
        let run = async move { work_queue.run(move || next.run(&pages).ok()?.ok()).await.ok()? };
        Some(Ahead { batch, ran: tokio::spawn(run) })
    }
}

/// The batch that has run ahead, with its result, if it can take the place of `planned`.
pub(super) async fn take_ahead(queue: &mut Queue<'_>, planned: &Batch) -> Option<(Arc<Batch>, Ran)> {
    let Ahead { batch, ran } = queue.ahead.take()?;
    let premises = |batch: &Batch| (root_of(batch), batch.purges, batch.has_tracked_keys);
    if premises(&batch) != premises(planned) {
        return None;
    }
    let ran = ran.await.ok()??;
    let still_wait = batch.transactions.iter().zip(&queue.waiting);
    let still_wait = still_wait
        .take_while(|(ran, queued)| Arc::ptr_eq(ran, &queued.transaction) && !queued.is_withdrawn());
    // Only a commit proves that a guess was current. A first transaction that has failed may need a step of its own.
    let is_usable = ran.slot.is_changed && ran.outcomes.first().is_some_and(Result::is_ok);
    (is_usable && still_wait.count() >= ran.outcomes.len()).then_some((batch, ran))
}

fn root_of(batch: &Batch) -> Option<PageId> {
    Descriptor::root_of(batch.snapshot.slot.value.as_ref())
}
