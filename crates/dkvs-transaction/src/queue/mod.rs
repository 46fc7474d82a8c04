//! The transactions that wait for one register.
//!
//! Connections add their transactions to the [`Arrivals`], which all threads share. The register's task moves them to
//! its own [`Queue`], and runs or relays them from its front.
//!
//! A transaction is *withdrawn* once its connection has ended, and then does not run. That drops no write needlessly,
//! because a connection outlives its client while its writes must continue. It ends earlier only if it was killed, had
//! only reads left, or found no memory for its writes. A commit that has begun is never cancelled.

mod clearance;
mod serve;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use dkvs_core::key_queue::KeyQueue;
use dkvs_core::keyspace::RegisterName;
use parking_lot::Mutex;
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::batch::Batch;
use crate::failure::Failure;
use crate::jobs::PURGE_CHUNKS_MAX;
use crate::long_step::TICK;
use crate::queued::{Caller, NOT_RUN, QueuedTransaction, StepSize};
use crate::writer::state::Writer;

/// The most ticks of the event loop for which a queue gathers transactions between two steps.
const GATHERING_TICKS_MAX: usize = 8;

/// The registers that have a task, each with the transactions that the task has not seen yet.
#[derive(Default)]
pub(crate) struct Arrivals(Mutex<KeyQueue<RegisterName, QueuedTransaction>>);

/// The transactions that a register's task has seen and not run, in their order.
pub(crate) struct Queue<'a> {
    pub(crate) name: RegisterName,
    pub(crate) waiting: VecDeque<QueuedTransaction>,
    pub(crate) purge_budget: PurgeBudget,
    pub(crate) contention: Contention,
    /// What the task of a bundle keeps between its steps. It stays empty for a plain register.
    pub(crate) writer: Writer,
    arrivals: &'a Arrivals,
}

/// How many chunks (bounded groups) of expired or evictable keys to [purge](crate::purge) before a full bundle refuses
/// the first transaction. `None` once nothing is left to purge, which makes the refusal final.
pub(crate) struct PurgeBudget(Option<usize>);

/// Whether others write the register too, so that each step should begin by reserving it. It affects only speed.
#[derive(Default)]
pub(crate) struct Contention {
    pub(crate) is_contended: bool,
    /// The version of this task's last commit.
    written: Option<u64>,
}

impl Arrivals {
    /// Returns whether the register has no task yet. The caller must then start one.
    pub(crate) fn push(&self, name: RegisterName, queued: QueuedTransaction) -> bool {
        self.0.lock().push(name, queued)
    }
}

impl<'a> Queue<'a> {
    pub(crate) fn new(name: RegisterName, arrivals: &'a Arrivals) -> Self {
        Self {
            name,
            waiting: VecDeque::new(),
            purge_budget: PurgeBudget::FRESH,
            contention: Contention::default(),
            writer: Writer::default(),
            arrivals,
        }
    }

    pub(crate) fn take_arrivals(&mut self) {
        self.waiting.extend(self.arrivals.0.lock().take(&self.name, |_| true));
    }

    /// Puts transactions back at the front, in their order.
    pub(crate) fn put_back(&mut self, all: impl DoubleEndedIterator<Item = QueuedTransaction>) {
        all.rev().for_each(|queued| self.waiting.push_front(queued));
    }

    /// Whether a step would have anything to run or to commit.
    pub(crate) fn has_work(&self) -> bool {
        !self.waiting.is_empty() || self.writer.next.is_some() || self.writer.waiters.has_woken()
    }

    /// Drops the working copy of a batch, and puts its members back. Returns their number.
    pub(crate) fn undo(&mut self, batch: Batch) -> usize {
        let count = batch.members.len();
        if count > 0 {
            // A command may have blocked because of a pop that is undone now.
            self.writer.waiters.wake_all();
        }
        self.put_back(batch.members.into_iter().map(|member| member.queued));
        count
    }

    pub(crate) fn undo_next(&mut self) {
        let Some(mut next) = self.writer.next.take() else { return };
        // The blocked commands that it has served get their places back.
        for served in next.members.extract_if(.., |member| member.queued.waits_in_line()) {
            self.writer.waiters.add(served.queued, true);
        }
        self.undo(*next);
        self.writer.waiters.wake_all();
    }

