//! The transactions that wait for one register.
//!
//! Connections add their transactions to the [`Arrivals`], which all threads share. The register's task moves them to
//! its own [`Queue`], and answers them from its front.
//!
//! A transaction is *withdrawn* once its connection has ended, and then does not run. That drops no write needlessly,
//! because a connection outlives its client while its writes must continue. It ends earlier only if it was killed, had
//! only reads left, or found no memory for its writes. A commit that has begun is never cancelled.

mod clearance;
mod serve;

use std::collections::{BTreeSet, VecDeque};

use dkvs_core::key_queue::KeyQueue;
use dkvs_core::keyspace::RegisterName;
use parking_lot::Mutex;
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::batch::Ahead;
use crate::jobs::{PURGE_CHUNKS_MAX, QueuedTransaction, StepSize};
use crate::long_step::TICK;

/// The most ticks of the event loop for which a queue gathers transactions between two steps.
const GATHERING_TICKS_MAX: usize = 8;

/// The registers that have a task, each with the transactions that the task has not seen yet.
#[derive(Default)]
pub(crate) struct Arrivals(Mutex<KeyQueue<RegisterName, QueuedTransaction>>);

/// The transactions that a register's task has seen and not answered, in their order.
pub(crate) struct Queue<'a> {
    pub(crate) name: RegisterName,
    pub(crate) waiting: VecDeque<QueuedTransaction>,
    pub(crate) purge_budget: PurgeBudget,
    /// The next batch, if it has begun on the result of the last.
    pub(crate) ahead: Option<Ahead>,
    arrivals: &'a Arrivals,
}

/// How many chunks (bounded groups) of expired or evictable keys to [purge](crate::purge) before a full bundle refuses
/// the first transaction. `None` once nothing is left to purge, which makes the refusal final.
pub(crate) struct PurgeBudget(Option<usize>);

impl Arrivals {
    /// Returns whether the register has no task yet. The caller must then start one.
    pub(crate) fn push(&self, name: RegisterName, queued: QueuedTransaction) -> bool {
        self.0.lock().push(name, queued)
    }
}

impl<'a> Queue<'a> {
    pub(crate) fn new(name: RegisterName, arrivals: &'a Arrivals) -> Self {
        Self { name, waiting: VecDeque::new(), purge_budget: PurgeBudget::FRESH, ahead: None, arrivals }
    }

    pub(crate) fn take_arrivals(&mut self) {
        self.waiting.extend(self.arrivals.0.lock().take(&self.name, |_| true));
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

fn drop_withdrawn(waiting: &mut VecDeque<QueuedTransaction>) {
    let mut ended_pipelines = BTreeSet::new();
    waiting.retain(|queued| {
        // Another thread may be halfway through ending a connection, and have withdrawn only its first transactions.
        // The later ones must not run without them.
        let has_ended =
            queued.is_withdrawn() || queued.pipeline.is_some_and(|id| ended_pipelines.contains(&id));
        if has_ended {
            ended_pipelines.extend(queued.pipeline);
        }
        !has_ended
    });
}