    /// Lets the connections send their replies and read, for as long as each tick brings further transactions. Those
    /// then share the next commit, which costs as much as dozens of commands. It never waits for a client.
    pub(crate) async fn gather(&mut self) {
        // No client can answer before the tick in which the replies leave.
        yield_now().await;
        self.take_arrivals();
        for _ in 0..GATHERING_TICKS_MAX {
            let count = self.waiting.len();
            yield_now().await;
            self.take_arrivals();
            if self.waiting.len() == count {
                return;
            }
        }
    }

    /// Gives up the register if nothing waits for it, so that the next arrival starts a new task.
    pub(crate) fn try_release(&self) -> bool {
        self.waiting.is_empty() && self.arrivals.0.lock().try_release(&self.name)
    }

    /// How the first transaction runs.
    pub(crate) fn first_size(&self) -> StepSize {
        self.waiting.front().map_or(StepSize::Shared, |first| first.size)
    }

    /// Sets how the first `count` transactions run from now on.
    pub(crate) fn set_size(&mut self, count: usize, size: StepSize) {
        for queued in self.waiting.iter_mut().take(count) {
            queued.size = size;
        }
    }

    /// The purge budget of the first transaction. A purge has none, so that it starts no further purge.
    pub(crate) fn purge_chunks(&self) -> Option<usize> {
        let is_purge = self.waiting.front().is_some_and(|first| first.transaction.is_purge());
        self.purge_budget.0.filter(|_| !is_purge)
    }

    pub(crate) fn drop_withdrawn(&mut self) {
        drop_withdrawn(&mut self.waiting);
    }

    /// Fails the transactions for which `failure_of` has a failure.
    pub(crate) fn fail_where(&mut self, failure_of: impl Fn(&QueuedTransaction) -> Option<Failure>) {
        for queued in std::mem::take(&mut self.waiting) {
            match failure_of(&queued) {
                Some(failure) => queued.fail(failure),
                None => self.waiting.push_back(queued),
            }
        }
    }

    /// Returns once the first transaction is withdrawn. Meanwhile it drops the withdrawn transactions behind it, so
    /// that they do not pile up.
    pub(crate) async fn until_first_withdrawn(&mut self) {
        while !self.waiting[0].is_withdrawn() {
            sleep(TICK).await;
            self.take_arrivals();
            let mut behind = self.waiting.split_off(1);
            drop_withdrawn(&mut behind);
            self.waiting.append(&mut behind);
        }
    }
}

impl PurgeBudget {
    pub(crate) const FRESH: Self = Self(Some(PURGE_CHUNKS_MAX));

    /// The budget doubles with each purge, so that the transaction runs only a few times.
    pub(crate) fn after(chunks: usize, has_more: bool) -> Self {
        Self(has_more.then(|| chunks.saturating_mul(2)))
    }
}

impl Contention {
    /// Notes a step that has led from one version to another. The contention lasts while others write between the
    /// steps.
    pub(crate) fn note_step(&mut self, before: u64, after: u64, had_conflict: bool) {
        let has_missed_write = self.written.replace(after) != Some(before);
        self.is_contended = had_conflict || self.is_contended && has_missed_write && before != after;
    }
}

fn drop_withdrawn(waiting: &mut VecDeque<QueuedTransaction>) {
    if !waiting.iter().any(QueuedTransaction::is_withdrawn) {
        return;
    }
    let mut ended_pipelines = BTreeSet::new();
    for queued in std::mem::take(waiting) {
        let origin =
            if let Caller::Origin(link, _) = &queued.caller { Some(Arc::as_ptr(link)) } else { None };
        let pipeline = queued.pipeline.map(|id| (origin, id));
        // Another thread may be halfway through ending a connection, and have withdrawn only its first transactions.
        // The later ones must not run without them.
        let has_ended = queued.is_withdrawn() || pipeline.is_some_and(|id| ended_pipelines.contains(&id));
        // Only a writer can tell a pop that was relayed whether it has run.
        if has_ended && (queued.relayed_as.is_none() || queued.is_unheard()) {
            ended_pipelines.extend(pipeline);
            queued.fail(NOT_RUN);
        } else {
            waiting.push_back(queued);
        }
    }
}
